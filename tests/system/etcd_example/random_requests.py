"""Seeded random requests in etcd's JSON, over so few keys and leases that they interact.

They avoid the differences that the example's README lists.
"""

from random import Random
from typing import Any

from .servers import Json, b64

KEYS = [b"a", b"a\0", b"a/1", b"a/2", b"a0", b"b", b"c", b"\0", b"\xff", "é".encode()]
"""At most 12, because etcd's sort is only stable up to that length."""
VALUES = [b"", b"x", b"y", b"xy", b"\0\xff"]
LEASES = [1, 2, 3, -4, 2**63 - 1]
_TARGETS = {
    "VERSION": "version",
    "CREATE": "create_revision",
    "MOD": "mod_revision",
    "VALUE": "value",
    "LEASE": "lease",
}


class RandomRequests:
    """Set ``revision`` to the server's revision, so that requests name revisions near it."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.revision = 1

    def request(self) -> tuple[str, Json]:
        """Return a route and a body."""
        lease = {"ID": self._integer(self.random.choice(LEASES))}
        ttl_s = self.random.choice([3_600, 7_200, 7_200, 9_000_000_000, 9_000_000_001])
        weighted = [
            (8, "kv/put", self._put()),
            (8, "kv/range", self._range()),
            (2, "kv/deleterange", self._delete()),
            (10, "kv/txn", self._txn(depth=0)),
            (3, "lease/grant", lease | {"TTL": self._integer(ttl_s)}),
            (1, self.random.choice(["lease/revoke", "kv/lease/revoke"]), lease),
            (1, "lease/keepalive", lease),
            (1, "lease/timetolive", lease | self._some(0.7, keys=True)),
            (0.5, "lease/leases", {}),
        ]
        _, route, body = self.random.choices(weighted, [weight for weight, _, _ in weighted])[0]
        return route, body

    def watch(self, oldest: int) -> tuple[bytes, Json]:
        """Return a watched key and a create request, which starts now or at a revision from ``oldest``."""
        key = self.random.choice(KEYS)
        end = self.random.choice([b"", b"\0", key + b"\xff"])
        start = self.random.randint(oldest, self.revision + 1)
        filters = [self._enum("NOPUT", "NODELETE")]
        options = self._some(0.5, start_revision=self._integer(start), prev_kv=True) | self._some(0.3, filters=filters)
        return key, {"key": b64(key), "range_end": b64(end), **options}

    def _some(self, chance: float, **fields: Any) -> Json:
        return {name: value for name, value in fields.items() if self.random.random() < chance}

    def _integer(self, value: int) -> int | str:
        return self.random.choice([value, str(value)])

    def _enum(self, *names: str) -> int | str:
        number = self.random.randrange(len(names))
        return self.random.choice([number, names[number]])

    def _near_revision(self) -> int | str:
        return self._integer(max(0, self.revision + self.random.choice([1, 0, 0, -1, -2, -5, -12, -40])))

    def _key(self) -> Json:
        return self._some(0.99, key=b64(self.random.choice(KEYS)))

    def _key_range(self, ends: list[bytes] = KEYS + [b"\0"] * 5) -> Json:
        return self._key() | self._some(
            0.6, **{self.random.choice(["range_end", "rangeEnd"]): b64(self.random.choice(ends))}
        )

    def _put(self) -> Json:
        body = self._key() | self._some(0.8, value=b64(self.random.choice(VALUES))) | self._some(0.4, prev_kv=True)
        body |= self._some(0.3, lease=self._integer(self.random.choice(LEASES)))
        return body | self._some(0.06, ignore_value=True, ignore_lease=True)

    def _range(self) -> Json:
        body = self._key_range() | self._some(0.15, keys_only=True, count_only=True, serializable=True)
        body |= self._some(0.3, limit=self._integer(self.random.randint(-1, 4)), revision=self._near_revision())
        for field in ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            body |= self._some(0.08, **{field: self._near_revision()})
        if self.random.random() < 0.4:
            body["sort_target"] = self._enum("KEY", "VERSION", "CREATE", "MOD", "VALUE")
            body["sort_order"] = self.random.choice(["ASCEND", "DESCEND", 1, 2] + ([] if "limit" in body else [0]))
        return body

    def _delete(self, *, is_bounded: bool = False) -> Json:
        keys = self._key_range([key for key in KEYS if key != b"\0"]) if is_bounded else self._key_range()
        return keys | self._some(0.5, prev_kv=True)

    def _compare(self) -> Json:
        target = self.random.choice(list(_TARGETS))
        operand = {
            "VERSION": self._integer(self.random.randint(0, 3)),
            "VALUE": b64(self.random.choice(VALUES)),
            "LEASE": self._integer(self.random.choice([0, *LEASES])),
        }.get(target, self.random.choice([0, self._near_revision()]))
        body = self._key_range() if self.random.random() < 0.3 else self._key()
        body |= {"target": target, "result": self._enum("EQUAL", "GREATER", "LESS", "NOT_EQUAL")}
        return body | self._some(0.9, **{_TARGETS[target]: operand})

    def _txn(self, depth: int) -> Json:
        compare = [self._compare() for _ in range(self.random.choice([0, 1, 1, 1, 2]))]
        return {"compare": compare, "success": self._branch(depth), "failure": self._branch(depth)}

    def _branch(self, depth: int) -> list[Json]:
        makers = [
            lambda: {"request_put": self._put()},
            lambda: {"request_put": self._put()},
            lambda: {"request_range": self._range()},
            lambda: {"request_delete_range": self._delete(is_bounded=True)},
        ]
        branch = [self.random.choice(makers)() for _ in range(self.random.randint(0, 3))]
        if depth < 2 and self.random.random() < 0.25:
            branch.insert(self.random.randint(0, len(branch)), {"request_txn": self._txn(depth + 1)})
        return branch
