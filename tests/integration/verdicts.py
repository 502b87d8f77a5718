"""Decides what a test's result means, with the lists `inapplicable.ini` and `control.txt`."""

import configparser
import enum
import re
from pathlib import Path
from typing import NamedTuple

from launcher import STARTED_CONTROLLERS

INAPPLICABLE = Path(__file__).with_name("inapplicable.ini")
CONTROL = Path(__file__).with_name("control.txt")
CONTROL_HEADER = "# Written by `run --control`: how each test that starts a controller ends when pintle's controllers stay off.\n"
# The lines of upstream's tests that only a controller gets a test past. A control run may time out there, and nowhere else.
CONTROLLER_WAITS = {
    "certificates/duration_test.go:244",  # A certificate is issued.
    "garbagecollector/cluster_scoped_owner_test.go:120",  # A ConfigMap without an owner is deleted.
    "garbagecollector/garbage_collector_test.go:728",  # The pods of deleted ReplicationControllers are deleted.
    "quota/quota_test.go:249",  # A ReplicationController has its replicas.
    "serviceaccount/service_account_test.go:288",  # Requests with a Secret's token succeed. The test hangs if they fail.
    "volume/persistent_volumes_test.go:1427",  # A given PersistentVolume changes its phase.
    "volume/persistent_volumes_test.go:1462",  # Any PersistentVolume does.
}


class Verdict(enum.Enum):
    CONTROLLER = "passed, and needs a controller"
    API = "passed, with the API server alone"
    NOT_COUNTED = "passed, but also without its controller"
    INAPPLICABLE = "cannot apply"
    NO_CONTROL = "passed, but LACKS A CONTROL RUN"
    SKIPPED = "SKIPPED ITSELF OR A SUBTEST"
    FAILED = "FAILED"


class Result(NamedTuple):
    """One run of a top-level test, which is named PACKAGE/TEST."""

    test: str
    # None after a timeout.
    status: int | None
    output: str
    # The server catches a controller's panic and retries, which a test may not notice.
    has_panicked: bool

    def reports(self, outcome: str) -> bool:
        return f"--- {outcome}: {self.test.split('/')[1]} (" in self.output

    @property
    def passed(self) -> bool:
        # Go reports a pass, with this warning, when every subtest was left out.
        return self.status == 0 and self.reports("PASS") and "no tests to run" not in self.output

    @property
    def starts_controller(self) -> bool:
        return STARTED_CONTROLLERS in self.output

    @property
    def skipped(self) -> list[str]:
        """The tests and subtests that called `t.Skip`. Go does not report those that `inapplicable.ini` leaves out."""
        return re.findall(r"--- SKIP: (\S+) \(", self.output)

    @property
    def waiting_at(self) -> set[str]:
        """After a timeout, the innermost line of test code in the stack of the test and of each subtest."""
        stacks = [stack for stack in re.split(r"(?m)^goroutine ", self.output)[1:] if "\ntesting.tRunner(" in stack]
        lines = [re.search(r"(?m)^\t(\w+_test\.go:\d+)", stack) for stack in stacks]
        return {f"{self.test.split('/')[0]}/{line[1]}" for line in lines if line}

    @property
    def detail(self) -> str:
        """What to print after the verdict."""
        if self.has_panicked:
            return " (the server panicked)"
        if self.status is None:
            return f" (timeout at {', '.join(sorted(self.waiting_at)) or 'an unknown line'})"
        return f" (skipped: {', '.join(self.skipped)})" if self.skipped else ""


def judge(result: Result, control: dict[str, str]) -> Verdict:
    if result.skipped and result.status == 0 and not result.has_panicked:
        return Verdict.SKIPPED
    if not result.passed or result.has_panicked:
        return Verdict.FAILED
    if not result.starts_controller:
        return Verdict.API
    if result.test not in control:
        return Verdict.NO_CONTROL
    return Verdict.NOT_COUNTED if control[result.test] == "passes" else Verdict.CONTROLLER


def control_outcome(result: Result) -> str | None:
    """Returns the word for `control.txt`, or None if the run does not show whether the test needs a controller."""
    if result.has_panicked or result.skipped:
        return None
    if result.passed:
        return "passes"
    if result.status is None:
        return "waits" if result.waiting_at & CONTROLLER_WAITS else None
    return "fails" if result.reports("FAIL") and result.starts_controller else None


def read_control() -> dict[str, str]:
    return dict(line.split() for line in CONTROL.read_text().splitlines() if not line.startswith("#"))


def write_control(control: dict[str, str]) -> None:
    CONTROL.write_text(CONTROL_HEADER + "".join(f"{test} {outcome}\n" for test, outcome in sorted(control.items())))


def read_inapplicable(tests: list[str]) -> list[str]:
    """Returns the entries, which are PACKAGE/TEST or PACKAGE/TEST/PATTERN."""
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(INAPPLICABLE.read_text())
    entries = [entry for reason in parser.sections() for entry in parser[reason]["tests"].split()]
    for entry in entries:
        if "/".join(entry.split("/")[:2]) not in tests:
            raise SystemExit(f"{INAPPLICABLE.name}: upstream has no test {entry}")
    return entries


def skip_pattern(test: str, entries: list[str]) -> str:
    """Returns the value of Go's `-test.skip` that leaves out the listed subtests."""
    return "|".join(re.sub(r"^\w+/", "", entry) for entry in entries if entry.startswith(test + "/"))
