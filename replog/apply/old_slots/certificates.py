"""Checks the slots from before cluster version 17, which every node ran itself, against the log's digest certificates.

A *digest certificate* is a log entry that states the digest after an earlier slot. It names the digest of the previous
certificate, and is void unless that one is still the newest. Only *effective* slots need one: those that write or
answer something. The ``Switch`` to version 17 is the last such statement (U2).

The first new leader flushes its state, and logs its digest in a ``Switch`` entry, together with version 17. A node with
another digest fetches a snapshot. Until the entry is chosen, that state is only *presumed*, and the node answers no
read and gives no backup from it, even after a restart. The ``Switch`` is void if another slot came between. A late
batch of an old leader after it is void too.
"""

from typing import Final

import msgspec
from msgspec.structs import replace

from replog.apply.records import Records, read_number
from replog.apply.submission_format import Certificate, CodeInForce, Guard, Switch, VerificationEntry
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.storage.state.interface import StateStore

LEDGER_KEY: Final = b"ledger"
_PRESUMED_KEY: Final = b"presumed slot"


class CodeState(msgspec.Struct, array_like=True, frozen=True):
    """The fingerprint of the code that ran the slots, and the newest certificate. Release 0.13 reads this form."""

    in_force: str = ""
    is_guarded: bool = True
    certified_slot: Slot = BEFORE_LOG
    certified_digest: bytes = b""
    basis: int = 0


class Refutation(msgspec.Struct, array_like=True, frozen=True):
    """Why a state must be replaced by a snapshot.

    Attributes:
        slot: The results differ from the cluster's in this slot, or earlier.
        code: The fingerprint of the code that computed the cluster's results, if the log names it.
        is_outdated: Whether the cause is instead a machine version that the code lacks.
    """

    slot: Slot
    code: str = ""
    is_outdated: bool = False


class OldCertificates:
    """The newest certificate, and this node's digests since its slot.

    Attributes:
        refutation: The first entry that has contradicted this state, if any.
    """

    def __init__(self, records: Records) -> None:
        self.state = CodeState()
        self._last: tuple[Slot, bytes] = (BEFORE_LOG, b"")
        """The newest effective slot, and the digest after it."""
        if stored := records.get_record(LEDGER_KEY):
            self.state, slot, digest = msgspec.msgpack.decode(stored, type=tuple[CodeState, Slot, bytes])
            self._last = slot, digest
        self._stored_slot = self._last[0]
        """The digests before this slot are forgotten. They were accepted before the flush."""
        self._digests = dict([self._last])
        """The digests after the effective slots that no certificate has passed, ascending."""
        self._accepted_through = self._stored_slot
        self._presumed_through = read_number(records, _PRESUMED_KEY)
        self.refutation: Refutation | None = None

    def add_digest(self, slot: Slot, digest: bytes) -> None:
        """Remember the digest after an effective slot."""
        self._last = slot, digest
        self._digests[slot] = digest

    @property
    def has_uncertified(self) -> bool:
        """Whether an effective slot is neither certified nor presumed."""
        return self._accepted_through < self._last[0]

    def presume_all(self) -> None:
        """Accept this node's own results, so that it can flush them and then propose them as the cluster's."""
        if self.has_uncertified:
            self._accepted_through = self._presumed_through = self._last[0]

    @property
    def is_presumed(self) -> bool:
        """Whether the state has presumed results that no certificate covers. Another leader may still replace them."""
        return self._presumed_through > self.state.certified_slot

    def apply(self, entry: VerificationEntry, slot: Slot) -> None:
        """Apply an entry of ``slot``."""
        state = self.state
        match entry:
            case Guard():
                self.state = replace(state, is_guarded=True)
            case CodeInForce(code, is_guarded):
                self.state = replace(state, in_force=code, is_guarded=is_guarded)
            case Certificate(state.certified_digest) if state.certified_slot < entry.slot < slot:
                self._certify(entry)

    def _certify(self, certificate: Certificate) -> None:
        through = Slot(certificate.slot)
        self.state = replace(
            self.state, certified_slot=through, certified_digest=certificate.digest, basis=certificate.basis
        )
        if through >= self._stored_slot and self._digests.get(through) != certificate.digest:
            self.refutation = self.refutation or Refutation(through, certificate.code or self.state.in_force)
            return
        self._accepted_through = max(self._accepted_through, through)
        self._digests = {slot: digest for slot, digest in self._digests.items() if slot >= through}

    def compare(self, switch: Switch, digest: bytes) -> None:
        """Compare this node's ``digest`` with that of the leader that has raised the cluster version."""
        if switch.digest != digest:
            self.refutation = Refutation(Slot(switch.slot), self.state.in_force)

    def write(self, store: StateStore) -> None:
        """Write the record from which a restart goes on. It becomes durable with the next flush."""
        store.put_record(LEDGER_KEY, msgspec.msgpack.encode((self.state, *self._last)))
        if self._presumed_through:
            store.put_record(_PRESUMED_KEY, self._presumed_through.to_bytes(8))
