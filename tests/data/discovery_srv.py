"""Starts three members that know only a domain, and prints their member list.

Usage: discovery_srv.py ETCD ETCDCTL, in an empty directory, and in network and mount namespaces of its own.
"""

import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

PEER_PORTS = {"a": 2380, "b": 2382, "c": 2384}
SRV = 33


def labels(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def serve_dns(server: socket.socket) -> None:
    while True:
        query, client = server.recvfrom(512)
        question = query[12:query.index(b"\0", 12) + 5]
        is_known = question.startswith(labels("_etcd-server-blue._tcp.example.test"))
        targets = [struct.pack(">HHH", 0, 0, port) + labels("localhost") for port in PEER_PORTS.values() if is_known]
        records = b"".join(struct.pack(">HHHIH", 0xC00C, SRV, 1, 60, len(target)) + target for target in targets)
        header = struct.pack(">HHHHH", 0x8180 if is_known else 0x8183, 1, len(targets), 0, 0)
        server.sendto(query[:2] + header + question + records, client)


def main(etcd: str, etcdctl: str) -> None:
    Path("resolv.conf").write_text("nameserver 127.0.0.1\n")
    subprocess.run(["mount", "--bind", "resolv.conf", "/etc/resolv.conf"], check=True)
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))
    threading.Thread(target=serve_dns, args=(server,), daemon=True).start()
    members = [
        subprocess.Popen([etcd, f"--name={name}", "--discovery-srv=example.test", "--discovery-srv-name=blue",
                          f"--listen-peer-urls=http://127.0.0.1:{port}", f"--initial-advertise-peer-urls=http://127.0.0.1:{port}",
                          f"--listen-client-urls=http://127.0.0.1:{port - 1}", f"--advertise-client-urls=http://127.0.0.1:{port - 1}"],
                         stdout=sys.stderr)
        for name, port in PEER_PORTS.items()
    ]
    try:
        listed, deadline = "", time.monotonic() + 180
        while not all(f", {name}, " in listed for name in PEER_PORTS) and time.monotonic() < deadline:
            listed = subprocess.run([etcdctl, "member", "list"], capture_output=True, text=True, check=False).stdout
        print(listed)
    finally:
        for member in members:
            member.kill()
            member.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
