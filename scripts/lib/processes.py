"""Reads the resource usage of processes from /proc. A process is given as its directory there."""

import os
import struct
from pathlib import Path
from typing import NamedTuple

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
# An entry of /proc/PID/pagemap, and two of its bits.
PAGEMAP_ENTRY = struct.Struct("Q")
PAGE_PRESENT = 1 << 63
PAGE_OF_FILE = 1 << 61


class Usage(NamedTuple):
    """The sum over some processes. CPU time and writes count from their start."""

    # The proportional set size, and its part that is not a mapped file.
    memory_bytes: int
    anonymous_bytes: int
    cpu_seconds: float
    written_bytes: int
    open_files: int


def field(path: Path, name: str) -> int:
    return next(int(line.split()[1]) for line in path.read_text().splitlines() if line.startswith(f"{name}:"))


def stat(process: Path) -> list[str]:
    """Returns the fields of `stat` after the command's name, or none if the process has exited."""
    try:
        return (process / "stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def descendants(pid: int) -> list[Path]:
    """Returns a process, its children, their children and so on."""
    parents = {process: stat(process)[1:2] for process in Path("/proc").glob("[0-9]*")}
    found = [Path(f"/proc/{pid}")]
    for parent in found:
        found.extend(process for process in parents if parents[process] == [parent.name])
    return found


def usage(processes: list[Path]) -> Usage:
    return Usage(
        memory_bytes=sum(field(process / "smaps_rollup", "Pss") for process in processes) * 1024,
        anonymous_bytes=sum(field(process / "smaps_rollup", "Pss_Anon") for process in processes) * 1024,
        cpu_seconds=sum(int(ticks) for process in processes for ticks in stat(process)[11:13]) / os.sysconf("SC_CLK_TCK"),
        written_bytes=sum(field(process / "io", "write_bytes") for process in processes),
        open_files=sum(len(os.listdir(process / "fd")) for process in processes),
    )


def file_pages(process: Path) -> set[tuple[str, str, int]]:
    """Returns the device, inode and page number of each page of a file that is resident in a process."""
    pages: set[tuple[str, str, int]] = set()
    with (process / "pagemap").open("rb", buffering=0) as pagemap:
        for line in (process / "maps").read_text().splitlines():
            addresses, _, offset, device, inode = line.split()[:5]
            if inode == "0":
                continue
            start, end = (int(address, 16) // PAGE_BYTES for address in addresses.split("-"))
            entries = os.pread(pagemap.fileno(), (end - start) * PAGEMAP_ENTRY.size, start * PAGEMAP_ENTRY.size)
            for number, (entry,) in enumerate(PAGEMAP_ENTRY.iter_unpack(entries), int(offset, 16) // PAGE_BYTES):
                if entry & PAGE_PRESENT and entry & PAGE_OF_FILE:
                    pages.add((device, inode, number))
    return pages


def resident_bytes(processes: list[Path]) -> int:
    """Returns the resident set size of some processes together. A page of a file that several have mapped counts once."""
    anonymous = sum(field(process / "smaps_rollup", "Anonymous") for process in processes) * 1024
    return anonymous + len({page for process in processes for page in file_pages(process)}) * PAGE_BYTES


def disk_bytes(directory: Path) -> int:
    """Returns the allocated size of the files below a directory, which a running process may delete meanwhile."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
            except FileNotFoundError:
                continue
    return total
