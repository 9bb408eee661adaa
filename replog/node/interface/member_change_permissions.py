"""Limit the membership changes of a node whose certificate names a label to the members with that label."""

from collections.abc import Mapping

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.member_labels import has_label
from replog.paxos.membership import Member, Membership, merge_member_info
from replog.wire.client_messages import ChangeMembersRequest


def label_refusal(
    label: str, request: ChangeMembersRequest, current: Membership, addresses: Mapping[NodeId, str]
) -> str:
    """Return why the holder of ``label`` may not make this change, or "" if it may.

    The holder may add, promote, move and remove members that have its label, and may hold at most one vote.

    Args:
        addresses: The members' addresses, including those that only the configuration has.
    """
    if request.is_dry_run or request.if_version not in (0, current.version):
        return ""  # nothing changes: the leader refuses another version
    after = {*request.voters, *request.learners}
    described = {member.node: member for member in merge_member_info(current.described, request.described, after)}
    votes = 0
    for node in sorted({*current.members, *after}):
        was = current.described_as(node)
        will_be = described.get(node, Member(node))
        if node in current.members:
            is_own = has_label(label, was.incarnation, [addresses.get(node, "")])
        else:
            is_own = has_label(label, will_be.incarnation)
        roles_before = node in current.voters, node in current.learners
        roles_after = node in request.voters, node in request.learners
        is_relabelled = will_be.incarnation not in (b"", was.incarnation) and not has_label(label, will_be.incarnation)
        if is_relabelled or (not is_own and (roles_before != roles_after or was != will_be)):
            return f"node/{label} may change only the members with the label {label}, and {node_name(node)} is not one"
        votes += is_own and node in request.voters
    return f"node/{label} may have one vote, not {votes}" if votes > 1 else ""
