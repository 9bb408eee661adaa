"""Whether replicas that stand at the same slot have the same state, and which of them is the odd one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence


def differences(standing: Iterable[tuple[str, int, str]]) -> list[str]:
    """A sentence for each slot at which replicas differ.

    Parameters
    ----------
    standing: node, slot and digest of each.
    """
    found: dict[int, dict[str, list[str]]] = {}
    for node, slot, digest in standing:
        found.setdefault(slot, {}).setdefault(digest, []).append(node)
    return [_difference(slot, list(nodes.values())) for slot, nodes in sorted(found.items()) if len(nodes) > 1]


def agreeing(standing: Sequence[tuple[str, int, str]]) -> tuple[int, int]:
    """How many replicas are seen to have one state, and how many may have.

    Who stands at another slot than the others can't be compared with them, and may have the state of any.
    """
    at_slots: dict[int, Counter[str]] = {}
    for _node, slot, digest in standing:
        at_slots.setdefault(slot, Counter())[digest] += 1
    most = {slot: max(digests.values()) for slot, digests in at_slots.items()}
    may = (count + len(standing) - at_slots[slot].total() for slot, count in most.items())
    return max(most.values(), default=0), min(may, default=0)


def _difference(slot: int, groups: list[list[str]]) -> str:
    *others, most = sorted(groups, key=len)
    if len(most) == len(others[-1]):
        return f"{' and '.join(sorted(group[0] for group in groups))} have different states at slot {slot:,}"
    odd = sorted(node for group in others for node in group)
    verb = "has" if len(odd) == 1 else "have"
    return f"{' and '.join(odd)} {verb} another state than {' and '.join(sorted(most))} at slot {slot:,}"
