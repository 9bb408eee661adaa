"""The typed service behind ``bench gateway``."""

import replog


class TextValues(replog.Service):
    """Stores values by key, as etcd does."""

    values = replog.Table[str, str]()

    @replog.command
    def put(self, key: str, value: str) -> None:
        self.values[key] = value

    @replog.query
    def get(self, key: str) -> str | None:
        return self.values.get(key)
