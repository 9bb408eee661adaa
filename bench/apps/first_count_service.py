"""The service of ``bench apps`` in which every count is the first one of its range."""

import replog
from replog.service.context import current_frame
from replog.storage.state.lmdb_store import LmdbStateStore

from .service import App


class FirstCountApp(App):
    @replog.query
    def count(self, city_prefix: str) -> int:
        """Empty the node's cache of counted pages, as each flush does, and then count. No public call empties it."""
        store = current_frame("a count").state._store
        if isinstance(store, LmdbStateStore):  # a count that starts again as a long query keeps what it has read
            store._environment._page_counts.clear()
        return self.by_city.count(prefix=city_prefix)
