"""Process faults: crashes, pauses, slow work, wall clock jumps and leadership transfers."""

import math
from collections.abc import Callable

from replog.node.interface.events import HandOver
from replog.paxos.ballot import NodeId, node_name

from .targets import FaultTargets

_TEN_YEARS_MS = 10 * 365 * 86_400_000


class ProcessFaults:
    """The process faults. Each function in ``kinds`` returns whether it injected its fault."""

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._scheduler = targets.scheduler
        self._hosts = targets.hosts
        self._random = targets.random
        self._ends = targets.scheduler.stream("how processes end")
        self._set_right_s: dict[NodeId, float] = {}
        """When each node's skewed clock was last corrected."""
        self.kinds: dict[str, Callable[[], bool]] = {
            "crash": self._crash,
            "crash_all": self._crash_all,
            "pause": self._pause,
            "clock_jump": self._clock_jump,
            "hand_over": self._hand_over,
        }

    def _crash(self) -> bool:
        """Kill a node or, less often, stop it cleanly. A power loss may interrupt the clean stop."""
        host = self._targets.some_host()
        self._targets.after(self._targets.random_duration_s(), self._targets.restart, host)
        if self._ends.random() < 0.3:
            steps = self._ends.randrange(2) if self._ends.random() < 0.5 else math.inf
            self._targets.count["clean_stop"] += host.stop(steps)
            return False
        return host.crash("killed")

    def _crash_all(self) -> bool:
        for host in self._hosts.values():
            host.crash("power is lost everywhere")
            self._targets.after(self._targets.random_duration_s(), self._targets.restart, host)
        return True

    def _pause(self) -> bool:
        host = self._targets.some_host()
        host.pause()
        self._scheduler.trace_line(f"-- {node_name(host.node)} is frozen")
        self._targets.after(self._targets.random_duration_s(), host.resume)
        return host.is_up

    def slow_work(self) -> bool:
        """Let commands pause every node that runs them, for a while."""
        work_s = self._random.choice((0.2, 0.5, 1.5))
        duration_s = self._targets.random_duration_s()
        self._scheduler.trace_line(f"-- commands take {work_s} s")
        for host in self._hosts.values():
            host.options.work_s = work_s
            self._targets.after(work_s + duration_s, setattr, host.options, "work_s", 0.0)
        return True

    def _clock_jump(self) -> bool:
        """Skew a wall clock by up to ten years. Large skews affect only a minority of voters, or a sole voter."""
        host = self._targets.some_host()
        skew_ms = self._random.choice((-_TEN_YEARS_MS, -3_600_000, -500, 0, 500, 60_000, _TEN_YEARS_MS))
        others = [node for node in self._targets.membership.voters if node != host.node]
        right = [
            node
            for node in others
            if abs(self._hosts[node].wall_skew_ms) <= 500
            and self._scheduler.now_s - self._set_right_s.get(node, -1.0) > 1.0  # peers remember old readings briefly
        ]
        if others and abs(skew_ms) > 500 and not self._targets.membership.is_quorum(right):
            return False
        if abs(skew_ms) <= 500 < abs(host.wall_skew_ms):
            self._set_right_s[host.node] = self._scheduler.now_s
        host.wall_skew_ms = skew_ms
        return True

    def _hand_over(self) -> bool:
        leading = self._targets.leading()
        for host in leading:
            host.put(HandOver())
        return bool(leading)
