"""Two versions of one state machine. The second changes behaviour without declaring a new version."""

import replog


class Lenient(replog.StateMachine):
    """Adds each command's amount to a balance."""

    def allows(self, balance: int) -> bool:
        return True

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        balance = int(state.get(b"balance", b"0")) + int(command.payload)
        if not self.allows(balance):
            return b"refused"
        state.put(b"balance", b"%d" % balance)
        return b"%d" % balance

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return view.get(b"balance", b"0")


class Strict(Lenient):
    """Refuses to overdraw the balance."""

    def allows(self, balance: int) -> bool:
        return balance >= 0
