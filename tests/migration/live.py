"""The scenario of `run`. All clients reach the store through one load balancer, which is repointed after the switchover.

Usage: live.py WORK ETCD_DIRECTORY POSTGRES_DIRECTORY KUBE_APISERVER, in namespaces that end all processes with it.
"""

import contextlib
import http.client
import itertools
import json
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from common import PINTLE, log, output, run

BALANCER = "127.0.0.1:2379"
ETCD_HOSTS = ["127.0.1.1", "127.0.1.2", "127.0.1.3"]
PINTLE_HOSTS = ["127.0.2.1", "127.0.2.2", "127.0.2.3"]
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PATRONI_TTL = 30
LONGEST_PAUSE = 2.0

work, etcd_directory, postgres_directory, kube_apiserver = map(Path, sys.argv[1:])


def start(name: str, *command: str | Path, **options: Any) -> subprocess.Popen[bytes]:
    with open(work / f"{name}.log", "w") as file:
        return subprocess.Popen(command, stdout=file, stderr=file, cwd=work, **options)


def in_background(task: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=task, args=arguments, daemon=True).start()


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException, subprocess.CalledProcessError):
            if holds():
                return
        time.sleep(0.2)
    for file in sorted(work.glob("*.log")):
        print(f"==> {file.name}", *file.read_text().splitlines()[-8:], sep="\n")
    sys.exit(f"timed out: {what}")


class Balancer:
    def __init__(self, hosts: list[str]) -> None:
        self.hosts, self.lock = itertools.cycle(hosts), threading.Lock()
        self.connections: list[socket.socket] = []
        in_background(self.accept, socket.create_server(("127.0.0.1", 2379), backlog=1024))

    def accept(self, listener: socket.socket) -> None:
        while True:
            client, _ = listener.accept()
            with self.lock, contextlib.suppress(ConnectionError):
                member = socket.create_connection((next(self.hosts), 2379))
                self.connections += [client, member]
                for source, sink in [(client, member), (member, client)]:
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    in_background(self.forward, source, sink)

    @staticmethod
    def forward(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def repoint(self, hosts: list[str]) -> None:
        with self.lock:
            self.hosts = itertools.cycle(hosts)
            while self.connections:
                with contextlib.suppress(OSError):
                    self.connections.pop().shutdown(socket.SHUT_RDWR)


def start_store(name: str, hosts: list[str], *program: str | Path) -> list[subprocess.Popen[bytes]]:
    cluster = ",".join(f"{name}-{host}=http://{host}:2380" for host in hosts)
    # The progress interval is kubeadm's. Without it, idle watches cannot resume after a compaction, on any member.
    members = [start(f"{name}-{host}", *program, f"--name={name}-{host}", f"--initial-cluster={cluster}", "--watch-progress-notify-interval=5s",
                     f"--listen-client-urls=http://{host}:2379", f"--advertise-client-urls=http://{host}:2379",
                     f"--listen-peer-urls=http://{host}:2380", f"--initial-advertise-peer-urls=http://{host}:2380") for host in hosts]
    until(f"{name} serves", lambda: etcdctl(endpoints(hosts), "endpoint", "health"))
    return members


def endpoints(hosts: list[str]) -> str:
    return ",".join(f"http://{host}:2379" for host in hosts)


def etcdctl(at: str, *arguments: str) -> Any:
    return json.loads(output(etcd_directory / "etcdctl", f"--endpoints={at}", "-w", "json", *arguments, stderr=subprocess.DEVNULL))


def kubernetes(method: str, path: str, body: object = None) -> http.client.HTTPResponse:
    tls = ssl.create_default_context(cafile=work / "certs/apiserver.crt")
    connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=tls, timeout=300)
    connection.request(method, path, json.dumps(body) if body else None, {"authorization": "Bearer admin", "content-type": "application/json"})
    return connection.getresponse()


def start_kubernetes() -> None:
    (work / "tokens").write_text("admin,admin,1,system:masters\n")
    run("openssl", "genrsa", "-out", work / "key", "2048")
    start("kube-apiserver", kube_apiserver, f"--etcd-servers=http://{BALANCER}", "--cert-dir=certs", "--token-auth-file=tokens",
          "--service-account-key-file=key", "--service-account-signing-key-file=key", "--service-account-issuer=test",
          "--service-cluster-ip-range=10.96.0.0/16", "--advertise-address=192.0.2.1", "--bind-address=127.0.0.1",
          "--etcd-compaction-interval=10s")
    until("kube-apiserver is ready", lambda: kubernetes("GET", "/readyz").status == 200)


def relists() -> int:
    """How often kube-apiserver's own watchers have listed."""
    lines = kubernetes("GET", "/metrics").read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith("apiserver_watch_cache_initializations_total"))


class Load:
    """Creates ConfigMaps with four writers, and watches them on one connection."""

    def __init__(self) -> None:
        self.numbers, self.stop = itertools.count(), threading.Event()
        self.written: dict[str, float] = {}
        self.seen: set[str] = set()
        self.is_watching = True
        in_background(self.watch, kubernetes("GET", f"{CONFIG_MAPS}?watch=1"))
        for _ in range(4):
            in_background(self.write)

    def write(self) -> None:
        while not self.stop.wait(0.02):
            name = f"c{next(self.numbers)}"
            if kubernetes("POST", CONFIG_MAPS, {"metadata": {"name": name}, "data": {"a": "x" * 1000}}).status == 201:
                self.written[name] = time.monotonic()

    def watch(self, events: http.client.HTTPResponse) -> None:
        try:
            for line in events:
                self.seen.add(json.loads(line)["object"]["metadata"]["name"])
        finally:
            self.is_watching = False

    def longest_pause(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(sorted([*self.written.values(), time.monotonic()])))


def start_patroni(number: int) -> None:
    directory = work / f"pg{number}"
    directory.mkdir()
    shutil.chown(directory, "postgres")
    database, api = f"127.0.0.1:{5432 + number}", f"127.0.0.1:{8008 + number}"
    (directory / "config").write_text(json.dumps({
        "scope": "db", "name": f"pg{number}", "etcd3": {"hosts": BALANCER, "use_proxies": True},
        "restapi": {"listen": api, "connect_address": api},
        "bootstrap": {"dcs": {"ttl": PATRONI_TTL, "loop_wait": 2, "retry_timeout": 10}},
        "postgresql": {"listen": database, "connect_address": database, "data_dir": f"{directory}/data", "bin_dir": str(postgres_directory),
                       "pgpass": f"{directory}/pgpass", "parameters": {"unix_socket_directories": str(directory)},
                       "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                       "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator", "password": "p"}}},
    }))
    start(f"patroni{number}", work / "venv/bin/patroni", directory / "config", user="postgres", group="postgres")
    until("PostgreSQL runs", lambda: postgres(number, "select 1"))


def postgres(number: int, query: str) -> str:
    return output(postgres_directory / "psql", "-h", "127.0.0.1", "-p", str(5432 + number), "-U", "postgres", "-Atc", query,
                  stderr=subprocess.DEVNULL, cwd=work).strip()


def patroni_state() -> list[object]:
    """What a failover, a restart or a lost lock would change."""
    lock = etcdctl(BALANCER, "get", "/service/db/leader")["kvs"][0]
    databases = [postgres(number, "select pg_is_in_recovery(), pg_postmaster_start_time()") for number in range(2)]
    return [lock["value"], lock["create_revision"], lock["lease"], *databases]


def main() -> int:
    etcd = start_store("etcd", ETCD_HOSTS, etcd_directory / "etcd")
    start_store("pintle", PINTLE_HOSTS, PINTLE, "store", "serve")
    balancer = Balancer(ETCD_HOSTS)
    start_kubernetes()
    for number in range(2):
        start_patroni(number)
    postgres(0, "create table rows (n int)")
    load, state, listed = Load(), patroni_state(), relists()
    until("there is data", lambda: len(load.written) > 500)

    migrate = [PINTLE, "store", "migrate", f"--from-etcd={endpoints(ETCD_HOSTS)}", f"--to={endpoints(PINTLE_HOSTS)}"]
    start("follow", *migrate, "--follow")
    until("the target follows", lambda: (work / "follow.log").read_text().count("following") >= 10)
    print((work / "follow.log").read_text(), end="", flush=True)
    run(*migrate, "--switch-over")
    balancer.repoint(PINTLE_HOSTS)
    for member in etcd:
        member.kill()
    log(f"etcd is killed; the load goes on for longer than the TTL of Patroni's lock, {PATRONI_TTL} s")
    deadline, inserts = time.monotonic() + PATRONI_TTL + 10, 0
    while time.monotonic() < deadline:
        postgres(0, "insert into rows values (1)")
        inserts += 1
        time.sleep(0.2)

    pause = load.longest_pause()
    load.stop.set()
    until("the watcher has every write", lambda: not load.is_watching or set(load.written) <= load.seen)
    until("the replica has every row", lambda: postgres(1, "select count(*) from rows") == str(inserts))
    stored = etcdctl(BALANCER, "get", "/registry/configmaps/default/", "--prefix", "--limit=1")["count"]
    verdicts = {
        f"{len(load.written)} ConfigMaps were acknowledged, and {stored} are stored": stored >= len(load.written),
        f"the longest pause between writes was {pause:.2f} s": pause < LONGEST_PAUSE,
        "the client's watch went on, and has every write": load.is_watching,
        f"kube-apiserver's watchers listed {listed} times before the move, and {relists() - listed} times since": 0 < listed == relists(),
        "PostgreSQL neither failed over nor restarted, and its leader kept its lock and lease": patroni_state() == state,
    }
    for text, holds in verdicts.items():
        print("ok    " if holds else "FAILED", text)
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
