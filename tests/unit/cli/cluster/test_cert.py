"""``replog cert``: the usual workflows and the error messages."""

import shlex
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from replog.net.tls.credentials import Credentials, TlsOptions
from tests.certificates import DAY, forge
from tests.unit.cli.conftest import Replog


@pytest.fixture
def certs(tmp_path: Path, replog: Replog) -> Path:
    """Create a CA with certificates for two nodes and a client."""
    folder = tmp_path / "certs"
    assert replog("cert", "ca", folder, "--cluster", "shop prod").code == 0
    assert replog("cert", "node", folder, "n1", "n2").code == 0
    assert replog("cert", "client", folder, "ops").code == 0
    return folder


def test_cert_ca_node_and_client_create_valid_private_certificates(certs: Path, replog: Replog) -> None:
    """``cert ca``, ``node`` and ``client`` create valid, correctly named certificates that only the owner can read."""
    done = replog("cert", "check", certs, "--json")
    assert done.code == 0
    rows = done.fields["certificates"]
    assert [(row["name"], row["role"]) for row in rows] == [("n1", "node"), ("n2", "node"), ("ops", "client")]
    assert {row["cluster"] for row in rows} == {"shop prod"}
    assert not [path for path in certs.rglob("*") if path.stat().st_mode & 0o077]
    assert str(Credentials(TlsOptions.in_folder(certs / "n1")).own) == "node/n1 of shop prod"
    assert "n1" in replog("cert", "list", certs / "n1").out


@pytest.mark.slow
def test_ca_rotation_refuses_steps_that_lock_out_a_certificate_holder(certs: Path, replog: Replog) -> None:
    """CA rotation refuses any step that would lock out a certificate holder, such as retiring the old CA too early."""
    before = (certs / "n1/ca.crt").read_bytes()
    assert replog("cert", "ca", certs, "--replace").code == 0
    assert (certs / "n1/ca.crt").read_bytes().endswith(before)
    assert replog("cert", "ca", certs, "--replace").code == 4
    assert replog("cert", "check", certs).code == 0
    assert replog("cert", "renew", certs, "n1").code == 0
    done = replog("cert", "ca", certs, "--retire")
    assert done.code == 4
    assert "certificates of n2, ops are signed by the old CA" in done.err
    assert "To lock one out, delete its directory" in done.err
    assert replog("cert", "renew", certs).code == 0
    assert replog("cert", "ca", certs, "--retire").code == 0
    assert before not in (certs / "n2/ca.crt").read_bytes()
    assert replog("cert", "check", certs).code == 0


def test_signing_warns_when_the_ca_expires_soon(tmp_path: Path, replog: Replog) -> None:
    """Signing warns when the CA expires soon. A certificate's effective expiry is no later than its CA's."""
    certs = tmp_path / "certs"
    assert replog("cert", "ca", certs, "--cluster", "shop", "--days", "5").code == 0
    done = replog("cert", "node", certs, "n1")
    assert "the CA expires in 4 days, and so do these" in done.err
    (row,) = replog("cert", "list", certs, "--json").fields["certificates"]
    assert row["days_left"] == 4
    late = forge(certs, "late", "replog://shop/node/n2", valid_until=300 * DAY)
    credentials = Credentials(TlsOptions.in_folder(late))
    assert (credentials.valid_until - datetime.now(UTC)).days == 4
    assert (credentials.own.valid_until - datetime.now(UTC)).days > 200


@pytest.mark.slow
def test_cert_check_reports_exposed_keys_untrusted_cas_and_near_expiry(certs: Path, replog: Replog) -> None:
    """``cert check`` reports a world-readable key, an untrusted CA and a certificate that expires soon."""
    (certs / "n1/tls.key").chmod(0o644)
    other = certs.parent / "other"
    replog("cert", "ca", other, "--cluster", "shop prod")
    (certs / "n2/ca.crt").write_bytes((other / "ca.crt").read_bytes())
    replog("cert", "client", certs, "late", "--days", "3")
    done = replog("cert", "check", certs, "--json")
    assert done.code == 2
    problems = {row["name"]: row["problem"] for row in done.fields["certificates"]}
    assert "other users can access the private key" in problems["n1"]
    assert "authority (CA) is not in the `ca` file" in problems["n2"]
    assert (problems["late"], problems["ops"]) == ("2 days left", "")


def test_a_ca_key_that_others_can_read_is_refused(certs: Path, replog: Replog) -> None:
    """Anyone with the CA key can impersonate any node, so a key that others can read is refused and reported."""
    (certs / "ca.key").chmod(0o640)
    for words in (("node", certs, "n3"), ("renew", certs), ("ca", certs, "--replace")):
        done = replog("cert", *words)
        assert (done.code, f"other users can access the private key {certs / 'ca.key'}" in done.err) == (2, True)
    assert not (certs / "n3").exists()
    done = replog("cert", "check", certs, "--json")
    assert (done.code, "chmod 600" in done.fields["problems"][0]) == (2, True)


def test_a_missing_ca_key_must_be_restored_not_regenerated(certs: Path, replog: Replog) -> None:
    """A missing CA key must be restored from a backup, because a new CA would invalidate all certificates."""
    kept = (certs / "ca.crt").read_bytes()
    (certs / "ca.key").unlink()
    done = replog("cert", "node", certs, "n3")
    assert (done.code, "restore ca.key" in done.err) == (2, True)
    assert replog("cert", "ca", certs, "--cluster", "shop prod").code == 4
    assert (certs / "ca.crt").read_bytes() == kept


def test_cert_ca_refuses_a_directory_with_unrelated_files(replog: Replog, tmp_path: Path) -> None:
    """``cert ca`` refuses a directory with unrelated files, but accepts one left by an interrupted run.

    The command restricts the directory to its owner, which would be harmful for ``/`` or ``/tmp``.
    """
    tmp_path.chmod(0o755)
    (tmp_path / "photos").mkdir()
    done = replog("cert", "ca", tmp_path, "--cluster", "shop")
    assert (done.code, "is not empty (it has photos)" in done.err) == (4, True)
    assert (tmp_path.stat().st_mode & 0o777, len(list(tmp_path.iterdir()))) == (0o755, 1)
    (tmp_path / "photos/ca.crt").touch()
    assert replog("cert", "ca", tmp_path / "photos", "--cluster", "shop").code == 0


def test_a_corrupt_certificate_is_reported_and_can_be_reissued(certs: Path, replog: Replog) -> None:
    """``cert check`` names the corrupt certificate and advises reissuing it, which fixes the problem."""
    (certs / "ops/tls.crt").write_text("junk")
    done = replog("cert", "check", certs)
    assert (done.code, "ops/tls.crt" in done.err, "next:  reissue the certificate" in done.err) == (2, True, True)
    assert replog("cert", "client", certs, "ops").code == 0
    assert replog("cert", "check", certs).code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (("node", "certs", "web.0"), "is not a node name"),
        (("node", "certs", "ops"), "holds the certificate of client/ops"),
        (("client", "certs", "n7"), "is not a valid client name"),
        (("client", "certs", "../x"), "is not a valid client name"),
        (("client", "certs"), "give at least one name"),
        (("renew", "certs", "nobody"), "no such certificate"),
        (("ca", "certs"), "give exactly one of --cluster"),
        (("node", "elsewhere", "n1"), "holds no certificate authority"),
        (("node", "certs", "n1", "--days", "0"), "--days 0"),
        (("node", "certs", "n99999999999"), "is not a node name"),
        (("node", "certs", f"n{'9' * 5000}"), "is not a node name"),
        (("list", "elsewhere"), "has no certificates"),
        (("check", "elsewhere"), "has no certificates"),
        (("renew", "elsewhere"), "has no certificates"),
    ],
)
def test_invalid_arguments_exit_with_2_and_name_the_problem(
    certs: Path, replog: Replog, words: tuple[str, ...], sentence: str
) -> None:
    """Invalid arguments exit with 2 and a message that names the problem."""
    command, folder, *names = words
    done = replog("cert", command, certs.parent / folder, *names)
    assert done.code == 2
    assert sentence in done.err


def test_issuing_without_cryptography_says_how_to_install_it(
    certs: Path, replog: Replog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Issuing certificates needs the ``cryptography`` package, but checking them does not."""
    monkeypatch.delitem(sys.modules, "replog.operations.pki.ca")
    monkeypatch.setitem(sys.modules, "cryptography", None)
    done = replog("cert", "node", certs, "n3")
    assert (done.code, "pip install 'replog[tls]'" in done.err) == (2, True)
    assert replog("cert", "check", certs).code == 0


def test_suggested_commands_quote_a_path_with_a_space(replog: Replog, tmp_path: Path) -> None:
    """The suggested next command and the ``export`` line quote a path that contains a space."""
    done = replog("cert", "ca", tmp_path / "my certs", "--cluster", "shop")
    words = shlex.split(done.err.partition("next:")[2])
    assert (words[:3], words[4:]) == (["replog", "cert", "node"], ["n1", "n2", "n3"])
    assert replog(*words[1:]).code == 0
    done = replog("cert", "client", tmp_path / "my certs", "ann")
    assert shlex.split(done.err.partition("next:")[2])[:2] == ["export", f"REPLOG_TLS={tmp_path / 'my certs' / 'ann'}"]


@pytest.mark.slow
def test_cert_check_ignores_endpoints_from_the_environment(
    replog: Replog, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``cert check`` ignores ``REPLOG_ENDPOINTS``, so it can check local files while the cluster is down."""
    assert replog("cert", "ca", tmp_path, "--cluster", "shop").code == replog("cert", "node", tmp_path, "n1").code == 0
    monkeypatch.setenv("REPLOG_ENDPOINTS", "127.0.0.1:9")
    assert replog("cert", "check", tmp_path).code == 0
    assert replog("cert", "check", tmp_path, "--endpoints", "127.0.0.1:9").code == 2
