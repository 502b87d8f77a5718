"""Measures the write pause of a switchover from one etcd member to one pintle member, with one writer.

Usage: PYTHONPATH=scripts/lib python3 tests/migration/pause.py MEGABYTES [VALUE_BYTES]
  PINTLE: the binary    PINTLE_ETCD_DIR: the directory of another etcd    TMPDIR: needs six times the data's size
"""

import base64
import contextlib
import http.client
import itertools
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from common import PINTLE, TOOLS, log, run

ETCD = Path(os.environ.get("PINTLE_ETCD_DIR") or TOOLS / "sid/usr/bin") / "etcd"
LONGEST_PAUSE = 2.0


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def succeeds(address: str, call: str, body: object) -> bool:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        connection.request("POST", f"/v3/kv/{call}", json.dumps(body))
        response = connection.getresponse()
        response.read()
        return response.status == 200


def pair(key: str, value_bytes: int) -> dict[str, str]:
    return {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(os.urandom(value_bytes)).decode()}


def start(stack: contextlib.ExitStack, directory: Path, *program: str | Path) -> str:
    """Starts a member that ends with `stack`, and returns its address."""
    client, peer = free_address(), free_address()
    with open(directory.with_suffix(".log"), "w") as file:
        member = subprocess.Popen([*program, "--name=m", f"--data-dir={directory}", f"--quota-backend-bytes={64 << 30}",
                                   f"--listen-client-urls=http://{client}", f"--advertise-client-urls=http://{client}",
                                   f"--listen-peer-urls=http://{peer}", f"--initial-advertise-peer-urls=http://{peer}",
                                   f"--initial-cluster=m=http://{peer}"], stdout=file, stderr=file)
    stack.callback(member.wait)
    stack.callback(member.kill)
    for _ in range(600):
        with contextlib.suppress(OSError):
            if succeeds(client, "range", {"key": "AA=="}):
                return client
        time.sleep(0.1)
    sys.exit(f"the {directory.name} did not start:\n{directory.with_suffix('.log').read_text()}")


def fill(source: str, keys: int, value_bytes: int) -> None:
    batch = max(1, min(128, 1_000_000 // value_bytes))
    for first in range(0, keys, batch):
        puts = [{"request_put": pair(f"key/{number:09}", value_bytes)} for number in range(first, min(first + batch, keys))]
        if not succeeds(source, "txn", {"success": puts}):
            sys.exit("the source rejected a write")


def write(source: str, target: str, failed: threading.Event) -> list[float]:
    """Returns the times of the acknowledged writes. The last one is the target's first."""
    times = [time.monotonic()]
    while not failed.wait(0.01):
        if succeeds(source, "put", pair("busy", 100)):
            times.append(time.monotonic())
        elif succeeds(target, "put", pair("busy", 100)):
            break
    return [*times, time.monotonic()]


def main() -> int:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    value_bytes = int(sys.argv[2]) if len(sys.argv) == 3 else 2000
    keys = int(sys.argv[1]) * 1_000_000 // value_bytes
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        source = start(stack, work / "source", ETCD, "--snapshot-count=100")
        target = start(stack, work / "target", PINTLE, "store", "serve")
        log(f"writing {keys} values of {value_bytes} bytes")
        fill(source, keys, value_bytes)

        failed = threading.Event()
        writer = stack.enter_context(ThreadPoolExecutor()).submit(write, source, target, failed)
        stack.callback(failed.set)
        run(PINTLE, "store", "migrate", "--switch-over", f"--from-etcd=http://{source}", f"--to=http://{target}")
        gaps = [later - earlier for earlier, later in itertools.pairwise(writer.result(timeout=60))]
    print(f"from the source's last write to the target's first: {gaps[-1]:.2f} s")
    print(f"longest wait before that, during the load and the comparison: {max(gaps[:-1], default=0):.2f} s")
    return 0 if max(gaps) < LONGEST_PAUSE else 1


if __name__ == "__main__":
    sys.exit(main())
