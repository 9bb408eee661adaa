"""Valid and invalid certificates for tests."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replog.net.tls.credentials import FOLDER_FILES
from replog.operations.pki.ca import Authority

BOTH = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
CLIENTS_ONLY = (ExtendedKeyUsageOID.CLIENT_AUTH,)
DAY = timedelta(days=1)


def cluster_certificates(folder: Path, cluster: str, *, nodes: int = 3, clients: tuple[str, ...] = ("ops",)) -> Path:
    """Create a CA, and certificates that it has signed."""
    authority = Authority.found(folder, cluster)
    for number in range(1, nodes + 1):
        authority.issue("node", f"n{number}")
    for name in clients:
        authority.issue("client", name)
    return folder


def forge(
    folder: Path,
    into: str,
    *uris: str,
    usages: tuple[x509.ObjectIdentifier, ...] = BOTH,
    valid_from: timedelta = -DAY,
    valid_until: timedelta = DAY,
) -> Path:
    """Sign a certificate that `replog cert` would not issue, with the CA in ``folder``. Times are relative to now."""
    key = ec.generate_private_key(ec.SECP256R1())
    issuer = x509.load_pem_x509_certificates((folder / "ca.crt").read_bytes())[0]
    issuer_key = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)
    assert isinstance(issuer_key, ec.EllipticCurvePrivateKey)
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "n1")]))
        .issuer_name(issuer.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + valid_from)
        .not_valid_after(now + valid_until)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )
    names = [x509.DNSName("n1"), *map(x509.UniformResourceIdentifier, uris)]
    certificate = builder.add_extension(x509.SubjectAlternativeName(names), critical=False).sign(
        issuer_key, hashes.SHA256()
    )
    made = folder / into
    made.mkdir(exist_ok=True)
    (made / FOLDER_FILES["certificate"]).write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_path = made / FOLDER_FILES["key"]
    key_path.touch(mode=0o600)
    key_path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    (made / FOLDER_FILES["ca"]).write_bytes((folder / "ca.crt").read_bytes())
    return made
