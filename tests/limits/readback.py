"""Checks that an acknowledged object can be read in every way, written back, and deleted."""

import json

from servers import Server, until
from trials import MERGE_PATCH, Object

PROTOBUF = "application/vnd.kubernetes.protobuf"
TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"


def content(item: Object) -> Object:
    """The fields that controllers do not change, and that lists do not omit."""
    fields = {name: value for name, value in item.items() if name not in ("apiVersion", "kind", "status")}
    metadata = item["metadata"]
    annotations = {name: text for name, text in metadata.get("annotations", {}).items() if "pintle.io/" not in name}
    return {**fields, "metadata": [metadata["uid"], metadata.get("labels"), annotations]}


def protobuf_field(message: bytes, *path: int) -> bytes:
    """Follows field numbers through messages that have only length-delimited fields."""
    at = 0
    while path:
        number = message[at] >> 3
        length = 0
        for shift in range(0, 35, 7):
            at += 1
            length |= (message[at] & 0x7F) << shift
            if message[at] < 0x80:
                break
        at += 1
        if number == path[0]:
            return protobuf_field(message[at:at + length], *path[1:])
        at += length
    return message


def check_readable(server: Server, path: str, written: Object) -> None:
    collection, name = path.rsplit("/", 1)
    selected = f"{collection}?fieldSelector=metadata.name={name}"
    expected = content(written)

    got = server.request("GET", path)
    assert content(got.json()) == expected, "get returns other content"
    assert [content(item) for item in server.request("GET", selected).json()["items"]] == [expected], "list returns other content"
    assert len(server.request("GET", selected, accept=TABLE).json()["rows"]) == 1, "the table lacks it"
    with server.stream("GET", f"{selected}&watch=true") as events:
        assert content(json.loads(events.readline())["object"]) == expected, "watch returns other content"

    # An update without a change is how keys are rotated. A conflict means that a controller has just written it.
    updated = server.request("PUT", path, got.body)
    assert updated.code in (200, 409), f"it cannot be written back: {updated.refusal}"

    if written["kind"] != "Thing":
        until("get, list and watch agree in protobuf", lambda: agrees_in_protobuf(server, path, selected, expected))


def agrees_in_protobuf(server: Server, path: str, selected: str, expected: Object) -> bool:
    """False if the reads differ, as they do when a controller writes between them."""
    got = server.request("GET", path, accept=PROTOBUF).ok()
    listed = server.request("GET", selected, accept=PROTOBUF).ok()
    with server.stream("GET", f"{selected}&watch=true", accept=PROTOBUF) as events:
        event = events.read(int.from_bytes(events.read(4), "big"))

    # The server serves as the decoder.
    decoded = server.request("PUT", f"{path}?dryRun=All", got, PROTOBUF)
    if decoded.code == 409:
        return False
    assert content(decoded.json()) == expected, "protobuf has other content"
    return protobuf_field(listed[4:], 2, 2) == protobuf_field(got[4:], 2) and protobuf_field(event, 2, 1) == got


def check_deletable(server: Server, path: str) -> None:
    server.request("DELETE", f"{path}?gracePeriodSeconds=0").ok()
    released = server.request("PATCH", path, {"metadata": {"finalizers": None}}, MERGE_PATCH)
    assert released.code in (200, 404), f"its finalizer cannot be removed: {released.refusal}"
    until("it is gone", lambda: server.request("GET", path).code == 404)
