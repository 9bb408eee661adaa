"""What a node does about the core's notices, beside logging them.

Never: be needed for safety.
"""

from __future__ import annotations

from replog.errors import MemberRemoved, StateDiverged
from replog.node.clients.registry import Clients
from replog.node.event_log import EventLog
from replog.paxos.effects import Notice, NoticeKind
from replog.wire.client_messages import MembersChanged

from .peer_handler import Following
from .silence import SilentLinks

_WARNINGS = frozenset(
    {
        NoticeKind.STEPPED_DOWN,
        NoticeKind.ABSTAINED,
        NoticeKind.DISK_STALLED,
        NoticeKind.APPLYING_STALLED,
        NoticeKind.STATE_DIVERGED,
        NoticeKind.STATE_CONTRADICTED,
        NoticeKind.CLOCK_ASTRAY,
        NoticeKind.LOG_TIME_AHEAD,
    }
)


def on_notice(notice: Notice, log: EventLog, clients: Clients, silent_links: SilentLinks, following: Following) -> None:
    """Log it; clients are told what concerns them; a silent peer is a person's business only if its link is dead.

    Raises ``StateDiverged`` and ``MemberRemoved``: this node must not go on, or need not.
    """
    if notice.kind is NoticeKind.PEER_SILENT:
        silent_links.on_silence(**notice.facts)
        return
    (log.warning if notice.kind in _WARNINGS else log.info)(notice.kind.value, **notice.facts)
    match notice.kind:
        case NoticeKind.STEPPED_DOWN:
            clients.ask_to_repeat()
            clients.reads.refuse_waiting()
        case NoticeKind.BECAME_LEADER | NoticeKind.LEADER_CHANGED | NoticeKind.LEADER_LOST:
            clients.on_leader_changed()
        case NoticeKind.MEMBERSHIP_CHANGED:
            following.on_changed()
            told = MembersChanged(following.reach.version, following.reach.told)
            for link in clients.links:
                clients.say(link, told)  # whoever has stayed here since before could find none of the newcomers
        case NoticeKind.REMOVED:
            raise MemberRemoved(
                f"this node is no member of its cluster since version {notice.facts['version']} of the members, which "
                "go on without it."
            )
        case NoticeKind.STATE_DIVERGED:
            raise StateDiverged(
                f"this replica's state differs from the others' at slot {notice.facts['slot']} (digest "
                f"{notice.facts['digest']}, theirs {notice.facts['other']}): the state machine is not "
                "deterministic; or its code, a library of it, Python or a setting of [sessions] differs between "
                "the nodes; or a command took more memory than every node has; or this node's stored state is "
                "damaged; or disks were set back, by snapshots that somebody put back."
            )
