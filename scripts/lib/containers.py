"""Machines with their own systemd, as systemd-nspawn containers on a bridge. Needs root."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

BRIDGE = "lan"
GATEWAY = "10.77.0.254"
INSIDE = "--inside"
BOOT_TIMEOUT_SECONDS = 120
NSPAWN = f"--boot --quiet --register=no --keep-unit --network-bridge={BRIDGE} --resolv-conf=off --timezone=off --console=passive"


def bootstrap(base: Path, packages: list[str]) -> None:
    """Creates a Debian root file system, unless it exists."""
    if base.exists():
        return
    part = base.with_suffix(".part")
    shutil.rmtree(part, ignore_errors=True)
    include = ",".join(["systemd-sysv", "dbus", "libstdc++6", *packages])
    subprocess.run(["debootstrap", "--variant=minbase", f"--include={include}", "bookworm", part], check=True)
    part.rename(base)


def run_inside(names: Iterable[str], arguments: list[str]) -> int:
    """Runs this script again, with INSIDE, a work directory and `arguments`, in namespaces that have no route outside.

    Everything in them ends with it. `names` are those of its machines.
    """
    work = tempfile.mkdtemp(dir="/var/tmp", prefix="pintle-upgrade-")
    try:
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        return subprocess.run([*unshare, sys.executable, sys.argv[0], INSIDE, work, *arguments]).returncode
    finally:
        shutil.rmtree(work)
        for name in names:
            remove_cgroups(name)


def prepare_namespaces() -> None:
    """Creates the bridge, and a /run for the files that systemd-nspawn leaves when it is killed."""
    bridge = f"ip link add {BRIDGE} address 02:00:00:00:00:01 type bridge; ip address add {GATEWAY}/24 dev {BRIDGE}; ip link set {BRIDGE} up"
    run_dir = "mkdir -p /run/systemd/nspawn; mount -t tmpfs tmpfs /run/systemd/nspawn"
    subprocess.run(["sh", "-ec", f"ip link set lo up; {bridge}; {run_dir}"], check=True)


class Machine:
    """An overlay on `base`, which is not booted yet."""

    def __init__(self, work: Path, base: Path, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.top = work / name
        self.root = self.top / "root"
        self.flags: list[str] = []
        for part in ("root", "upper", "work"):
            (self.top / part).mkdir(parents=True)
        layers = f"lowerdir={base},upperdir={self.top}/upper,workdir={self.top}/work"
        subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, self.root], check=True)

        self.write("etc/hostname", name)
        network = f"[Match]\nName=host0\n[Network]\nAddress={address}/24\nGateway={GATEWAY}\n"
        self.write("etc/systemd/network/10-host0.network", network)
        self.enable("systemd-networkd")

    def write(self, path: str, text: str) -> None:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def enable(self, unit: str) -> None:
        subprocess.run(["systemctl", f"--root={self.root}", "-q", "enable", unit], check=True)

    def add_rocksdb(self, binary: Path) -> None:
        """Copies the shared RocksDB, if `binary` needs one."""
        for line in subprocess.check_output(["ldd", binary], text=True).splitlines():
            if "librocksdb" in line:
                shutil.copy(line.split()[2], self.root / "usr/lib")

    def boot(self) -> None:
        """Returns once systemd runs. Its units may still be starting."""
        with open(self.top / "console", "a") as console:
            self.process = subprocess.Popen(
                ["systemd-nspawn", *NSPAWN.split(), *self.flags, "-D", self.root, "-M", f"pintle-{self.name}"],
                preexec_fn=lambda: join_cgroups(self.name),
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=subprocess.STDOUT,
            )

        deadline = time.monotonic() + BOOT_TIMEOUT_SECONDS
        while not self.init():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the machine {self.name} did not boot; its console:\n{(self.top / 'console').read_text()}")
            time.sleep(0.05)

    def kill(self) -> None:
        """Ends all processes at once, as a power cut does. Unlike that, it loses no unsynced writes."""
        os.kill(int(self.init()), signal.SIGKILL)
        self.process.wait()
        remove_cgroups(self.name)

    def init(self) -> str:
        """The process ID of the machine's systemd; empty before it has started."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        for child in children:
            # systemd-nspawn first starts helpers, which are outside the machine's namespaces and exit at any moment.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    return child
        return ""

    def command(self, *words: str) -> list[str]:
        """The command line that runs `words` on the machine."""
        return ["nsenter", "-t", self.init(), "-a", "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", *words]


def cgroups(name: str) -> Iterator[Path]:
    """Yields a machine's cgroup in each hierarchy. They are below those of this process, whose limits thus apply."""
    top = Path("/sys/fs/cgroup")
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, hierarchy, path = line.split(":", 2)
        mount = top / (hierarchy.removeprefix("name=") or "unified")
        if not hierarchy and not mount.exists():
            mount = top
        if (mount / "cgroup.procs").exists():
            yield Path(f"{mount}{path}/pintle-{name}")


def join_cgroups(name: str) -> None:
    for group in list(cgroups(name)):
        group.mkdir(exist_ok=True)
        # On cgroup v1, a new cpuset is empty.
        if "cpuset" in group.parts:
            for file in ("cpuset.cpus", "cpuset.mems"):
                (group / file).write_text((group.parent / file).read_text())
        (group / "cgroup.procs").write_text("0")


def remove_cgroups(name: str) -> None:
    for group in cgroups(name):
        for directory, _, _ in os.walk(group, topdown=False):
            remove_cgroup(directory)


def remove_cgroup(directory: str) -> None:
    """Retries, because a cgroup is busy until the last of its killed processes has exited."""
    for _ in range(100):
        try:
            return os.rmdir(directory)
        except OSError:
            time.sleep(0.1)
