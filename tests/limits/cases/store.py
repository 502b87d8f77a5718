"""etcd's API, through its JSON gateway, which calls the gRPC services."""

import base64
import json
import socket
import subprocess
from contextlib import ExitStack

from common import PINTLE
from inventory import value
from servers import REQUEST_SECONDS, Response, compact
from trials import Object, Trial, case


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def call(trial: Trial, path: str, body: Object | bytes) -> Response:
    return trial.server.request("POST", f"/v3/{path}", body)


def write(trial: Trial, path: str, body: Object | bytes, puts: list[Object]) -> Response:
    """Sends a request that makes `puts` below the trial's name. They are read, watched and deleted after the restart."""
    response = call(trial, path, body)
    keys: Object = {"key": encoded(f"{trial.name}/"), "range_end": encoded(f"{trial.name}0")}

    def pairs(items: list[Object]) -> dict[str, str]:
        return {item["key"]: item["value"] for item in items}

    def check() -> None:
        found = call(trial, "kv/range", keys).json().get("kvs", [])
        assert pairs(found) == pairs([] if response.refusal else puts), "the range contradicts the response"
        if not found:
            return
        with trial.server.stream("POST", "/v3/watch", {"create_request": {**keys, "start_revision": 1}}) as messages:
            assert json.loads(messages.readline())["result"]["created"]
            assert pairs([event["kv"] for event in json.loads(messages.readline())["result"]["events"]]) == pairs(puts), "the watch differs"
        assert int(call(trial, "kv/deleterange", keys).json()["deleted"]) == len(puts)

    trial.after_restart.append(check)
    return response


def small_puts(trial: Trial, count: int) -> list[Object]:
    return [{"key": encoded(f"{trial.name}/{index}"), "value": encoded("v")} for index in range(count)]


@case("store:REQUEST_BYTES", "^400 .*request is too large")
def request_bytes(trial: Trial, size: int) -> Response:
    """As in etcd, the limit is on the Raft command. Tags and lengths take 6 bytes in the request, and 6 around it."""
    key = f"{trial.name}/a"
    put = {"key": encoded(key), "value": encoded("x" * (size - len(key) - 12))}
    return write(trial, "kv/put", put, [put])


@case("store:REQUEST_OVERHEAD_BYTES", "^4.*larger? ")
def message_bytes(trial: Trial, size: int) -> Response:
    """Only the transport limits a read. The key's tag and length take 4 bytes."""
    return call(trial, "kv/range", {"key": encoded("x" * (value("store:REQUEST_BYTES") + size - 4))})


@case("store:REQUEST_OVERHEAD_BYTES", "^4.*large")
def gateway_body_bytes(trial: Trial, size: int) -> Response:
    puts = small_puts(trial, 1)
    length = 2 * value("store:REQUEST_BYTES") + value("store:REQUEST_OVERHEAD_BYTES") + size
    return write(trial, "kv/put", compact(puts[0])[:-1].ljust(length - 1) + b"}", puts)


@case("store:HTTP1_BUFFER", "^431")
def store_head_bytes(trial: Trial, size: int) -> Response:
    return trial.server.send_head("GET /version HTTP/1.1\r\nHost: a\r\nPadding: ", size)


@case("store:TXN_OPERATIONS", "^400 .*too many operations")
def txn_operations(trial: Trial, size: int) -> Response:
    puts = small_puts(trial, size)
    return write(trial, "kv/txn", {"success": [{"request_put": put} for put in puts]}, puts)


@case("store:TXN_OPERATIONS", "^400 .*too many operations")
def nested_txn_operations(trial: Trial, size: int) -> Response:
    puts = small_puts(trial, size - 1)
    return write(trial, "kv/txn", {"success": [{"request_txn": {"success": [{"request_put": put} for put in puts]}}]}, puts)


@case("store:LEASE_TTL_MAX", "^400 .*too large lease TTL")
def lease_seconds(trial: Trial, size: int) -> Response:
    granted = call(trial, "lease/grant", {"TTL": size})
    if granted.refusal:
        return granted
    puts = small_puts(trial, 1)
    return write(trial, "kv/put", {**puts[0], "lease": granted.json()["ID"]}, puts)


@case("store:PASSWORD_BYTES", "password")
def password_bytes(trial: Trial, size: int) -> Response:
    response = call(trial, "auth/user/add", {"name": trial.name, "password": "x" * size})

    def check() -> None:
        assert bool(call(trial, "auth/user/delete", {"name": trial.name}).refusal) == bool(response.refusal), "the users contradict the response"

    trial.after_restart.append(check)
    return response


def set_quota(trial: Trial, subject: str) -> str:
    def quota(*arguments: str) -> str:
        command = [PINTLE, "store", "quota", *arguments, f"--endpoints=http://127.0.0.1:{trial.server.port}", f"--command-timeout={REQUEST_SECONDS}s"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=REQUEST_SECONDS)
        return f"exit code {done.returncode}: {done.stderr}" if done.returncode else ""

    def check() -> None:
        assert bool(quota("remove", subject)) == bool(refusal), "the quotas contradict the response"

    refusal = quota("set", subject, "--bytes=1000")
    trial.after_restart.append(check)
    return refusal


@case("store:QUOTA_PREFIX_BYTES", "the prefix has 1025 bytes, and a quota allows 1024")
def quota_prefix_bytes(trial: Trial, size: int) -> str:
    return set_quota(trial, "q" * size)


@case("store:QUOTA_PREFIX_BYTES", "the user name has 1025 bytes, and a quota allows 1024")
def quota_user_bytes(trial: Trial, size: int) -> str:
    return set_quota(trial, "--of-user=" + "q" * size)


def add_learners(trial: Trial, learners: int, urls: int) -> str:
    """Adds learners at sockets that never respond, and removes them again, so that the next trial starts without any."""
    with ExitStack() as stack:
        for _ in range(learners):
            sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(urls)]
            member = {"peerURLs": [f"http://127.0.0.1:{one.getsockname()[1]}" for one in sockets], "isLearner": True}
            response = call(trial, "cluster/member/add", member)
            if response.refusal:
                return response.refusal
            stack.callback(call, trial, "cluster/member/remove", {"ID": response.json()["member"]["ID"]})

        trial.server.kill()
        trial.server.start()
        members = call(trial, "cluster/member/list", {}).json()["members"]
        assert [len(one["peerURLs"]) for one in members if one.get("isLearner")] == [urls] * learners, members
    return ""


@case("store:PEER_URLS", "^400 .*URLs are invalid")
def peer_urls(trial: Trial, size: int) -> str:
    return add_learners(trial, 1, size)


@case("store:LEARNERS", "too many learner")
def learners(trial: Trial, size: int) -> str:
    return add_learners(trial, size, 1)
