"""Decides when scenarios have settled, and records their state or compares it with a recording."""

import configparser
import json
import lzma
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import snapshot
from clock import Clock
from snapshot import Snapshot
from stage import Stage

# The snapshots of each scenario.
Recording = dict[str, list[Snapshot]]

# All of these are measured by `Clock`.
# Longer than upstream's batching delays and first backoffs, and than the resync periods in planes.py.
QUIET_SECONDS = 4
# How long a state must equal the recording before the next step. It also puts the timestamps of two steps into different seconds.
HOLD_SECONDS = 1
# A scenario that still changes after this time never settles.
SETTLE_SECONDS = 90


def read_recording(file: Path) -> Recording:
    return json.loads(lzma.decompress(file.read_bytes()))


def write_recording(file: Path, recording: Recording) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_suffix(".partial")
    partial.write_bytes(lzma.compress(json.dumps(recording, sort_keys=True).encode()))
    partial.replace(file)


@dataclass
class Permission:
    """An entry of permitted.ini."""

    reason: str
    scenario: str
    difference: str
    uses: int = 0


def read_permissions(file: Path) -> list[Permission]:
    entries = configparser.ConfigParser(interpolation=None)
    entries.read_string(file.read_text())
    return [Permission(reason, entries[reason].get("scenario", ""), entries[reason]["difference"]) for reason in entries.sections()]


class Activity:
    """Measures how long a scenario's objects have not changed."""

    def __init__(self, stage: Stage, clock: Clock) -> None:
        self.scope = stage.scope
        self.clock = clock
        self.changes = -1
        self.changed_at = clock.now

    def quiet_seconds(self) -> float:
        if self.changes != self.scope.changes:
            self.changes = self.scope.changes
            self.changed_at = self.clock.now
        return self.clock.now - self.changed_at


def record(stages: Sequence[Stage], clock: Clock) -> None:
    """Waits until all stages are quiet at once: while one is not, the work of another may be queued behind it."""
    clock.sleep(max((stage.upstream_delay for stage in stages), default=0))
    activities = {stage: Activity(stage, clock) for stage in stages}
    deadline = clock.now + SETTLE_SECONDS
    busy = list(stages)
    while busy and clock.now < deadline:
        clock.sleep()
        busy = [stage for stage in stages if activities[stage].quiet_seconds() < QUIET_SECONDS]

    for stage in stages:
        if stage in busy:
            stage.fail(["it never settles"])
        elif violations := stage.violations():
            stage.fail(violations)
        else:
            stage.finish_step()


@dataclass
class Replay:
    recording: Recording
    permissions: list[Permission]
    # How long a state that differs may stay unchanged before it counts as final.
    timeout: float

    def __call__(self, stages: Sequence[Stage], clock: Clock) -> None:
        """Waits until each stage equals the recording and stays so."""
        # A state that upstream kept for this long must survive pintle's timers too.
        clock.sleep(max((stage.upstream_delay for stage in stages), default=0))
        waiting = {stage: Activity(stage, clock) for stage in stages}
        deadline = clock.now + self.timeout + SETTLE_SECONDS
        while waiting:
            clock.sleep()
            for stage, activity in list(waiting.items()):
                quiet = activity.quiet_seconds()
                if quiet >= self.hold_seconds(stage):
                    if self.conclude(stage, is_final=quiet >= self.timeout):
                        del waiting[stage]
                elif clock.now > deadline:
                    stage.fail(["it never settles", *self.differences(stage)])
                    del waiting[stage]

    def hold_seconds(self, stage: Stage) -> float:
        """A late write shows in the next step. The last step has none, so it is held for as long as in the recording."""
        is_last_step = len(stage.snapshots) == len(self.recording[stage.ns]) - 1
        return QUIET_SECONDS if is_last_step else HOLD_SECONDS

    def conclude(self, stage: Stage, is_final: bool) -> bool:
        """Returns whether the step has passed or failed."""
        found = {line: self.permission(stage, line) for line in self.differences(stage)}
        forbidden = [line for line, permission in found.items() if not permission]
        if forbidden:
            if is_final:
                stage.fail(forbidden)
            return is_final

        for permission in filter(None, found.values()):
            permission.uses += 1
        stage.finish_step()
        return True

    def differences(self, stage: Stage) -> list[str]:
        recorded = self.recording[stage.ns]
        step = len(stage.snapshots)
        if step >= len(recorded):
            return ["the recording lacks this step"]
        return [*snapshot.differences(recorded[step], stage.snapshot()), *stage.violations()]

    def permission(self, stage: Stage, line: str) -> Permission | None:
        return next((one for one in self.permissions if re.search(one.scenario, stage.ns) and re.search(one.difference, line)), None)
