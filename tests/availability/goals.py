"""Judges results against the goals. Pure.

One measured miss fails a goal. A goal passes only if every fault was measured on every path, in runs that finished, and if the faults
hit every machine.
"""

import math
import statistics
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

Object = dict[str, Any]
PATHS = ["cluster-ip", "node-port", "load-balancer", "ingress", "dns"]
SINGLE_PODS = ["single-replica", "stateful-set"]
# There are as many links.
MACHINE_COUNT = 3
SYSTEM_NAMES = ["pintle", "upstream"]
# The size of a full measurement.
FULL_ROUNDS = 10
FULL_PARTITIONS = 50
PASS, FAIL, NOT_MEASURED = "pass", "FAIL", "not measured"


@dataclass
class Result:
    """One run of one row on one system."""

    system: str
    row: str
    seed: int
    version: str = ""
    # Those that the user gave to the drill.
    flags: str = ""
    cpus: int = 0
    load: float = 0
    seconds: int = 0
    # As in the drill's verdict.json.
    faults: list[Object] = field(default_factory=list)
    partitions: list[Object] = field(default_factory=list)
    # For each broken link; empty if there was none.
    alerts: list[str] = field(default_factory=list)
    resets: int = 0
    stopped_bystanders: int = 0
    # Why the run did not finish: because of the cluster, or for a reason that is not known to be.
    violations: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)


class Runs:
    """All results of one row on one system."""

    def __init__(self, results: list[Result], system: str, row: str) -> None:
        self.results = [result for result in results if (result.system, result.row) == (system, row)]
        # An upstream cluster that broke, such as one that never recovered, would flatter pintle.
        usable = [result for result in self.results if system == "pintle" or not result.violations]
        self.faults = [fault for result in usable for fault in result.faults]
        self.partitions = [partition for result in self.results for partition in result.partitions]

    def impacts(self, *paths: str) -> list[Object]:
        return [fault["paths"][path] for fault in self.faults for path in paths if "sent" in fault["paths"].get(path, {})]

    def covers(self, *paths: str) -> bool:
        return 0 < len(self.impacts(*paths)) == len(self.faults) * len(paths)

    def failed_between(self) -> int:
        """Requests that failed between two faults. They may be late effects of the first."""
        return sum(fault["failed_before"] for fault in self.faults)

    def rounds(self) -> int:
        """How often the fault has hit every machine."""
        return 0 if self.spares_a_machine() else min(Counter(fault["server"] for fault in self.faults).values(), default=0)

    def spares_a_machine(self) -> bool:
        """The spared one may be the leader, or hold the addresses."""
        targets = {fault["server"] for fault in self.faults}
        if "all" in targets:
            # For a stress, the drill's "all" means those of --machines.
            return all("--machines" in result.flags and result.row != "stop-servers" for result in self.results if result.faults)
        return 0 < len(targets) < MACHINE_COUNT


@dataclass
class Finding:
    is_missed: bool
    is_complete: bool
    evidence: str


NOTHING = Finding(False, False, "")
# Gets the runs of pintle and of upstream.
Check = Callable[[Runs, Runs], Finding]


def last_failure(impact: Object) -> float:
    return (impact["last_failure_us"] or 0) / 1e6


def serves_again(impact: Object) -> float:
    """Infinite if only the end of the fault helped."""
    return math.inf if impact["until_healed"] or impact["serves_again_us"] is None else impact["serves_again_us"] / 1e6


def seconds(value: float) -> str:
    return "not before healing" if value == math.inf else f"{value:.2f} s"


def failures_end_in_time(pintle: Runs, _: Runs) -> Finding:
    if not (impacts := pintle.impacts(*PATHS)):
        return NOTHING
    worst = max(map(last_failure, impacts))
    in_healing = sum(impact["failed_in_healing"] for impact in impacts)
    needed_healing = any(impact["until_healed"] for impact in impacts)
    between = pintle.failed_between()
    evidence = f"at worst {seconds(worst)}; {in_healing} failed during healing, {between} between faults"
    return Finding(worst > 2 or in_healing > 0 or needed_healing, pintle.covers(*PATHS) and not between, evidence)


def fewer_failures(pintle: Runs, upstream: Runs) -> Finding:
    if not all(runs.impacts(path) for runs in (pintle, upstream) for path in PATHS):
        return NOTHING
    ours, theirs = (sum(statistics.mean(impact["failed"] for impact in runs.impacts(path)) for path in PATHS) for runs in (pintle, upstream))
    is_complete = pintle.covers(*PATHS) and upstream.covers(*PATHS) and not upstream.spares_a_machine()
    return Finding(20 * ours > theirs, is_complete, f"{ours:.0f} per fault on all paths; upstream {theirs:.0f}")


def recoveries(runs: Runs, *paths: str) -> list[float]:
    """Leaves out pods that the fault did not hit."""
    return [serves_again(impact) for impact in runs.impacts(*paths) if impact["failed"] > impact["failed_in_healing"]]


def recovers_in_time(pintle: Runs, _: Runs) -> Finding:
    times = {path: recoveries(pintle, path) for path in SINGLE_PODS}
    worst = {path: max(each) for path, each in times.items() if each}
    evidence = "; ".join(f"{path} at worst {seconds(time)}" for path, time in worst.items())
    is_complete = all(len(each) == len(pintle.faults) for each in times.values())
    return Finding(any(time > 30 for time in worst.values()), is_complete, evidence)


def recovers_sooner(pintle: Runs, upstream: Runs) -> Finding:
    ours = [recoveries(pintle, path) for path in SINGLE_PODS]
    theirs = [time for time in recoveries(upstream, "single-replica") if time < math.inf]
    if not all(ours) or not theirs:
        return NOTHING
    slower = max(statistics.median(times) for times in ours)
    reference = statistics.median(theirs)
    return Finding(10 * slower > reference, pintle.covers(*SINGLE_PODS), f"median {seconds(slower)}; upstream {seconds(reference)}")


def no_failed_request(pintle: Runs, _: Runs) -> Finding:
    failed, sent = (sum(impact[key] for impact in pintle.impacts(*PATHS, *SINGLE_PODS)) for key in ("failed", "sent"))
    if between := pintle.failed_between():
        return Finding(failed > 0, False, f"{failed} of {sent}, and {between} between faults")
    return Finding(failed > 0, pintle.covers(*PATHS), f"{failed} of {sent}")


def alert_names_link(pintle: Runs, _: Runs) -> Finding:
    alerts = [alert for result in pintle.results for alert in result.alerts]
    return Finding(not all(alerts), len(alerts) >= len(pintle.faults), f"for {sum(map(bool, alerts))} of {len(alerts)} links")


def never(key: str) -> Check:
    def check(pintle: Runs, _: Runs) -> Finding:
        known = [fault[key] for fault in pintle.faults if fault[key] is not None]
        return Finding(any(known), len(known) == len(pintle.faults), f"in {sum(map(bool, known))} of {len(known)} faults")

    return check


def no_node_fenced(pintle: Runs, _: Runs) -> Finding:
    resets = sum(result.resets for result in pintle.results)
    stopped = sum(result.stopped_bystanders for result in pintle.results)
    return Finding(resets + stopped > 0, True, f"{resets} resets, {stopped} protected pods stopped")


def journals_without(key: str) -> Check:
    def check(pintle: Runs, _: Runs) -> Finding:
        found, moves, resets = (sum(partition[name] for partition in pintle.partitions) for name in (key, "moves", "resets"))
        # A cluster that moves no pod proves nothing.
        return Finding(found > 0, moves > 0, f"{found} {key}; {moves} pods moved, {resets} resets")

    return check


@dataclass
class Goal:
    row: str
    text: str
    check: Check
    # The time for which each fault must last.
    held_seconds: int = 0

    def judge(self, results: list[Result]) -> tuple[str, str]:
        """Returns the verdict and its evidence."""
        pintle = Runs(results, "pintle", self.row)
        finding = self.check(pintle, Runs(results, "upstream", self.row)) if pintle.results else NOTHING
        if finding.is_missed:
            return FAIL, finding.evidence
        if any(result.violations for result in pintle.results):
            return FAIL, f"{finding.evidence} (the drill found a violation)"
        if any(result.doubts for result in pintle.results):
            return NOT_MEASURED, f"{finding.evidence} (a run is incomplete)"
        if pintle.spares_a_machine():
            return NOT_MEASURED, f"{finding.evidence} (not on every machine)"
        if any(fault["held_us"] < self.held_seconds * 1e6 for fault in pintle.faults):
            return NOT_MEASURED, f"{finding.evidence} (a fault was shorter than {self.held_seconds} s)"
        if any("--request-" in result.flags for result in results if result.row == self.row):
            return NOT_MEASURED, f"{finding.evidence} (not with the default request rate and timeout)"
        return PASS if finding.is_complete and (pintle.faults or pintle.partitions) else NOT_MEASURED, finding.evidence


GOALS = [
    Goal("power-cut", "the last failed request within 2 s", failures_end_in_time),
    Goal("power-cut", "20 times fewer failures than upstream", fewer_failures),
    Goal("recovery", "serves again within 30 s", recovers_in_time),
    Goal("recovery", "10 times sooner than upstream's Deployment", recovers_sooner),
    Goal("recovery", "never two pods of one ordinal", never("two_at_once")),
    *(Goal(row, "no failed request", no_failed_request) for row in ("restart-agent", "upgrade", "reboot")),
    Goal("break-link", "the last failed request within 2 s", failures_end_in_time),
    Goal("break-link", "an alert names the link", alert_names_link),
    Goal("stop-servers", "no failed request", no_failed_request, held_seconds=300),
    Goal("stop-servers", "no restarted container", never("restarted_containers"), held_seconds=300),
    Goal("slow-disks", "no node fenced", no_node_fenced),
    Goal("slow-disks", "no pod moved", never("moved_pods")),
    Goal("busy-cpus", "no node fenced", no_node_fenced),
    Goal("busy-cpus", "no pod moved", never("moved_pods")),
    Goal("partitions", "never two pods of one ordinal", journals_without("overlaps")),
    Goal("partitions", "data follows its pod", journals_without("gaps")),
]
