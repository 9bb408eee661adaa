"""``replog cert``: manage a cluster's private certificate authority (CA) and the certificates that it issues."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from json import dumps
from pathlib import Path
from typing import Annotated, Any, Literal

import attrs
import trio
from cyclopts import Parameter

from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import AsJson, Endpoints, WholeNumber
from replog.cli.kit.printing import (
    new_table,
    print_json,
    print_note,
    print_result,
    print_table,
    print_text,
    reporting_result,
    shell_command,
)
from replog.client import Members, connect
from replog.errors import ConfigError, ReplogError
from replog.net.tls.certificate import ChainLink
from replog.net.tls.chain import WARNING_MAX, Chain
from replog.net.tls.credentials import FOLDER_FILES, FOLDER_VARIABLE
from replog.operations.joining import load_authority_class
from replog.operations.joining.membership_changes import labelled
from replog.operations.pki.ca_directory import (
    AUTHORITY_DAYS,
    HOLDER_DAYS,
    IssuedCertificate,
    authorities_in,
    authority_problem,
    holders,
    problem_of,
)
from replog.paxos.member_labels import is_label
from replog.wire.status import format_span

Days = Annotated[WholeNumber, Parameter(name="--days", help="Validity period in days.")]


def ca(
    directory: Path,
    /,
    *,
    cluster: Annotated[str, Parameter(metavar="NAME", show_default=False)] = "",
    replace: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    retire: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    days: Days = AUTHORITY_DAYS,
    json: AsJson = False,
) -> None:
    """Create a cluster's certificate authority (CA), or rotate it.

    Anyone who can read the directory can impersonate any node or client. Keep it off the nodes, and back it up.

    Example: `replog cert ca certs --cluster prod`

    Args:
        directory: The CA directory. For a new CA it must be empty or absent, and only its owner gets access.
        cluster: Create a CA for this cluster: the name or the 32 hex digits that were given to `replog init`.
        replace: Start a rotation by adding a new CA. Both CAs are trusted until --retire.
        retire: Finish a rotation by trusting only the newest CA.
    """
    _check_days(days)
    if bool(cluster) + replace + retire != 1:
        raise ConfigError("give exactly one of --cluster NAME (for a new CA), --replace and --retire.")
    kind = load_authority_class()
    if cluster:
        authority = kind.found(directory, cluster, days=days)
        step = shell_command("replog", "cert", "node", directory, "n1", "n2", "n3")
    else:
        authority = kind(directory)
        if replace:
            authority.begin_replacement(days=days)
            renewing = shell_command("replog", "cert", "renew", directory)
            step = f"copy {FOLDER_FILES['ca']} to every node and client; then {renewing}"
        else:
            authority.retire()
            step = f"copy {FOLDER_FILES['ca']} to every node and client; the old CA is then no longer trusted"
    with reporting_result():
        fields = {"directory": directory, "cluster": authority.cluster}
        line = f"certificate authority of {authority.cluster} in {directory}"
        print_result(fields, line, is_json=json, next_step=step)


def node(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NODE")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Issue node certificates. Each node gets a subdirectory to copy to its host.

    Example: `replog cert node certs n1 n2 n3`

    Args:
        directory: The CA directory.
        names: The node names. For nodes in bootstrap mode, give their labels, such as web-0: such a certificate stays
            valid when the node is replaced. An existing certificate is replaced.
    """
    _issue(directory, [("node", name) for name in names], days, is_json=json)


def client(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NAME")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Issue client certificates for applications and operators.

    Example: `replog cert client certs shop-web alice`

    Args:
        directory: The CA directory.
        names: The client identities that the nodes will see. An existing certificate is replaced.
    """
    _issue(directory, [("client", name) for name in names], days, is_json=json)


def renew(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NAME")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Reissue existing certificates with new keys.

    Copy the subdirectories to their hosts afterwards. Nodes and clients reload their certificates within 30 seconds,
    and a node at once on SIGHUP.

    Example: `replog cert renew certs n1`

    Args:
        directory: The CA directory.
        names: The nodes or clients to renew. Defaults to all.
    """
    there = {one.certificate.principal.name: one.certificate.principal.kind for one in _load_holders(directory)}
    unknown = [name for name in names if name not in there]
    if unknown:
        others = ", ".join(there) or "none"
        raise ConfigError(
            f"{', '.join(unknown)}: there is no such certificate in {directory}; existing certificates: {others}."
        )
    wanted: list[tuple[Literal["node", "client"], str]] = [
        ("node" if there[name] == "node" else "client", name) for name in names or there
    ]
    _issue(directory, wanted, days, is_json=json, is_renewal=True)


def list_(directory: Path, /, *, json: AsJson = False) -> None:
    """List certificates and the days until they expire.

    Example: `replog cert list certs`

    Args:
        directory: The CA directory, or the certificate directory of one node or client.
    """
    _print(directory, [_Row(one) for one in _load_holders(directory)], is_json=json)


def check(
    directory: Path,
    /,
    *,
    days: WholeNumber | None = None,
    endpoints: Annotated[Endpoints, Parameter(env_var=(), show_default=False)] = (),
    json: AsJson = False,
) -> int:
    """Check certificates, their chains, their private keys and the keys' file permissions.

    With --endpoints, also compare the certificates with the cluster's members. REPLOG_ENDPOINTS is ignored, so that
    valid certificates pass while the cluster is down. Exits with code 2 if there is a problem. This command does not
    need the cryptography package, so it works on every node.

    Example: `replog cert check certs --days 30`

    Args:
        directory: The CA directory, or the certificate directory of one node or client.
        days: Report certificates that expire in fewer days than this. The default is 14. For certificates from
            another CA, it is a quarter of the lifetime if that is less.
    """
    found = _load_holders(directory)
    if days is None and any(one.is_from_replog for one in found):  # an operator renews these by hand
        days = WARNING_MAX.days
    rows = [_Row(one, problem_of(one.folder) or _expiry_problem(one.chain, days)) for one in found]
    remarks = [
        f"a CA certificate has {_time_left(link)}"
        for link in authorities_in(directory)
        if any(_is_expiring(link, row.holder.chain, days) for row in rows)
    ]
    if problem := authority_problem(directory):
        remarks.append(problem)
    if endpoints:
        remarks += _compare_with_members(rows, endpoints, is_whole=len(rows) != 1 or rows[0].holder.folder != directory)
    _print(directory, rows, is_json=json, remarks=remarks)
    return ExitCode.USAGE if remarks or any(row.problem for row in rows) else ExitCode.OK


def _expiry_problem(chain: Chain, days: int | None) -> str:
    """Describe the certificate of ``chain`` that expires too soon, or return ""."""
    link = chain.overdue(datetime.now(UTC)) if days is None else chain.first_to_expire
    if link is None or not _is_expiring(link, chain, days):
        return ""
    return _time_left(link) if link == chain.links[0] else f"{chain.describe(link)} has {_time_left(link)}"


def _is_expiring(link: ChainLink, chain: Chain, days: int | None) -> bool:
    """Return whether ``link`` expires within ``days``, or by default, whether its renewal is overdue."""
    if days is None:
        return datetime.now(UTC) >= chain.overdue_from(link)
    return _days_until(link.valid_until) < days


def _time_left(link: ChainLink) -> str:
    left = link.valid_until - datetime.now(UTC)
    is_short = timedelta(0) < left < timedelta(days=1)
    return f"{format_span(left.total_seconds() * 1000)} left" if is_short else f"{left.days} days left"


def _load_holders(directory: Path) -> list[IssuedCertificate]:
    """Return the certificate holders in ``directory``. Raise ``ConfigError`` if there is none or one is unreadable."""
    try:
        found = holders(directory)
    except ConfigError as error:
        error.add_note("reissue the certificate (`replog cert node` or `replog cert client`), or remove its directory.")
        raise
    if not found:
        raise ConfigError(f"{directory} has no certificates; give a CA directory, or that of one node or client.")
    return found


@attrs.frozen
class _Row:
    """A row of the certificate table: a node or client, and the problem with its certificate, if any."""

    holder: IssuedCertificate
    problem: str = ""

    @property
    def days_left(self) -> int:
        return _days_until(self.holder.chain.valid_until)

    def fields(self) -> dict[str, Any]:
        certificate = self.holder.certificate
        return {
            "name": certificate.principal.name,
            "role": certificate.principal.kind,
            "cluster": certificate.cluster,
            "valid_until": self.holder.chain.valid_until.isoformat(),
            "days_left": self.days_left,
            "problem": self.problem,
        }


def _print(directory: Path, rows: Sequence[_Row], *, is_json: bool, remarks: Sequence[str] = ()) -> None:
    if is_json:
        print_json({"directory": str(directory), "certificates": [row.fields() for row in rows], "problems": remarks})
        return
    table = new_table("NAME", "ROLE", "DAYS LEFT", "CLUSTER", "STATE", right=("DAYS LEFT",), whole=("NAME", "CLUSTER"))
    for row in rows:
        fields = row.fields()
        table.add_row(
            *(str(fields[key]) for key in ("name", "role", "days_left", "cluster")),
            row.problem or "ok",
            style="bold red" if row.problem else "",
        )
    print_table(table)
    for remark in remarks:
        print_note(("problem:", "bold red"), f" {remark}")


def _compare_with_members(rows: Sequence[_Row], endpoints: Sequence[str], *, is_whole: bool) -> list[str]:
    """Fetch the membership from any reachable node, and return the mismatches between it and the certificates."""
    shown = next((row.holder.folder for row in rows if not row.problem), None)
    if shown is None:
        return ["there is no valid certificate to connect to the cluster with"]

    async def poll() -> Members:
        async with connect(endpoints, name="replog cert check", tls=shown) as client:
            return await client.members(is_stale=True, timeout=2.0)

    try:
        members = trio.run(poll)
    except ReplogError as error:
        return [f"cannot query the cluster: {error}"]
    belong = {*members.voters, *members.learners}
    have = {row.holder.certificate.principal.name for row in rows if row.holder.certificate.principal.kind == "node"}
    covered = {name: {*labelled(members, name)} if is_label(name) else {name} & belong for name in sorted(have)}
    non_members = [f"{name} has a certificate but is not a member" for name, nodes in covered.items() if not nodes]
    return non_members + [
        f"{name} is a member and has no certificate here"
        for name in sorted(belong.difference(*covered.values()))
        if is_whole
    ]


def _issue(
    directory: Path,
    wanted: Sequence[tuple[Literal["node", "client"], str]],
    days: int,
    *,
    is_json: bool,
    is_renewal: bool = False,
) -> None:
    _check_days(days)
    if not wanted:
        raise ConfigError("give at least one name to issue a certificate for.")
    authority = load_authority_class()(directory)
    made = [(kind, name, authority.issue(kind, name, days=days)) for kind, name in wanted]
    left = _days_until(authority.valid_until)
    with reporting_result():
        if left < days:
            step = shell_command("replog", "cert", "ca", directory, "--replace")
            print_note(("warning:", "bold yellow"), f" the CA expires in {left} days, and so do these; next: {step}")
        if is_json:
            print_json({"certificates": [{"name": name, "role": kind, "folder": str(at)} for kind, name, at in made]})
            return
        for kind, name, folder in made:
            print_text(f"{kind} {name}: {folder}")
        if is_renewal:
            print_note(
                ("next:", "bold"), "  copy the directories to their hosts; nodes reload them every 30 s, or on SIGHUP"
            )
        else:
            _print_usage_hint(made[0][0], made[0][2])


def _print_usage_hint(kind: str, folder: Path) -> None:
    if kind == "client":
        print_note(
            ("next:", "bold"),
            f"  {shell_command('export', **{FOLDER_VARIABLE: folder})}   or connect(..., tls={str(folder)!r})",
        )
        return
    print_note(
        ("next:", "bold"), f"  copy {folder} to the machine of {folder.name}, and name its files in replica.toml:"
    )
    print_tls_table(folder.name)


def print_tls_table(folder: str) -> None:
    """Print the ``[tls]`` table of a configuration file that lies beside the certificate directory ``folder``."""
    print_note("  [tls]")
    for key, file in FOLDER_FILES.items():
        print_note(f"  {key} = {dumps(f'{folder}/{file}')}")


def _check_days(days: int) -> None:
    if not 1 <= days <= AUTHORITY_DAYS * 10:
        raise ConfigError(f"--days {days} is out of range; choose 1 to {AUTHORITY_DAYS * 10:,}.")


def _days_until(end: datetime) -> int:
    return (end - datetime.now(UTC)).days
