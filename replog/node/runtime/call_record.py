"""``CallRecord`` keeps the running call and the incidents in the data directory, so that they outlive a crash (S6).

The note is a mapped file, so noting a call needs no system call. A node goes on without a file that it cannot use.
"""

import inspect
import mmap
import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import xxhash

from replog.apply.checks.call_sites import is_application_file
from replog.apply.execution.incidents import Ending, Incident
from replog.apply.execution.running_call import RunningCall
from replog.process.call_clock import BEGAN, CODE, EXCUSED_UNTIL, GIVEN_UP, MARK, NOTE_BYTES, THREAD, new_note
from replog.state_machine import StateMachine
from replog.storage.datadir.call_files import INCIDENTS_FILE, NOTE_FILE, STACK_FILE

from .call_stacks import CallStack, dumped_stack

_CRASH: Final = re.compile(r"Fatal Python error: (.*)")
_decode: Final = msgspec.msgpack.Decoder(tuple[int, list[Incident]]).decode


class CallRecord:
    """Opens the files of a locked data directory, and turns the call in which the last process died into an incident.

    Attributes:
        call: Its note is the mapped file.
        dump: What ``faulthandler`` wrote when the last process ended, or "".
        last_incident: The incident of that call, if there is one.
    """

    def __init__(self, directory: Path, machine: StateMachine, limit_s: float) -> None:
        self._directory = directory
        self._limit_s = limit_s
        self._code = _code_checksum(machine, limit_s)
        self.call = RunningCall(self._map_note())
        self.dump = ""
        self.last_incident: Incident | None = None
        with suppress(OSError):
            self.dump = (directory / STACK_FILE).read_bytes().decode("unicode_escape", errors="replace")
            (directory / STACK_FILE).unlink()
        self._load_incidents()
        note = self.call.note
        if note[BEGAN] and note[CODE] == self._code:
            self._judge_death()
        note[BEGAN] = note[MARK] = note[GIVEN_UP] = note[EXCUSED_UNTIL] = 0
        note[CODE] = self._code

    def _map_note(self) -> memoryview:
        try:
            with open(os.open(self._directory / NOTE_FILE, os.O_RDWR | os.O_CREAT, 0o600), "r+b", 0) as file:
                stored = file.read(NOTE_BYTES).ljust(NOTE_BYTES, b"\0")
                os.pwrite(file.fileno(), stored, 0)  # on a full disk, a store into a hole would crash the process
                return memoryview(mmap.mmap(file.fileno(), NOTE_BYTES, trackfd=False)).cast("Q")
        except OSError, ValueError:
            return new_note()

    def _load_incidents(self) -> None:
        incidents = self.call.incidents
        with suppress(OSError, ValueError):
            code, stored = _decode((self._directory / INCIDENTS_FILE).read_bytes())
            if code == self._code:
                incidents.merge(stored)
            else:
                incidents.code_since_s = incidents.clock()
            if not incidents.all:
                (self._directory / INCIDENTS_FILE).unlink()

    def _judge_death(self) -> None:
        """Record how the noted call has ended. A crash or a wait in the store is the disk's fault."""
        note = self.call.note
        stack = dumped_stack(self.dump, note[THREAD])
        if stack.is_in_storage:
            return
        reason = self._reason_of(stack)
        incidents = self.call.incidents
        ending = Ending.FATAL if reason else Ending.DEATH
        self.last_incident = Incident(note[MARK], note[BEGAN], incidents.clock(), ending, reason=reason)
        incidents.merge([self.last_incident])
        self.save()

    def _reason_of(self, stack: CallStack) -> str:
        """Return what the dump proves against the call, or ""."""
        note = self.call.note
        if note[GIVEN_UP] == note[BEGAN]:
            return stack.overrun_text(self._limit_s)
        if stack.places and (crash := _CRASH.search(self.dump)):
            return stack.text(f"crashed a node ({crash[1]})")
        return ""

    def save(self) -> None:
        """Store the incidents."""
        partial = self._directory / f"{INCIDENTS_FILE}.partial"
        with suppress(OSError):
            partial.write_bytes(msgspec.msgpack.encode((self._code, self.call.incidents.all)))
            partial.replace(self._directory / INCIDENTS_FILE)

    def close(self) -> None:
        """Delete the files that only describe a running process."""
        for name in (NOTE_FILE, STACK_FILE):
            with suppress(OSError):
                (self._directory / name).unlink()


def _code_checksum(machine: StateMachine, limit_s: float) -> int:
    """Hash the limit and the application's loaded modules. An installed application is the machine's package."""
    package = type(machine).__module__.partition(".")[0]
    checksum = xxhash.xxh3_64(repr(limit_s).encode())
    for name, module in sorted(sys.modules.copy().items()):
        path = inspect.getattr_static(module, "__file__", None)  # a lazy module must stay unloaded
        is_in_package = name.partition(".")[0] == package
        if isinstance(path, str) and (is_in_package or is_application_file(path)):
            with suppress(OSError):
                checksum.update(Path(path).read_bytes())
    return checksum.intdigest()
