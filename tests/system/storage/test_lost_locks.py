"""A process that reads its own data directory loses LMDB's locks, and gets an error that says so."""

import subprocess
import sys
from contextlib import closing

import pytest

from replog.errors import Lacking
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.state_cases import flush

READER = "import lmdb, sys; lmdb.open(sys.argv[1], readonly=True, lib_version=0).begin().abort()"
READS = {
    "get": lambda store: store.get(b"b"),
    "get_all": lambda store: store.get_all([b"a", b"b"]),
    "scan": lambda store: list(store.scan(b"", None)),
    "count": lambda store: store.count(b"", b"z"),
}


@pytest.mark.slow
@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_the_error_names_the_cause_and_a_restart_cures_it(tmp_path, read):
    with closing(LmdbStateStore.open(tmp_path)) as store:
        store.write({b"a": b"1"})
        flush(store, 1)
        store.get(b"c")
        (tmp_path / "lock.mdb").read_bytes()
        subprocess.run([sys.executable, "-c", READER, tmp_path], check=True)
        with pytest.raises(Lacking, match=r"lost its locks.*replog backup create"):
            read(store)
    with closing(LmdbStateStore.open(tmp_path)) as store:
        assert store.get(b"a") == b"1"
