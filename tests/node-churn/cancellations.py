"""Finds the starts that the agent cancelled without need.

A cancelled start leaks a shim just as a crash of containerd does: containerd kills the command that has launched the shim, or forgets a shim
that goes on to create its container.
"""

import re
import signal
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from faults import Fault

# The agent gives up on a start after 30 s at the earliest. A call may be under way for some of that before containerd logs it.
LONG_WAIT_SECONDS = 20
# A containerd that was paused logs its waiting calls only after the outage.
BACKLOG_SECONDS = 5
START = re.compile(r'time="(?P<time>[^"]+)" level=\w+ msg="(?P<call>(?:RunPodSandbox|StartContainer) for .*?)(?:"$| failed(?P<error>.*))')


@dataclass
class Cancellations:
    containerd_log: Path
    # The beginning and the end, in Unix time, of each fault that can cancel a call.
    outages: list[tuple[float, float]] = field(default_factory=list)

    def record(self, fault: Fault, began: float, ended: float) -> None:
        ends_daemon = any(how != signal.SIGSTOP for how in fault.signals.values())
        if ends_daemon or ended - began >= LONG_WAIT_SECONDS:
            self.outages.append((began, ended + BACKLOG_SECONDS))

    def needless(self) -> list[str]:
        """The cancelled calls that neither a fault nor a long wait explains."""
        first_seen: dict[str, float] = {}
        found = []
        for match in filter(None, map(START.match, self.containerd_log.read_text(errors="replace").splitlines())):
            logged = datetime.fromisoformat(match["time"]).timestamp()
            # The log does not tell a call from its retries, so they count as one.
            began = first_seen.setdefault(match["call"], logged)
            if "context canceled" in (match["error"] or "") and not self.is_explained(began, logged):
                found.append(f"{match['call']} at {match['time']}")
        return found

    def is_explained(self, began: float, ended: float) -> bool:
        return ended - began >= LONG_WAIT_SECONDS or any(began <= end and start <= ended for start, end in self.outages)
