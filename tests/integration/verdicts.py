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


class Verdict(enum.Enum):
    CONTROLLER = "passed, and needs a controller"
    API = "passed, with the API server alone"
    NOT_COUNTED = "passed, but also without its controller"
    INAPPLICABLE = "cannot apply"
    NO_CONTROL = "passed, but LACKS A CONTROL RUN"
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


def judge(result: Result, control: dict[str, str]) -> Verdict:
    if not result.passed or result.has_panicked:
        return Verdict.FAILED
    if not result.starts_controller:
        return Verdict.API
    if result.test not in control:
        return Verdict.NO_CONTROL
    return Verdict.NOT_COUNTED if control[result.test] == "passes" else Verdict.CONTROLLER


def control_outcome(result: Result) -> str | None:
    """Returns the word for `control.txt`, or None if the harness failed instead of the test."""
    if result.passed:
        return "passes"
    if result.status is None:
        return "waits"
    return "fails" if result.reports("FAIL") else None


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
