"""The suites that a release has to pass, and how to read their counts from their output. Pure."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple


class Counts(NamedTuple):
    # None if the output does not tell.
    passed: int | None
    failed: int | None
    skipped: int | None


UNKNOWN = Counts(None, None, None)


@dataclass(frozen=True)
class Suite:
    name: str
    # What it counts, in Markdown.
    subject: str
    # A rough figure for two cores, once everything is built.
    minutes: int
    # For a shell. NEW_PINTLE is the package's binary, PACKAGE_FILE the package, and OLD_PINTLE the last release's binary.
    command: str
    count: Callable[[str], Counts]


def last(pattern: str, text: str) -> list[int]:
    """The numbers in the last match, or none."""
    matches = list(re.finditer(pattern, text, re.MULTILINE))
    return [int(group) for group in matches[-1].groups()] if matches else []


def lines(pattern: str, text: str) -> int:
    return len(re.findall(pattern, text, re.MULTILINE))


def rust_tests(text: str) -> Counts:
    # The tests of the test runner print such lines too if they fail, but before the real ones.
    totals = last(r"^test: (\d+) tests of \d+ suites in \d+ s, (\d+) failed$", text)
    skips = last(r"^(\d+) skipped(?:, wholly or in part:)?$", text)
    if not totals or not skips:
        return UNKNOWN

    tests, failed_suites = totals
    failures = [int(count) for count in re.findall(r"(?m)^test result: FAILED\. \d+ passed; (\d+) failed", text)]
    if len(failures) != failed_suites:
        # A suite has timed out or crashed, so some of its tests have no result.
        return Counts(None, None, skips[0])
    return Counts(tests - sum(failures) - skips[0], sum(failures), skips[0])


def upstream_tests(text: str) -> Counts:
    counts = last(r"(\d+) passed, (\d+) failed, (\d+) not run$", text)
    return Counts(*counts) if counts else UNKNOWN


def integration_tests(text: str) -> Counts:
    totals = last(r"^ *(\d+) of (\d+) tests exercise pintle and pass$", text)
    if not totals:
        return UNKNOWN
    passed, total = totals
    failed = sum(map(int, re.findall(r"(?m)^ *(\d+) (?:FAILED|SKIPPED ITSELF OR A SUBTEST|passed, but LACKS A CONTROL RUN)$", text)))
    return Counts(passed, failed, total - passed - failed)


def requests(text: str) -> Counts:
    totals = last(r"(\d+) cases, \d+ permitted differences, \d+ others", text)
    if not totals:
        return UNKNOWN
    # A case has a line for each of its differences.
    failed = len(set(re.findall(r"(?m)^([^\t\n]+)\t[\w -]+: ", text)))
    return Counts(totals[0] - failed, failed, 0)


def controller_scenarios(text: str) -> Counts:
    # The first such line is that of upstream's recording.
    pattern = r"(\d+) scenarios, \d+ settled states, (\d+) failed$"
    if lines(pattern, text) != 2:
        return UNKNOWN
    total, failed = last(pattern, text)
    return Counts(total - failed, failed, 0)


def node_scenarios(text: str) -> Counts:
    totals = last(r"^(\d+) scenarios: (\d+) differ, in \d+ distinct lines; (\d+) errors$", text)
    if not totals:
        return UNKNOWN
    total, differing, errors = totals
    return Counts(total - differing - errors, differing + errors, 0)


def addons(text: str) -> Counts:
    return Counts(lines(r"^run: passed: ", text), lines(r"^run: FAILED: ", text), 0)


def steps(text: str) -> Counts:
    return Counts(lines(r"^ok ", text), lines(r"^FAILED ", text), 0)


def chart_steps(text: str) -> Counts:
    return Counts(lines(r"^passed: ", text), lines(r"^failed: ", text), 0)


def upgraded_servers(text: str) -> Counts:
    if not lines(r"^upgrade: \d+ writes; longest gap", text):
        return UNKNOWN
    lost = lines(r"^upgrade: \S+ lost ", text)
    return Counts(None, lost, 0) if lost else Counts(lines(r"^upgrade: \S+ is back after", text), 0, 0)


def faults(text: str) -> Counts:
    counts = last(r"Passed: nothing was lost or doubled in [\d,]+ acknowledged writes and (\d+) faults", text)
    return Counts(counts[0], 0, 0) if counts else UNKNOWN


def make(target: str) -> str:
    """Runs a target without building the release profile."""
    return f'make --old-file=build PINTLE="$NEW_PINTLE" {target}'


EXPECT_SKIPS = "scripts/skips expect .ci/expected-skips test"
# `make differential` compiles the harness with the release profile.
DIFFERENTIAL = """make setup-build setup-tools link &&
PINTLE_BINARY=$NEW_PINTLE PINTLE_DIFF_OPS=1000000 PINTLE_TEST_SECONDS=10800 RUST_TEST_THREADS=1 \\
TEST_ONLY='^tests/differential$' TEST_NAME=pintle_answers make test"""

SUITES = [
    Suite(
        "test-all", "tests of `make test-all`. Those that start pintle use the package; the others are compiled from the sources", 90,
        f"PINTLE_BINARY=$NEW_PINTLE PINTLE_PREVIOUS=$OLD_PINTLE make test-all && {EXPECT_SKIPS}", rust_tests,
    ),
    Suite(
        "upgrade", "servers that apt upgrades from the last release while clients write", 3,
        'make setup-upgrade && scripts/upgrade "$OLD_PINTLE" "$PACKAGE_FILE"', upgraded_servers,
    ),
    Suite("machines", "steps on virtual machines with Debian 13", 60, 'make setup-machines setup-outside && tests/machines/run "$PACKAGE_FILE"', steps),
    Suite(
        "conformance", "Kubernetes' [conformance tests](conformance.md), after an upgrade from the last release", 30,
        make('conformance PREVIOUS="$OLD_PINTLE"'), upstream_tests,
    ),
    Suite("e2e", "Kubernetes' [other e2e tests](e2e.md); those that are known to fail are skipped", 60, make("e2e"), upstream_tests),
    Suite(
        "integration", "upstream's [integration tests](../internals/integration.md); those that cannot apply or prove nothing count as skipped", 30,
        make("integration"), integration_tests,
    ),
    Suite("differential", "versions of etcd, each compared in a million operations", 60, f"{DIFFERENTIAL} && {EXPECT_SKIPS}", rust_tests),
    Suite("differential-api", "requests [compared with kube-apiserver](../internals/differential-api.md)", 15, make("differential-api"), requests),
    Suite(
        "differential-controllers", "scenarios [compared with kube-controller-manager](../internals/differential-controllers.md)", 30,
        make("differential-controllers"), controller_scenarios,
    ),
    Suite("differential-authz", "[requests of restricted users](../internals/differential-authz.md)", 10, make("differential-authz"), requests),
    Suite(
        "differential-node", "scenarios [compared with a kubelet](../internals/differential-node.md)", 45,
        make("differential-node"), node_scenarios,
    ),
    Suite("addons", "[add-ons](../guides/add-ons.md)", 15, make("addons"), addons),
    Suite("drill", "faults of a [failover drill](../operate/drill.md)", 15, "PINTLE=$NEW_PINTLE UPSTREAM=0 ROUNDS=10 tests/drill/run", faults),
    Suite("chart", "steps with the store's Helm chart", 10, make("chart"), chart_steps),
]
