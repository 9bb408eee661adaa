"""Asks every node of a cluster about itself: the endpoints given, and every member that any of them names.

All are asked at once and each has the same deadline, so a survey takes as long as its slowest node. Where one is
behind, or silent here and heard by others, a second look shows whether it stays so. A node is listed once, whatever
addresses led to it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import anyio
import attrs

from replog.net.dial import told_address
from replog.net.resolver import NAMES
from replog.net.rpc import Answer, ask
from replog.net.tls.credentials import Credentials, TlsChoice, read_once
from replog.paxos.ballot import NODE_MAX, NodeId, node_name, parse_node
from replog.paxos.cluster_identity import UNKNOWN, Lineage
from replog.wire.client_messages import Status, StatusRequest
from replog.wire.codec import FrameError
from replog.wire.status import NodeStatus, decode_status

from .cluster_report import UNNAMED, ClusterReport, MemberReport, MembersReport, SavedReport, judge, lag_of, own_cluster
from .quorum_analysis import hearers

SECOND_LOOK_AFTER_S = 0.3
"""So much later it is seen whether a node that is behind moves; a follower learns what is chosen sooner."""

_NAMESAKE: Final = "f" * 32
"""The id here of a cluster that has the same as the one that is meant."""
FORGETFUL = "its directory was formatted anew"


async def survey(endpoints: Sequence[str], *, timeout_s: float, tls: TlsChoice | Credentials = None) -> ClusterReport:
    """What the cluster looks like from here."""
    views = await _look(endpoints, timeout_s, tls)
    first = assemble(views, asked=len(endpoints))
    if not any(_may_look_otherwise(member, first.members) for member in first.members):
        return first
    await anyio.sleep(SECOND_LOOK_AFTER_S)
    views = await _look(endpoints, timeout_s, tls)
    return assemble(views, asked=len(endpoints), earlier=first)


def _may_look_otherwise(member: MemberReport, members: Sequence[MemberReport]) -> bool:
    """A moment later: one that is behind may move, and one that has just begun to hang is still heard by others."""
    return bool(hearers(member, members) or (member.up and member.belongs and lag_of(member, members)))


@attrs.frozen
class ClusterObservation:
    """A cluster at one moment: judged, and in its nodes' own words, by name."""

    report: ClusterReport
    statuses: Mapping[str, NodeStatus]


async def look(
    endpoints: Sequence[str],
    *,
    timeout_s: float,
    earlier: ClusterObservation | None = None,
    tls: TlsChoice | Credentials = None,
) -> ClusterObservation:
    """One look for whoever looks again and again; ``earlier`` is the one before, to see who moves."""
    views = await _look(endpoints, timeout_s, tls)
    report = assemble(views, asked=len(endpoints), earlier=earlier.report if earlier else None)
    statuses = {view.node: view.status for view in views if view.status and view.cluster_id == report.cluster_id}
    return ClusterObservation(report, statuses)


def report_fields(report: ClusterReport) -> dict[str, Any]:
    """The report as programs read it, each member with its lag."""
    fields = attrs.asdict(report, recurse=False)
    fields["membership"] = attrs.asdict(report.membership)
    fields["saved"] = attrs.asdict(report.saved)
    fields["gaps"] = [attrs.asdict(gap) for gap in report.gaps]
    fields["members"] = [
        attrs.asdict(member) | {"lag_slots": lag_of(member, report.members) if member.up else None}
        for member in report.members
    ]
    return fields


async def ask_part(
    addresses: Iterable[str], part: str, *, timeout_s: float, tls: TlsChoice | Credentials = None
) -> dict[str, Any]:
    """What each node tells of itself beside its status, by name; who does not answer is absent.

    Parameters
    ----------
    part: see ``StatusRequest``.
    """
    told: dict[str, Any] = {}
    shown = read_once(tls)

    async def ask_one(address: str) -> None:
        answer = await ask(address, StatusRequest(1, part), Status, timeout_s=timeout_s, tls=shown)
        if answer.reply is not None and answer.welcome is not None:
            with suppress(ValueError):
                told[node_name(NodeId(answer.welcome.node))] = json.loads(answer.reply.report)

    async with anyio.create_task_group() as tasks:
        for address in addresses:
            tasks.start_soon(ask_one, address)
    return dict(sorted(told.items()))


async def _look(endpoints: Sequence[str], timeout_s: float, tls: TlsChoice | Credentials) -> Sequence[_View]:
    """All endpoints, and all members that are named by whoever answers, in the order in which they were named."""
    views: dict[str, _View] = {}
    shown = read_once(tls)

    async def look(address: str) -> None:
        answer = await ask(address, StatusRequest(1), Status, timeout_s=timeout_s, tls=shown)
        view = views[address] = _view(answer)
        begin(view.members.values())

    def begin(addresses: Iterable[str]) -> None:
        for address in addresses:
            if address not in views:
                views[address] = _View(address)
                tasks.start_soon(look, address)

    async with anyio.create_task_group() as tasks:
        begin(endpoints)
    return _told_apart(list(views.values()))


@attrs.frozen(kw_only=True)
class _View:
    """One address, and what was heard there.

    Parameters
    ----------
    node: who answered, by name; empty if nobody did.
    members: addresses by node, as the one who answered knows them.
    is_refusal: whoever is there refuses to say more.
    lineage: of which cluster he is, where the id does not tell.
    """

    address: str = attrs.field(kw_only=False)
    node: str = ""
    cluster_id: str = ""
    members: dict[str, str] = attrs.field(factory=dict)
    status: NodeStatus | None = None
    problem: str = ""
    is_refusal: bool = False
    lineage: Lineage = UNKNOWN

    def differs_from(self, other: _View) -> bool:
        """Whether they are of two clusters with the same name, and so the same id."""
        return self.cluster_id == other.cluster_id and bool(
            self.lineage.refusal_of(parse_node(self.node), parse_node(other.node), other.lineage)
        )


def _told_apart(views: Sequence[_View]) -> Sequence[_View]:
    """Of two clusters with the same id the one of which fewer nodes answer gets another id here."""
    told = [view for view in views if view.node and view.lineage != UNKNOWN]
    others = [[other for other in told if one.differs_from(other)] for one in told]
    strangers = min(filter(None, others), key=len, default=[])  # who knows no genesis yet differs from nobody
    return [attrs.evolve(view, cluster_id=_NAMESAKE) if view in strangers else view for view in views]


def _view(answer: Answer[Status]) -> _View:
    status, problem = None, answer.problem
    if answer.reply is not None:
        try:
            status = decode_status(answer.reply.report)
        except FrameError as error:
            problem = str(error)
    welcome = answer.welcome
    if welcome is None or not welcome.node:  # whoever proves nothing is not told who refuses him
        return _View(answer.address, problem=problem, is_refusal=answer.is_refusal)
    return _View(
        answer.address,
        node=node_name(NodeId(welcome.node)),
        cluster_id=welcome.cluster.hex(),
        members={node_name(NodeId(node)): address for node, address in welcome.members},
        status=status,
        problem=problem,
        is_refusal=answer.is_refusal,
        lineage=welcome.lineage,
    )


def assemble(views: Sequence[_View], *, asked: int, earlier: ClusterReport | None = None) -> ClusterReport:
    """One row a node: by cluster and node where that is known, by address otherwise.

    Parameters
    ----------
    views: those asked first come first.
    asked: how many of them.
    earlier: an earlier look, to see who moves.
    """
    known = _known(views, asked)
    rows: dict[tuple[str, str], MemberReport] = {}
    for number, view in enumerate(views):
        if known.own and number >= asked and view not in known.own and view.address not in known.names:
            continue  # only another cluster's nodes know it
        key = (view.cluster_id, view.node) if view.node else ("", view.address)
        report = _report(view, known)
        if key not in rows or (report.up and not rows[key].up):
            rows[key] = report
    rows |= {("", row.address): row for view in views for row in _absent(view, known)}
    found = [_compared(row, earlier) for row in (*_without_shadows(rows, known), *_covered(rows, known))]
    found = [row for row in found if row.up or not _is_of_the_past(row, known)]
    members = sorted(found, key=lambda member: (_number(member.node), member.address))
    judged = judge(
        members,
        voter_count=len(known.membership.voters) or asked,
        cluster_id=known.cluster_id,
        membership=known.membership,
    )
    return attrs.evolve(judged, saved=known.saved, next_steps=(*judged.next_steps, *_address_steps(views, known)))


def _address_steps(views: Sequence[_View], known: _Known) -> Iterator[str]:
    """Of members that answer, but not where clients are sent; that address may be of use to others all the same."""
    found = {view.node: view.address for view in known.own}
    for view in views:
        if not view.node and not view.is_refusal and (name := known.names.get(view.address)) in found:
            yield (
                f"{name} answers at {found[name]}, and not at {view.address}, where clients are sent; unless only this "
                f"machine can't reach that: `replog member set-address {name}=HOST:PORT`."
            )


@attrs.frozen
class _Known:
    """What those who answered know together: the cluster that is meant, and its members.

    Parameters
    ----------
    own: what was heard from nodes of that cluster.
    names: its members by address.
    """

    cluster_id: str
    own: Sequence[_View]
    names: dict[str, str]
    membership: MembersReport
    saved: SavedReport

    def is_voter(self, view: _View, name: str) -> bool:
        voters = self.membership.voters
        return view.cluster_id in ("", self.cluster_id) and (not voters or name in voters)

    def why_outside(self, name: str) -> str:
        """Of a node of this cluster: empty if the log has it among the members, else what became of it."""
        membership = self.membership
        if name == UNNAMED or not membership.version or name in (*membership.voters, *membership.learners):
            return ""
        if not is_removed(name, membership):
            return "was never added: run `replog join` again"
        return "removed; " + ("may be stopped and wiped" if membership.may_wipe_removed else "still needed, keep it up")

    def is_forgetful(self, view: _View) -> bool:
        """Whether a node of this cluster answers from another directory than the others have met."""
        status = view.status if view in self.own else None
        others = [other.status for other in self.own if other.status]
        return status is not None and (status.is_reformatted or not is_let_in(status.node, status.incarnation, others))

    def disowned_by(self, status: NodeStatus) -> tuple[str, ...]:
        """Return the nodes of this cluster that ``status`` knows by another incarnation."""
        known = status.met | status.incarnations
        answered = {view.node: view.status.incarnation for view in self.own if view.status}
        return tuple(name for name, found in sorted(answered.items()) if known.get(name, found) != found)

    def has_answered(self, name: str) -> bool:
        return any(view.node == name for view in self.own)


def _known(views: Sequence[_View], asked: int) -> _Known:
    """Whoever was asked says which cluster is meant; those that are only named by others may be strangers."""
    cluster_ids = [view.cluster_id for view in views]
    cluster_id = own_cluster(cluster_ids[:asked]) or own_cluster(cluster_ids)
    own = [view for view in views if view.node and view.cluster_id == cluster_id]
    names = {address: node for view in own for node, address in view.members.items()}
    statuses = [view.status for view in own if view.status]
    if not statuses:
        return _Known(cluster_id, own, names, MembersReport(voters=tuple(dict.fromkeys(names.values()))), SavedReport())
    return _Known(cluster_id, own, names, _membership(statuses), _saved(statuses))


def _membership(statuses: Sequence[NodeStatus]) -> MembersReport:
    """That of the newest version; of several that have it, the leader knows what the others have made durable."""
    newest = max(statuses, key=lambda status: (status.membership_version, status.role == "leader"))
    return MembersReport(
        version=newest.membership_version,
        voters=tuple(newest.voters),
        learners=tuple(newest.learners),
        next_node=newest.next_node,
        removed=tuple(newest.removed),
        may_wipe_removed=newest.may_wipe_removed,
    )


def _saved(statuses: Sequence[NodeStatus]) -> SavedReport:
    """Whoever was away when it was told knows less."""
    return SavedReport(
        backup_time_ms=max(status.backup_time_ms for status in statuses),
        archived_through=max(status.archived_through for status in statuses),
        restored_from=next((status.restored_from for status in statuses if status.restored_from), None),
    )


def _absent(view: _View, known: _Known) -> Iterator[MemberReport]:
    """The member at whose address another node answers, if it did not answer elsewhere."""
    name = known.names.get(view.address, "")
    if not view.node or not name or known.has_answered(name):
        return
    who = view.node if view in known.own else f"{view.node} of another cluster"
    yield MemberReport(
        node=name,
        address=view.address,
        up=False,
        is_voter=name in known.membership.voters,
        problem=f"{who} answers at its address",
    )


def _covered(rows: dict[tuple[str, str], MemberReport], known: _Known) -> Iterator[MemberReport]:
    """Members that are away, and whose address another one has by now, which is to take their place."""
    seen = {row.node for row in rows.values()}
    for name in (*known.membership.voters, *known.membership.learners):
        address = next((view.members[name] for view in known.own if name in view.members), "")
        if name not in seen and address:
            yield MemberReport(
                node=name,
                address=address,
                up=False,
                is_voter=name in known.membership.voters,
                problem=f"{known.names.get(address, 'another node')} has its address",
            )


def _compared(row: MemberReport, earlier: ClusterReport | None) -> MemberReport:
    """With what an earlier look tells beside it."""
    before = [
        member.applied_through
        for member in (earlier.members if earlier else ())
        if (member.cluster_id, member.node) == (row.cluster_id, row.node)
        and earlier
        and lag_of(member, earlier.members)
    ]
    return attrs.evolve(row, is_stuck=row.up and row.applied_through in before and not row.is_fetching)


def _is_of_the_past(row: MemberReport, known: _Known) -> bool:
    """Whether nobody has to miss it: where members have changed, a silent address that none has was a removed one's."""
    return not row.belongs or (row.node == UNNAMED and known.membership.version > 1)


def _without_shadows(rows: dict[tuple[str, str], MemberReport], known: _Known) -> list[MemberReport]:
    """Without the addresses of which nothing is known but the name of a node that answered elsewhere, or that they lead
    to where a member is, whose address has another name."""
    taken = {place for address in known.names for place in _places(address)}
    return [
        row
        for (cluster, _), row in rows.items()
        if cluster or not (known.has_answered(row.node) or (row.node == UNNAMED and taken & _places(row.address)))
    ]


def _places(address: str) -> set[tuple[str, int]]:
    """Where an address leads, as far as its name was looked up when it was asked."""
    with suppress(OSError):
        host, port = told_address(address)
        return {(found.ip, port) for found in NAMES.known_of(host)}
    return set()


def is_let_in(name: str, incarnation: str, statuses: Iterable[NodeStatus]) -> bool:
    """Return whether any other node takes this directory for that node's, or none has met the node (P9).

    Nodes with an empty log have no say if another node has data. Reformatted nodes accept each other, and they may
    have met an empty directory under the name of the node that holds the data.
    """
    relevant = [status for status in statuses if status.node == name or name in status.met | status.incarnations]
    informed = [status for status in relevant if status.chosen_through] or relevant
    met = {(status.met | status.incarnations)[name] for status in informed if status.node != name}
    return not met or incarnation in met


def is_removed(name: str, membership: MembersReport) -> bool:
    """Whether a node of this name belonged once, and does not any more."""
    is_member = name in (*membership.voters, *membership.learners)
    return not is_member and _number(name) < _number(membership.next_node or name)


def _number(name: str) -> tuple[int, str]:
    """Where a node stands in a list; whatever a stranger calls itself stands behind."""
    try:
        return parse_node(name), ""
    except ValueError:
        return NODE_MAX + 1, name


def _report(view: _View, known: _Known) -> MemberReport:
    status, name = view.status, view.node or known.names.get(view.address, UNNAMED)
    if status is None or known.is_forgetful(view):
        return MemberReport(
            node=name,
            address=view.address,
            up=False,
            is_voter=known.is_voter(view, name),
            cluster_id=view.cluster_id,
            problem=view.problem if status is None else FORGETFUL,
            belongs=not known.why_outside(name),
            is_refusing=view.is_refusal,
            is_reformatted=status is not None,
        )
    outside = known.why_outside(status.node) if view in known.own else ""
    return MemberReport(
        node=status.node,
        address=view.members.get(status.node, view.address),
        up=True,
        role="-" if outside else status.role,
        ballot=status.ballot,
        leader=status.leader,
        chosen_through=status.chosen_through,
        applied_through=status.applied_through,
        compacted_through=status.compacted_through,
        digest=status.digest,
        is_voter=known.is_voter(view, status.node),
        is_voting=status.is_voting,
        is_doubted=status.is_doubted,
        is_storage_full=status.is_storage_full,
        is_quota_full=status.is_quota_full,
        is_address_space_full=status.is_address_space_full,
        is_disk_stalled=status.is_disk_stalled,
        is_left_behind=status.is_left_behind or status.membership_version < known.membership.version,
        is_contradicted=status.is_contradicted,
        problem=outside or _problem(status),
        links=status.links,
        is_clock_right=status.is_clock_right,
        clock_offset_ms=status.clock_offset_ms,
        log_time_ahead_ms=status.log_time_ahead_ms,
        cluster_id=view.cluster_id,
        disk_bytes=status.log_bytes + status.state_bytes,
        sync_p99_ms=status.sync_p99_ms,
        version=status.version,
        uptime_s=status.uptime_s,
        commands_applied=status.counters.get("commands_applied"),
        lacks=tuple(status.lacks),
        belongs=not outside,
        state_bytes=status.state_bytes,
        is_fetching=status.is_fetching or status.fetched_bytes > 0,
        fetched_bytes=status.fetched_bytes,
        admin_address=status.admin_address,
        awaited_peers=tuple(status.awaited_peers),
        is_namesake=view.cluster_id == _NAMESAKE,
        disowned=known.disowned_by(status),
    )


def _problem(status: NodeStatus) -> str:
    if status.problem or status.is_address_space_full:
        return status.problem or "no address space"
    return ("log at its quota" if status.is_quota_full else "disk full") if status.is_storage_full else ""
