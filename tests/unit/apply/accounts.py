"""Three generations of one state machine, for the tests of versions and migrations."""

from itertools import islice

from replog.state_machine import Command, Migration, State, StateMachine, StateView

ROWS_PER_STEP = 2


class Accounts(StateMachine):
    """Stores each command as a row, and replies with the version in force."""

    def apply(self, state: State, command: Command) -> bytes:
        state.put(b"row/" + command.payload, b"v%d" % command.version)
        return b"%d" % command.version

    def query(self, view: StateView, request: bytes) -> bytes:
        return b",".join(value for _, value in view.scan(b"row/"))


class AccountsV2(Accounts, version=2):
    """Adds a migration that marks each row of version 1. A repeated step would mark a row twice."""

    def migrate_step(self, state: State, migration: Migration) -> bytes | None:
        rows = list(islice(state.scan(b"row/", start=migration.cursor + b"\0"), ROWS_PER_STEP))
        for key, value in rows:
            if value.startswith(b"v1"):
                state.put(key, value + b"+")
        return rows[-1][0] if rows else None


class AccountsOnlyV2(AccountsV2, min_version=2):
    """Has dropped version 1."""


class BrokenMigration(AccountsV2):
    """Fails in the second step of its migration, after writing."""

    def migrate_step(self, state: State, migration: Migration) -> bytes | None:
        cursor = super().migrate_step(state, migration)
        if migration.cursor:
            raise KeyError("balance")
        return cursor
