"""How the download of a checkpoint uses its temporary file."""

import tempfile

import pytest
from crc32c import crc32c

import replog
from replog.recipes.checkpoint import Writer
from tests.unit.service.cluster_versions import unfinalized

from .log_fixtures import FastSandbox, Journal, ListStore, Note

NOTES = Journal.notes


class RawStore(ListStore):
    def restore(self, file):
        self.data = file.read()


def upload(sandbox, *chunks):
    number, data = sandbox.call(NOTES._begin_upload, 1), b"".join(chunks)
    for chunk in chunks:
        sandbox.call(NOTES._checkpoints.add_chunk, number, chunk)
    sandbox.call(NOTES._finish_upload, number, len(data), crc32c(data), 0)


def test_of_two_stores_that_begin_the_first_checkpoint_only_one_class_finishes():
    (sandbox := FastSandbox(Journal())).call(NOTES.append, Note("a"))
    first, other, same = (sandbox.call(NOTES._begin_upload, 1, writer=Writer(class_name=name)) for name in "ABA")
    sandbox.call(NOTES._finish_upload, first, 0, 0, 1)
    with pytest.raises(replog.Rejected):
        sandbox.call(NOTES._finish_upload, other, 0, 0, 1)
    sandbox.call(NOTES._finish_upload, same, 0, 0, 1)
    assert sandbox.call(NOTES._checkpoints.current).id == same


def test_below_cluster_version_16_the_last_of_two_stores_replaces_the_first_checkpoint():
    (sandbox := unfinalized(Journal(), 15)).call(NOTES.append, Note("a"))
    first, other = (sandbox.call(NOTES._begin_upload, 1, writer=Writer(class_name=name)) for name in "AB")
    sandbox.call(NOTES._finish_upload, first, 0, 0, 1)
    sandbox.call(NOTES._finish_upload, other, 0, 0, 1)
    assert sandbox.call(NOTES._checkpoints.current).id == other


async def test_a_shorter_checkpoint_replaces_a_partial_download_without_emptying_the_file(monkeypatch):
    (sandbox := FastSandbox(Journal())).call(NOTES.append, Note("a"))
    upload(sandbox, b"a" * 10, b"a" * 10)
    query, temporary_file = sandbox.query, tempfile.TemporaryFile

    def replacing_query(request):
        if b"a" * 10 in (reply := query(request)):
            upload(sandbox, b"bb")
        return reply

    def never_emptied_file():
        (file := temporary_file()).truncate = None  # ext4 would write an emptied file to the disk when it is closed
        return file

    monkeypatch.setattr(sandbox, "query", replacing_query)
    monkeypatch.setattr(tempfile, "TemporaryFile", never_emptied_file)
    async with NOTES.replicate(sandbox.async_client(), store := RawStore()):
        assert store.data == b"bb"
