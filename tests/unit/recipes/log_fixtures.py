"""Two versions of a service with a log, and a store that keeps the records in a list."""

import json
from typing import IO, Any

import attrs

import replog
from replog.apply.checks.detector import Detector
from replog.recipes import Log, LogRecord
from replog.testing import Sandbox


class FastSandbox(Sandbox):
    def _new_detector(self, machine: replog.StateMachine) -> Detector:
        detector = Detector(machine)
        detector.is_enabled = False
        return detector


@attrs.frozen
class Note:
    text: str


@attrs.frozen
class Message:
    body: str


class Journal(replog.Service):
    notes = Log[Note]()
    blobs = Log[bytes]()
    positions = replog.Table[str, int]()

    @replog.command
    def write(self, text: str, is_rejected: bool = False) -> int:
        self.positions[text] = self.notes.append(Note(text))
        if is_rejected:
            raise replog.Rejected("undone")
        return self.positions[text]


class Journal2(replog.Service, version=2):
    notes = Log[Message]()
    notes.migrate(to=2, old=Note, up=lambda note: Message(note.text), down=lambda message: Note(message.body))
    blobs = Log[bytes]()
    positions = replog.Table[str, int]()

    @replog.command
    def write(self, text: str, is_rejected: bool = False) -> int:
        self.positions[text] = self.notes.append(Message(text))
        if is_rejected:
            raise replog.Rejected("undone")
        return self.positions[text]


class ListStore:
    def __init__(self) -> None:
        self.texts: list[str] = []
        self.cursor: str | None = None
        self.restores = 0

    def apply(self, record: LogRecord[Note]) -> Any:
        assert record.position == len(self.texts) + 1
        self.texts.append(record.value.text)
        self.cursor = record.cursor
        return record.position, record.value.text

    def snapshot(self, file: IO[bytes]) -> Any:
        with file:
            file.write(json.dumps([self.texts, self.cursor]).encode())

    def restore(self, file: IO[bytes]) -> Any:
        self.texts, self.cursor = json.load(file)
        self.restores += 1
