"""The cgroup subtree that a machine sees as its root, in each hierarchy of the host."""

import contextlib
import os
from pathlib import Path

from kubectl import until

MOUNT = Path("/sys/fs/cgroup")
# With cgroup v2, a cgroup that has processes cannot give controllers to its children.
DAEMONS = "system"
# By default, a whole machine would get as much CPU as one busy thread of the host.
CPU_THREADS = 4
# With cgroup v2, the subtree competes with whole slices of weight 100, which count as four threads here.
THREAD_WEIGHT = {"cpu.shares": 1024, "cpu.weight": 25}
JOIN = 'while [ "$1" != -- ]; do echo $$ > "$1/cgroup.procs" || exit; shift; done; shift; exec "$@"'


class CgroupTree:
    def __init__(self, name: str, cpu_threads: int = CPU_THREADS) -> None:
        self.cpu_threads = cpu_threads
        self.roots = [parent / name for parent in parents()]

    def create(self) -> None:
        for cgroup in (path for root in self.roots for path in (root, root / DAEMONS)):
            cgroup.mkdir()
            # With cgroup v1, a new cpuset has no CPUs.
            if (cgroup / "cpuset.effective_cpus").exists():
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (cgroup / file).write_text((cgroup.parent / file).read_text())
        for root in self.roots:
            for file, weight in THREAD_WEIGHT.items():
                if (root / file).exists():
                    (root / file).write_text(str(weight * self.cpu_threads))

    def joined(self, child: str = DAEMONS) -> list[str]:
        """The prefix that runs a command in the subtree."""
        return ["sh", "-c", JOIN, "sh", *(str(root / child) for root in self.roots), "--"]

    def vacate_roots(self) -> None:
        for root in self.roots:
            for pid in (root / "cgroup.procs").read_text().split():
                (root / DAEMONS / "cgroup.procs").write_text(pid)

    def cpu_seconds(self) -> float:
        for root in self.roots:
            if (root / "cpuacct.usage").exists():
                return int((root / "cpuacct.usage").read_text()) / 1e9
        return int((self.roots[0] / "cpu.stat").read_text().split()[1]) / 1e6

    def remove(self) -> None:
        """Waits for the processes to end, which the caller has killed."""
        def attempt() -> bool:
            for directory, _, files in (entry for root in self.roots for entry in os.walk(root, topdown=False)):
                with contextlib.suppress(OSError):
                    # A frozen process does not die, and runc freezes containers while it updates them.
                    if "freezer.state" in files:
                        Path(directory, "freezer.state").write_text("THAWED")
                    os.rmdir(directory)
            return not any(root.exists() for root in self.roots)

        until(f"the processes in {self.roots[0]} end", attempt)


def parents() -> list[Path]:
    """With cgroup v1, the cgroups of this process, so that its limits also hold for the machine."""
    if (MOUNT / "cgroup.controllers").exists():
        return [MOUNT]
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {MOUNT / (controllers.removeprefix("name=") or "unified"): path.lstrip("/") for _, controllers, path in lines}
    # In a container, the mount may start at the process's cgroup.
    return [mount / path if (mount / path).exists() else mount for mount, path in own.items() if mount.exists()]
