"""The service of ``bench log``."""

import replog
from replog.recipes import Log


class Events(replog.Service):
    events = Log[bytes]()
