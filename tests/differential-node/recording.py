"""Stores the facts of each scenario and side, and compares them."""

import configparser
import functools
import hashlib
import json
import lzma
import re
from dataclasses import dataclass
from pathlib import Path

import gate
import snapshot
from node_api import Failure, Object
from stage import Scenario

SAMPLE = Path(__file__).with_name("sample.json.xz")


@dataclass
class Store:
    directory: Path

    def file(self, side: str, name: str) -> Path:
        (self.directory / side).mkdir(parents=True, exist_ok=True)
        return self.directory / side / f"{name}.json"

    def save(self, side: str, scenario: Scenario, facts: Object, failure: str) -> None:
        record = {"source": fingerprint(scenario), "failure": failure, "facts": facts}
        # A run of the other side may be reading.
        draft = self.file(side, f"{scenario.name}.draft")
        draft.write_text(json.dumps(record, indent=0, sort_keys=True))
        draft.replace(self.file(side, scenario.name))

    def load(self, side: str, scenario: Scenario) -> Object | None:
        """None if there is no recording of the scenario as it is now."""
        file = self.file(side, scenario.name)
        record = json.loads(file.read_text()) if file.exists() else {}
        return record if record.get("source") == fingerprint(scenario) else None

    def unpack_sample(self) -> None:
        for name, record in json.loads(lzma.decompress(SAMPLE.read_bytes())).items():
            record["facts"] = snapshot.without(gate.HOST_FACTS, record["facts"])
            self.file("kubelet", name).write_text(json.dumps(record))

    def pack_sample(self, scenarios: list[Scenario]) -> None:
        SAMPLE.write_bytes(lzma.compress(json.dumps({each.name: self.reference(each) for each in scenarios}, sort_keys=True).encode()))

    def reference(self, scenario: Scenario) -> Object:
        record = self.load("kubelet", scenario)
        if not record:
            raise Failure("the kubelet has no current recording")
        if record["failure"]:
            raise Failure(f"it fails on the kubelet: {record['failure']}")
        return record

    def differences(self, scenario: Scenario) -> list[str]:
        expected = self.reference(scenario)["facts"]
        record = self.load("agent", scenario)
        if not record:
            raise Failure("the agent has no current recording")
        if record["failure"]:
            reached = {key: value for key, value in expected.items() if key in record["facts"]}
            return [f"failed: {record['failure']}", *differing(reached, record["facts"])]
        return differing(expected, record["facts"])


def fingerprint(scenario: Scenario) -> str:
    """Covers the function, but neither its decorator nor its helpers."""
    return hashlib.sha256(scenario.source.partition("def ")[2].encode()).hexdigest()[:16]


def differing(kubelet: Object, agent: Object) -> list[str]:
    def show(facts: Object, key: str) -> str:
        return json.dumps(facts[key], sort_keys=True) if key in facts else "none"

    return [f"{key}: kubelet {show(kubelet, key)}, agent {show(agent, key)}" for key in sorted(kubelet | agent) if show(kubelet, key) != show(agent, key)]


@functools.cache
def permitted() -> dict[str, configparser.SectionProxy]:
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(Path(__file__).with_name("permitted.ini").read_text())
    return {reason: parser[reason] for reason in parser.sections()}


def permission(scenario: str, line: str) -> str | None:
    """The reason for which a difference is permitted."""
    for reason, rule in permitted().items():
        if re.search(rule.get("scenario", ""), scenario) and any(re.search(pattern, line) for pattern in rule["difference"].strip().splitlines()):
            return reason
    return None
