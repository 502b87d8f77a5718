"""Plays the scenarios that share a fault, or have none, on one node."""

import functools
import json
import threading
import time
import traceback
from datetime import datetime
from pathlib import Path

import gate
import recording
import snapshot
from common import log
from faults import Occurrence, await_recovery
from node_api import Failure, Object
from single_node import SingleNode
from stage import QUIET_SECONDS, Scenario, Stage

# How many scenarios without a fault have pods at one time.
CONCURRENT = 16
# Spreads the cost of starting pods, which would make probes time out.
STAGGER_SECONDS = 0.5


def play_all(scenarios: list[Scenario], node: SingleNode, store: recording.Store, match_timeout: float, is_sample: bool = False) -> None:
    # This also pulls the common image, which would otherwise show in the Events of whichever pod came first.
    await_recovery(node)
    occurrence = Occurrence([each.name for each in scenarios])

    def awaits(name: str, reference: Object | None, label: str, facts: Object, seconds: float) -> bool:
        if not reference or seconds > match_timeout:
            return False
        expected = {key: value for key, value in reference["facts"].items() if key.startswith(f"{label}/")}
        return any(not recording.permission(name, line) for line in recording.differing(expected, facts))

    stages = {}
    for each in scenarios:
        reference = store.load("kubelet", each) if node.side == "agent" else None
        stages[each.name] = Stage(each.name, node, occurrence, functools.partial(awaits, each.name, reference), is_sample)
    watches = watch(node, stages)

    fault = scenarios[0].fault
    slots = threading.Semaphore(len(scenarios) if fault else CONCURRENT)
    threads = [threading.Thread(target=play, args=(each, stages[each.name], slots, store), daemon=True) for each in scenarios]
    for thread in threads:
        thread.start()
        time.sleep(STAGGER_SECONDS)
    if fault:
        if is_sample:
            # A killed agent loses the Events that it has not sent yet.
            occurrence.begun.await_arrivals()
            await_recovery(node)
        occurrence.direct(fault, node)
    for thread in threads:
        thread.join()

    daemons = [daemon for daemon in (node.agent, node.containerd, node.proxy) if daemon]
    if not all(thread.is_alive() for thread in watches) or not all(daemon.is_running for daemon in daemons):
        raise Failure("a watch or a daemon has ended by itself")


def watch(node: SingleNode, stages: dict[str, Stage]) -> list[threading.Thread]:
    def on_pod(change: str, pod: Object) -> None:
        if stage := stages.get(pod["metadata"]["namespace"]):
            name = pod["metadata"]["name"]
            stage.traces.remember_containers()
            stage.history[name] = [*stage.history.get(name, []), pod | {"gone": change == "DELETED"}]

    def on_event(_: str, event: Object) -> None:
        if (stamp := event.get("lastTimestamp")) and node.side == "kubelet" and time.time() - datetime.fromisoformat(stamp).timestamp() > QUIET_SECONDS:
            for each in stages.values():
                each.backlog_seen = time.monotonic()
        if stage := stages.get(event["metadata"]["namespace"]):
            if stage.is_sample and gate.LOST_CONNECTION.search(event.get("message", "")):
                return
            stage.events[event["metadata"]["name"]] = event

    return [node.api.watch("/api/v1/pods", on_pod), node.api.watch("/api/v1/events", on_event)]


def play(scenario: Scenario, stage: Stage, slots: threading.Semaphore, store: recording.Store) -> None:
    failure = ""
    with slots:
        try:
            stage.set_up()
            scenario.play(stage)
            stage.expect(not scenario.fault or stage.occurrence.ended.opened.is_set(), "the scenario enters its fault")
            stage.observe("end")
        except Exception as error:
            failure = describe(error)
            log(f"{stage.node.side}: {scenario.name}: {failure}")
        details = {"events": list(stage.events.values()), "pods": dict(stage.history)}
        store.file(stage.node.side, f"{scenario.name}.details").write_text(json.dumps(details))
        if scenario.fault:
            stage.occurrence.withdraw(scenario.name)
        stage.delete_pods()
    try:
        if not failure and (left := stage.note_leftovers()) and stage.node.side == "kubelet":
            failure = f"expected: nothing is left, but: {', '.join(left)}"
    except Exception as error:
        # Without a saved result, the recording of an earlier run would be compared.
        failure = describe(error)
        log(f"{stage.node.side}: {scenario.name}: {failure}")
    store.save(stage.node.side, scenario, snapshot.without(stage.racy, stage.facts), failure)


def describe(error: Exception) -> str:
    """Names the line of the scenario at which it failed."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [frame for frame in frames if Path(frame.filename).parent.name == "scenarios"] or frames
    return f"{error if isinstance(error, Failure) else repr(error)}, at `{own[-1].line}`"
