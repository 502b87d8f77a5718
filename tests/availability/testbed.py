"""Three machines on one switch, and the faults that `cluster` lists. Needs a network namespace of its own."""

import contextlib
import json
import os
import shutil
import signal
import socketserver
import sys
import threading
from collections.abc import Iterator
from datetime import datetime, timezone
from pathlib import Path

import control
import switch
from cgroup_tree import CgroupTree
from host import Host, in_parallel
from kubectl import until
from pintle_system import Pintle
from registry import Registry
from system import Settings, System
from upstream_system import Upstream

# The last part of each machine's addresses.
MACHINES = {"m1": 11, "m2": 12, "m3": 13}
# Real clients, switches and watchdogs do not wait for the machines' CPUs, so the testbed outweighs all three machines.
OWN_CPU_THREADS = 32
END_SIGNALS = (signal.SIGTERM, signal.SIGHUP)
SYSTEMS: dict[str, type[System]] = {"pintle": Pintle, "upstream": Upstream}


@contextlib.contextmanager
def start(directory: Path, settings: Settings) -> Iterator["Testbed"]:
    """Yields a ready cluster. Afterwards, `directory` retains the logs and the configuration."""
    def interrupt(number: int, _: object) -> None:
        # `timeout` sends its signal twice, and the second must not end the cleanup.
        ignore_signals()
        sys.exit(128 + number)

    for number in END_SIGNALS:
        signal.signal(number, interrupt)
    with contextlib.ExitStack() as undo:
        try:
            testbed = Testbed(directory, settings, undo)
            server = undo.enter_context(ControlServer(testbed))
            threading.Thread(target=server.serve_forever, daemon=True).start()
            undo.callback(server.shutdown)
            yield testbed
        finally:
            # A late signal must not end the cleanup either.
            ignore_signals()


def ignore_signals() -> None:
    for number in END_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


class Testbed:
    def __init__(self, directory: Path, settings: Settings, undo: contextlib.ExitStack) -> None:
        self.directory = directory
        # Every machine sees this directory at the same path.
        self.shared = directory / "shared"
        self.shared.mkdir(parents=True)
        self.switch = switch.Switch()
        self.registry = undo.enter_context(Registry(switch.ipv4(switch.CLIENT_NUMBER)))
        undo.callback(self.registry.shutdown)

        self.hosts: dict[str, Host] = {}
        undo.callback(lambda: in_parallel(discard, self.hosts.values()))
        for name, number in MACHINES.items():
            self.hosts[name] = Host(name, number, directory, self.record)
        # Not earlier, or the machines' cgroups would be below this one.
        undo.enter_context(own_cgroup())
        in_parallel(Host.install, self.hosts.values())
        self.system = SYSTEMS[settings.system](list(self.hosts.values()), directory, self.registry, settings)
        self.system.start()
        self.record("ready")

    def record(self, event: str) -> None:
        with open(self.directory / "events.log", "a") as log:
            print(datetime.now(timezone.utc).isoformat(timespec="milliseconds"), event, file=log)

    def do(self, *words: str) -> object:
        """Runs a verb, and returns what it prints."""
        self.record(" ".join(words))
        match words:
            case ["leader"]:
                return self.leader()
            case ["wait"]:
                self.system.wait()
            case ["heal"]:
                self.switch.heal("partition")
            case ["stop-servers"]:
                in_parallel(lambda host: host.stop("server"), self.hosts.values())
            case ["start-servers"]:
                in_parallel(lambda host: host.start("server"), self.hosts.values())
            case [verb, name, *arguments] if name in self.hosts:
                return self.do_on(self.hosts[name], verb, *arguments)
            case _:
                raise ValueError("no such verb or machine; see `cluster --help`")
        return None

    def do_on(self, host: Host, *words: str) -> object:
        all_frames = switch.both_ways(host.name, switch.CLIENT, *self.hosts)
        match words:
            case ["command-prefix"]:
                return host.machine.inside()
            case ["watchdog"]:
                return f"{host.watchdog}, {host.watchdog_resets} resets"
            case ["power-off"]:
                host.power_off()
                self.switch.heal(f"pause {host.name}")
            case ["power-on"]:
                host.power_on()
            case ["reboot"]:
                host.reboot(self.system.stop_order())
            case ["pause"]:
                host.freeze(True)
                self.switch.drop(f"pause {host.name}", all_frames)
            case ["resume"]:
                self.switch.heal(f"pause {host.name}")
                host.freeze(False)
            case ["isolate"]:
                self.switch.drop("partition", all_frames)
            case ["break-link", peer] if peer in self.hosts:
                self.switch.drop("partition", switch.both_ways(host.name, peer))
            case ["drop", peer] if peer in self.hosts:
                self.switch.drop("partition", {(host.name, peer)})
            case ["wait-for-alert", peer] if peer in self.hosts:
                return self.system.wait_for_alert(host, self.hosts[peer])
            case ["wait-for-no-alert", peer] if peer in self.hosts:
                self.system.wait_for_no_alert(host, self.hosts[peer])
            case ["signal", unit, name]:
                for service in host.units[unit]:
                    service.signal(signal.Signals[f"SIG{name.removeprefix('SIG')}"])
            case ["stop", unit]:
                host.stop(unit)
            case ["start", unit]:
                host.start(unit)
            case ["restart", unit]:
                host.stop(unit)
                host.start(unit)
            case ["upgrade"]:
                self.system.upgrade(host, "")
            case ["upgrade", binary]:
                self.system.upgrade(host, binary)
            case ["slow-disk", writes]:
                # The lock waits for the end of a reset, which the stress may have caused.
                with host.power:
                    host.limit_disk(int(writes))
            case ["busy-cpu", processes]:
                with host.power:
                    keep_busy(host, int(processes))
            case _:
                raise ValueError("no such verb, or wrong arguments; see `cluster --help`")
        return None

    def leader(self) -> str:
        def find() -> str:
            running = (host for host in self.hosts.values() if host.is_on and not host.watchdog.is_paused)
            return next((host.name for host in running if self.system.is_leader(host)), "")

        return until("a server leads", find, 30)


@contextlib.contextmanager
def own_cgroup() -> Iterator[None]:
    """Moves this process, and so its later children, into a cgroup with a high CPU weight."""
    tree = CgroupTree(f"pintle-testbed-{os.getpid()}", OWN_CPU_THREADS)
    # With cgroup v1, only the CPU controller's hierarchy.
    root = next((root for root in tree.roots if (root.parent / "cpu.shares").exists()), tree.roots[0])
    tree.roots = [root]
    tree.create()

    def vacate() -> bool:
        pids = (root / "cgroup.procs").read_text().split()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                (root.parent / "cgroup.procs").write_text(pid)
        return not pids

    try:
        (root / "cgroup.procs").write_text(str(os.getpid()))
        yield
    finally:
        until("the testbed leaves its cgroup", vacate)
        tree.remove()


def keep_busy(host: Host, processes: int) -> None:
    if "busy" in host.units:
        host.stop("busy")
    host.units["busy"] = []
    for _ in range(processes):
        host.add("busy", "busy", "sh", "-c", "while :; do :; done")
    host.start("busy")


def discard(host: Host) -> None:
    # An interrupted drill heals its fault, which must not boot the machine between these two steps.
    with host.power:
        host.power_off()
        host.boot_thread.shutdown()
    (host.machine.directory / "disk.img").unlink()
    shutil.rmtree(host.bin, ignore_errors=True)


class ControlServer(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

    def __init__(self, testbed: Testbed) -> None:
        super().__init__(control.SOCKET, ControlHandler)
        self.testbed = testbed


class ControlHandler(socketserver.StreamRequestHandler):
    server: ControlServer

    def handle(self) -> None:
        try:
            response = {"result": self.server.testbed.do(*json.loads(self.rfile.readline()))}
        except Exception as error:
            response = {"error": f"{type(error).__name__}: {error}"}
        self.wfile.write(json.dumps(response).encode() + b"\n")
