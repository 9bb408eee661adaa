"""Group the watchers that wait for changes by their position in the log, and index each group by key prefix.

A group advances as a whole, so a write costs nothing for the watchers of other keys.
"""

from bisect import bisect_left, insort

import attrs

from replog.apply.change_feed import Position


@attrs.define(eq=False)
class WatchGroup[W]:
    """The watchers that have been sent all changes up to ``position``.

    Attributes:
        prefixes: The keys of ``by_prefix``, sorted.
        by_prefix: The watchers of each prefix, in order of arrival.
    """

    position: Position
    prefixes: list[bytes] = attrs.Factory(list)
    by_prefix: dict[bytes, dict[W, None]] = attrs.Factory(dict)
    count: int = 0


class WatchGroups[W]:
    """One group for each position at which a watcher waits. No group is empty."""

    def __init__(self) -> None:
        self.at: dict[Position, WatchGroup[W]] = {}
        """The groups, starting with the one that has waited longest at its position."""
        self._group_of: dict[W, WatchGroup[W]] = {}

    def add(self, watcher: W, prefix: bytes, position: Position) -> None:
        """Add a watcher to the group at ``position``."""
        group = self.at.get(position)
        if group is None:
            group = self.at[position] = WatchGroup(position)
        if prefix not in group.by_prefix:
            group.by_prefix[prefix] = {}
            insort(group.prefixes, prefix)
        group.by_prefix[prefix][watcher] = None
        group.count += 1
        self._group_of[watcher] = group

    def remove(self, watcher: W, prefix: bytes) -> Position:
        """Remove a watcher from its group, and return the position that it has reached."""
        group = self._group_of.pop(watcher)
        del group.by_prefix[prefix][watcher]
        group.count -= 1
        if not group.by_prefix[prefix]:
            del group.by_prefix[prefix], group.prefixes[bisect_left(group.prefixes, prefix)]
        if not group.count:
            del self.at[group.position]
        return group.position

    def position_of(self, watcher: W) -> Position:
        return self._group_of[watcher].position

    def advance(self, group: WatchGroup[W], position: Position) -> None:
        """Move a group to a later position. If another group is there, the smaller one joins the larger."""
        del self.at[group.position]
        group.position = position
        other = self.at.setdefault(position, group)
        if other is not group:
            smaller, self.at[position] = (other, group) if other.count < group.count else (group, other)
            for prefix, watchers in smaller.by_prefix.items():
                for watcher in watchers:
                    self.add(watcher, prefix, position)
