"""A lock service with fencing tokens: a state machine, a typed client and a protected resource.

    python examples/locks.py

A lock is a lease. Its owner may be paused until after the lease expires, so two programs can both believe that they
hold the lock. Each grant therefore carries a fencing token that is higher than all earlier ones for that lock. The
protected resource remembers the highest token it has seen and rejects lower ones. Leases use log time, which is the
same on every replica.
"""

from __future__ import annotations

import msgspec
import trio

import replog


class Acquire(msgspec.Struct, tag=True):
    lock: str
    owner: str
    lease_ms: int


class Release(msgspec.Struct, tag=True):
    lock: str
    owner: str
    fence: int


class Granted(msgspec.Struct, tag=True):
    """The lock was granted. ``fence`` is higher than the fencing token of every earlier grant of this lock."""

    fence: int


class Busy(msgspec.Struct, tag=True):
    """Another owner holds the lock for ``left_ms`` more milliseconds, unless it releases the lock earlier."""

    owner: str
    left_ms: int


class Released(msgspec.Struct, tag=True):
    """The caller no longer holds the lock. Releasing a lock that the caller does not hold also returns this."""


class _Lock(msgspec.Struct):
    owner: str = ""
    until_ms: int = 0
    fence: int = 0


Outcome = Granted | Busy | Released
_commands = msgspec.msgpack.Decoder(Acquire | Release)
_outcomes: msgspec.msgpack.Decoder[Outcome] = msgspec.msgpack.Decoder(Outcome)
_locks = msgspec.msgpack.Decoder(_Lock)
_encode = msgspec.msgpack.encode


class Locks(replog.StateMachine):
    """A state machine with one record per lock. Released locks keep their record, so tokens are never reused."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        request = _commands.decode(command.payload)  # an invalid payload raises: the client gets an error
        key = request.lock.encode()
        found = state.get(key)
        lock = _locks.decode(found) if found is not None else _Lock()
        if isinstance(request, Release):
            if (lock.owner, lock.fence) == (request.owner, request.fence):
                state.put(key, _encode(_Lock("", 0, lock.fence)))
            return _encode(Released())
        if lock.owner and lock.owner != request.owner and command.time_ms < lock.until_ms:
            return _encode(Busy(lock.owner, lock.until_ms - command.time_ms))
        state.put(key, _encode(_Lock(request.owner, command.time_ms + request.lease_ms, lock.fence + 1)))
        return _encode(Granted(lock.fence + 1))

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        """Return the most recent owner of a lock, or empty bytes if the lock was released."""
        found = view.get(request)
        return _locks.decode(found).owner.encode() if found is not None else b""


class LockClient:
    """A typed client for the lock service, built on ``replog.Client``."""

    def __init__(self, log: replog.Client) -> None:
        self._log = log

    async def try_acquire(self, lock: str, owner: str, lease_ms: int) -> Granted | Busy:
        outcome = await self._run(Acquire(lock, owner, lease_ms))
        assert isinstance(outcome, Granted | Busy)
        return outcome

    async def acquire(self, lock: str, owner: str, lease_ms: int) -> int:
        """Wait until the lock is granted and return its fencing token."""
        while True:
            outcome = await self.try_acquire(lock, owner, lease_ms)
            if isinstance(outcome, Granted):
                return outcome.fence
            await trio.sleep(min(outcome.left_ms, 50) / 1000)

    async def release(self, lock: str, owner: str, fence: int) -> None:
        await self._run(Release(lock, owner, fence))

    async def owner(self, lock: str) -> str:
        return (await self._log.query(lock.encode())).decode()

    async def _run(self, request: Acquire | Release) -> Outcome:
        return _outcomes.decode((await self._log.submit(_encode(request))).reply)


class Ledger:
    """The resource that the lock protects. It rejects writes with an outdated fencing token."""

    def __init__(self) -> None:
        self._highest_fence = 0
        self.lines: list[str] = []

    def write(self, line: str, fence: int) -> bool:
        if fence < self._highest_fence:
            return False
        self._highest_fence = fence
        self.lines.append(line)
        return True


async def main() -> None:
    async with replog.local_cluster(state_machine="locks:Locks") as cluster, cluster.client() as log:
        locks, ledger = LockClient(log), Ledger()

        anns = await locks.acquire("ledger", "ann", lease_ms=1_000)
        ledger.write("ann was here", anns)
        print(f"ann has the lock with fence {anns}")
        busy = await locks.try_acquire("ledger", "bob", lease_ms=1_000)
        print(f"bob is told: {type(busy).__name__}")

        cluster.kill(await cluster.leader())
        print(f"the leader was killed; the lock is still {await locks.owner('ledger')}'s")

        bobs = await locks.acquire("ledger", "bob", lease_ms=60_000)  # ann is paused and her lease expires
        print(f"bob has the lock with fence {bobs}: written {ledger.write('bob was here', bobs)}")
        print(f"ann wakes up and believes the lock is hers: written {ledger.write('ann again', anns)}")

        await locks.release("ledger", "bob", bobs)
        carols = await locks.acquire("ledger", "carol", lease_ms=1_000)
        print(f"carol has the lock with fence {carols}")
        print(f"the ledger says: {', '.join(ledger.lines)}")


if __name__ == "__main__":
    trio.run(main)
