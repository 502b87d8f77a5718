"""The events that `run` measures. Each runs on a new cluster, and leaves a `result.json`."""

import argparse
import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import time
import traceback
from dataclasses import asdict, dataclass
from pathlib import Path

import partitions
import storage
import testbed
from common import PINTLE
from goals import PATHS, Result
from kubectl import until
from registry import BUSYBOX
from system import Settings

CLUSTER = shlex.join([sys.executable, "-S", str(Path(__file__).resolve().with_name("cluster"))])
POWER = ["--power-off", f"{CLUSTER} power-off $NODE", "--power-on", f"{CLUSTER} power-on $NODE"]
# A lone fsync then takes about 150 ms, and concurrent ones queue.
SLOW_DISK_WRITES = 20
BUSY_PROCESSES_PER_CPU = 2
# The time for an interrupted drill to heal its fault and write its verdict.
VERDICT_SECONDS = 45


@dataclass
class Row:
    # The drill's name for it.
    fault: str
    flags: list[str]
    fencing: bool = False


def stress(verb: str, amount: int) -> Row:
    return Row(verb, ["--custom-fault-all", verb, "60s", f"{CLUSTER} {verb} $NODE {amount}", f"{CLUSTER} {verb} $NODE 0"], fencing=True)


DRILLS = {
    "power-cut": Row("power-cut", [*POWER, "--no-single-pods"]),
    "recovery": Row("power-cut", POWER, fencing=True),
    "restart-agent": Row("restart-agent", ["--restart-agent", f"{CLUSTER} restart $NODE agent", "--no-single-pods"]),
    "upgrade": Row("upgrade", ["--custom-fault", "upgrade", "10s", f"{CLUSTER} upgrade $NODE", "", "--no-single-pods"]),
    "reboot": Row("reboot-machine", ["--reboot", f"{CLUSTER} reboot $NODE", "--no-single-pods"]),
    "break-link": Row("break-link", [
        "--break-link", f"{CLUSTER} break-link $NODE $PEER_NODE && {CLUSTER} wait-for-alert $NODE $PEER_NODE >> alerts.txt",
        "--repair-link", f"{CLUSTER} heal && {CLUSTER} wait-for-no-alert $NODE $PEER_NODE", "--no-single-pods",
    ]),
    # The commands for servers get no $NODE.
    "stop-servers": Row("stop-all-servers", ["--kill", f"{CLUSTER} stop m$((MEMBER + 1)) server", "--start", f"{CLUSTER} start m$((MEMBER + 1)) server"]),
    "slow-disks": stress("slow-disk", SLOW_DISK_WRITES),
    "busy-cpus": stress("busy-cpu", BUSY_PROCESSES_PER_CPU * len(os.sched_getaffinity(0))),
}
ROWS = [*DRILLS, "partitions"]
# Upstream mostly avoids lost pods after about a minute, replaces a Deployment's pod after about six minutes, and never avoids a broken link.
UPSTREAM_MAX_HOLD = {"power-cut": "2m", "recovery": "7m", "break-link": "30s"}


def prepare(system: str, row: str) -> None:
    testbed.SYSTEMS[system].prepare()
    if system == "pintle" and row in ("recovery", "partitions"):
        storage.build("csi")
        storage.build("writer")


def measure(system: str, row: str, directory: Path, options: argparse.Namespace) -> None:
    result = Result(system, row, options.seed, flags=shlex.join(options.drill_flags), cpus=len(os.sched_getaffinity(0)))
    settings = Settings(system, fencing=system == "pintle" and (row == "partitions" or DRILLS[row].fencing))
    directory.mkdir(parents=True)
    start = time.monotonic()
    try:
        with testbed.start(directory / "cluster", settings) as cluster:
            result.version = json.loads(cluster.system.get(cluster.system.hosts[0], "/version"))["gitVersion"]
            if row == "partitions":
                partitions.Trial(cluster).run(options.seed, options.partitions, result.partitions)
            else:
                drill(cluster, directory, options, result)
    except BaseException as error:
        traceback.print_exc()
        result.doubts.append(f"{type(error).__name__}: {error}")
    result.seconds = round(time.monotonic() - start)
    result.load = round(os.getloadavg()[0], 1)
    (directory / "result.json").write_text(json.dumps(asdict(result), indent=1))


def drill(cluster: testbed.Testbed, directory: Path, options: argparse.Namespace, result: Result) -> None:
    row = DRILLS[result.row]
    servers = ",".join(map(cluster.system.endpoint, cluster.hosts.values()))
    command = [
        f"{os.path.abspath(PINTLE)}-jepsen", f"--kubeconfig={cluster.system.kubeconfig}", f"--servers={servers}",
        f"--image={BUSYBOX}", f"--rounds={options.rounds}", f"--seed={options.seed}", "--yes", "--out=drill", f"--faults={row.fault}",
        *row.flags, *options.drill_flags,
    ]
    if result.row == "power-cut" and "--hold" not in result.flags:
        # Includes the moment at which pintle marks the node as not ready, as upstream's faults do.
        command.append("--hold=20s")
    if "--paths" not in result.flags:
        command.append(f"--paths={','.join(PATHS)}")
    if result.system == "upstream" and result.row in UPSTREAM_MAX_HOLD and "--max-hold" not in result.flags:
        command.append(f"--max-hold={UPSTREAM_MAX_HOLD[result.row]}")
    if (result.system, result.row) == ("pintle", "recovery"):
        storage.install(cluster, volumes=1)
        command.append(f"--storage-class={storage.DRIVER}")
    bystanders = start_bystanders(cluster) if result.row in ("slow-disks", "busy-cpus") else set()
    if result.row == "slow-disks":
        check_disk_limit(cluster)

    code = run_drill(command, directory, result)
    result.resets = sum(host.watchdog_resets for host in cluster.hosts.values())
    if not (directory / "drill/verdict.json").exists():
        raise RuntimeError(f"the drill ended with code {code}, and without a verdict")
    verdict = json.loads((directory / "drill/verdict.json").read_text())[0]
    result.faults = [fault for fault in verdict["faults"] if fault["confirmed"]]
    # A path without one of its addresses still has figures.
    result.doubts.extend(note for note in verdict["notes"] if note.startswith("An address is left out"))
    if code:
        (result.violations if code == 1 else result.doubts).extend(verdict["reasons"] or [verdict["sentence"]])
    if (directory / "alerts.txt").exists():
        result.alerts = (directory / "alerts.txt").read_text().splitlines()
    if bystanders:
        result.stopped_bystanders = len(bystanders - running_containers(cluster))


def run_drill(command: list[str], directory: Path, result: Result) -> int:
    """Returns the exit code. After a signal, the drill can still report the faults that it has finished."""
    process = subprocess.Popen(command, cwd=directory)
    try:
        return process.wait()
    except SystemExit:
        result.doubts.append("the run was interrupted")
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(VERDICT_SECONDS)
    finally:
        process.kill()
    return process.wait()


def check_disk_limit(cluster: testbed.Testbed) -> None:
    """The drill cannot see this fault, so a limit without an effect would pass. With it, these writes take over a second."""
    host = cluster.system.hosts[0]
    host.limit_disk(SLOW_DISK_WRITES)
    start = time.monotonic()
    host.machine.shell(f"dd if=/dev/zero of=/var/lib/slow bs=4k count={SLOW_DISK_WRITES} oflag=dsync status=none")
    seconds = time.monotonic() - start
    host.limit_disk(0)
    if seconds < 1:
        raise RuntimeError("the kernel does not limit the writes of a machine")


def start_bystanders(cluster: testbed.Testbed) -> set[str]:
    """Gives each node a pod that fencing would stop, which the drill's DaemonSets are not. Returns their containers."""
    selector = {"matchLabels": {"app": "bystander"}}
    pod = {
        "containers": [{"name": "main", "image": BUSYBOX, "command": ["sleep", "9999999"]}],
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}],
    }
    spec = {"replicas": len(cluster.hosts), "selector": selector, "template": {"metadata": {"labels": {"app": "bystander"}}, "spec": pod}}
    cluster.system.api(cluster.system.hosts[0]).must("POST", "/apis/apps/v1/namespaces/default/deployments", {"metadata": {"name": "bystander"}, "spec": spec})
    until("a bystander runs on each node", lambda: cluster.system.are_pods_ready("default", len(cluster.hosts)))
    return until("the bystanders are listed", lambda: running_containers(cluster))


def running_containers(cluster: testbed.Testbed) -> set[str]:
    statuses = (status for pod in cluster.system.pods("default") for status in pod["status"].get("containerStatuses", []))
    return {status["containerID"] for status in statuses if "running" in status["state"]}
