"""``replog cert``: a cluster's own certificate authority, and what it has signed."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from json import dumps
from pathlib import Path
from typing import Annotated, Any, Literal

import attrs
from cyclopts import Parameter

from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import AsJson, Endpoints, WholeNumber
from replog.cli_kit.printing import done, new_table, note, print_json, print_table, print_text, typed
from replog.errors import ConfigError, ReplogError
from replog.joining import making
from replog.net.tls.credentials import FOLDER_FILES, FOLDER_VARIABLE
from replog.pki.ca_directory import (
    AUTHORITY_DAYS,
    HOLDER_DAYS,
    Holder,
    authorities_until,
    authority_problem,
    holders,
    problem_of,
)

Days = Annotated[WholeNumber, Parameter(name="--days", help="How long it is valid.")]
RENEW_DAYS = 14


def ca(
    directory: Path,
    /,
    *,
    cluster: Annotated[str, Parameter(metavar="NAME")] = "",
    replace: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    retire: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    days: Days = AUTHORITY_DAYS,
    json: AsJson = False,
) -> None:
    """Make a cluster's certificate authority, or let a new one take its place.

    Whoever has the directory can be any node and any client: keep it off the nodes, and keep a copy.

    Parameters
    ----------
    directory
        Made if absent, must be empty; readable by its owner only.
    cluster
        The name, or the 32 hex digits, that the nodes were formatted with.
    replace
        Make a new authority beside the one that there is. Both are believed until --retire.
    retire
        Believe the newest authority alone.
    """
    _check_days(days)
    if bool(cluster) + replace + retire != 1:
        raise ConfigError("say one of --cluster NAME (a new authority), --replace and --retire.")
    kind = making()
    if cluster:
        authority = kind.found(directory, cluster, days=days)
        step = typed("replog", "cert", "node", directory, "n1", "n2", "n3")
    else:
        authority = kind(directory)
        if replace:
            authority.begin_replacement(days=days)
            renewing = typed("replog", "cert", "renew", directory)
            step = f"copy {FOLDER_FILES['ca']} to every node and client; then {renewing}"
        else:
            authority.retire()
            step = f"copy {FOLDER_FILES['ca']} to every node and client: then the old authority speaks for nobody"
    with done():
        if json:
            print_json({"directory": str(directory), "cluster": authority.cluster})
        else:
            print_text(f"authority of {authority.cluster} in {directory}")
            note(("next:", "bold"), f"  {step}")


def node(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NODE")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Make certificates for nodes: a folder for each, to be copied to its machine.

    Parameters
    ----------
    directory
        Of the authority.
    names
        Nodes, like n1 n2 n3; one that has a certificate gets a new one.
    """
    _issue(directory, [("node", name) for name in names], days, is_json=json)


def client(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NAME")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Make certificates for clients: programs, and people who type commands.

    Parameters
    ----------
    directory
        Of the authority.
    names
        What the nodes will call them; one that has a certificate gets a new one.
    """
    _issue(directory, [("client", name) for name in names], days, is_json=json)


def renew(
    directory: Path,
    /,
    *names: Annotated[str, Parameter(metavar="NAME")],
    days: Days = HOLDER_DAYS,
    json: AsJson = False,
) -> None:
    """Make new certificates in the place of those that there are, with new keys.

    Copy the folders to their holders: nodes use them within half a minute, or at once when they get SIGHUP; clients
    with their next connection.

    Parameters
    ----------
    directory
        Of the authority.
    names
        Whose; everybody's if left out.
    """
    there = {one.certificate.principal.name: one.certificate.principal.kind for one in _there(directory)}
    unknown = [name for name in names if name not in there]
    if unknown:
        others = ", ".join(there) or "none"
        raise ConfigError(f"{', '.join(unknown)}: there is no such certificate in {directory}; there are {others}.")
    wanted: list[tuple[Literal["node", "client"], str]] = [
        ("node" if there[name] == "node" else "client", name) for name in names or there
    ]
    _issue(directory, wanted, days, is_json=json, is_renewal=True)


def list_(directory: Path, /, *, json: AsJson = False) -> None:
    """Show whom there are certificates for, and until when.

    Parameters
    ----------
    directory
        Of an authority, or what it made for one holder.
    """
    _print(directory, [_Row(one) for one in _there(directory)], is_json=json)


def check(
    directory: Path,
    /,
    *,
    days: Annotated[WholeNumber, Parameter(name="--days", help="Fewer days left are a problem.")] = RENEW_DAYS,
    endpoints: Annotated[Endpoints, Parameter(env_var=())] = (),
    json: AsJson = False,
) -> int:
    """Check certificates, their keys and who may read these; with --endpoints also against a cluster's members.

    Ends with 2 if anything is wrong. Only the option names a cluster, and no variable, so that good certificates pass
    where nodes are down. The library cryptography is not needed, so it works on every node.

    Parameters
    ----------
    directory
        Of an authority, or what it made for one holder.
    """
    rows = [_Row(one, problem_of(one.folder)) for one in _there(directory)]
    rows = [attrs.evolve(row, problem=f"{row.days_left} days left") if row.is_late(days) else row for row in rows]
    ends = [_days_until(end) for end in authorities_until(directory)]
    remarks = [f"an authority has {left} days left" for left in ends if left < days]
    if problem := authority_problem(directory):
        remarks.append(problem)
    if endpoints:
        remarks += _compared(rows, endpoints, is_whole=len(rows) != 1 or rows[0].holder.folder != directory)
    _print(directory, rows, is_json=json, remarks=remarks)
    return ExitCode.USAGE if remarks or any(row.problem for row in rows) else ExitCode.OK


def _there(directory: Path) -> list[Holder]:
    """At least one. Raises ``ConfigError``."""
    try:
        found = holders(directory)
    except ConfigError as error:
        error.add_note("make it anew (replog cert node, or client, and its name), or remove its folder.")
        raise
    if not found:
        raise ConfigError(f"{directory} has no certificates: name the folder of an authority, or of one holder.")
    return found


@attrs.frozen
class _Row:
    """One holder, and what is wrong with what he has."""

    holder: Holder
    problem: str = ""

    @property
    def days_left(self) -> int:
        return _days_until(self.holder.certificate.valid_until)

    def is_late(self, days: int) -> bool:
        return not self.problem and self.days_left < days

    def fields(self) -> dict[str, Any]:
        certificate = self.holder.certificate
        return {
            "name": certificate.principal.name,
            "role": certificate.principal.kind,
            "cluster": certificate.cluster,
            "valid_until": certificate.valid_until.isoformat(),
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
        note(("problem:", "bold red"), f" {remark}")


def _compared(rows: Sequence[_Row], endpoints: Sequence[str], *, is_whole: bool) -> list[str]:
    """What does not fit the members, as the log of one that answers has them."""
    import trio

    from replog.client import Members, connect

    shown = next((row.holder.folder for row in rows if not row.problem), None)
    if shown is None:
        return ["no certificate is good enough to ask the cluster with"]

    async def look() -> Members:
        async with connect(endpoints, name="replog cert check", tls=shown) as client:
            return await client.members(is_stale=True, timeout=2.0)

    try:
        members = trio.run(look)
    except ReplogError as error:
        return [f"the cluster can't be asked: {error}"]
    belong = {*members.voters, *members.learners}
    have = {row.holder.certificate.principal.name for row in rows if row.holder.certificate.principal.kind == "node"}
    strangers = [f"{name} has a certificate and is no member" for name in sorted(have - belong)]
    return strangers + [f"{name} is a member and has no certificate here" for name in sorted(belong - have) if is_whole]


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
        raise ConfigError("name somebody to make a certificate for.")
    authority = making()(directory)
    made = [(kind, name, authority.issue(kind, name, days=days)) for kind, name in wanted]
    left = _days_until(authority.valid_until)
    with done():
        if left < days:
            step = typed("replog", "cert", "ca", directory, "--replace")
            note(("warning:", "bold yellow"), f" the authority ends in {left} days, and these with it; next: {step}")
        if is_json:
            print_json({"certificates": [{"name": name, "role": kind, "folder": str(at)} for kind, name, at in made]})
            return
        for kind, name, folder in made:
            print_text(f"{kind} {name}: {folder}")
        if is_renewal:
            note(
                ("next:", "bold"), "  copy the folders to their holders; nodes look every 30 s, or when they get SIGHUP"
            )
        else:
            _say_how_to_use(made[0][0], made[0][2])


def _say_how_to_use(kind: str, folder: Path) -> None:
    if kind == "client":
        note(
            ("next:", "bold"),
            f"  {typed('export', **{FOLDER_VARIABLE: folder})}   or connect(..., tls={str(folder)!r})",
        )
        return
    note(("next:", "bold"), f"  copy {folder} to the machine of {folder.name}, and name its files in replica.toml:")
    note("  [tls]")
    for key, file in FOLDER_FILES.items():
        note(f"  {key} = {dumps(f'{folder.name}/{file}')}")


def _check_days(days: int) -> None:
    if not 1 <= days <= AUTHORITY_DAYS * 10:
        raise ConfigError(f"--days {days}: choose 1 to {AUTHORITY_DAYS * 10:,}.")


def _days_until(end: datetime) -> int:
    return (end - datetime.now(UTC)).days
