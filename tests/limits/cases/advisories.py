"""Inputs that upstream's security fixes made harmless (docs/security/advisories.md)."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from cases.store_load import PREFIX, call, next_length, proto_field
from http2 import Connection
from servers import running, store_member, until
from trials import CORE, Trial, scenario

TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"


@scenario
def owner_name_cannot_select_a_subresource(trial: Trial) -> None:
    """CVE-2026-126533. `status` stands in for `proxy`, which would lead the garbage collector to a tenant's server."""
    server = trial.server
    quotas = f"{CORE}/resourcequotas"
    owner = server.request("POST", quotas, {"metadata": {"name": "owner"}}).json()
    server.request("GET", f"{quotas}/owner/status").ok()

    for name, code in [("owner%2Fstatus", 400), ("other%2F..%2Fowner", 400), (".", 404), ("..", 404), ("../resourcequotas/owner", 404)]:
        response = server.request("GET", f"{quotas}/{name}")
        assert response.code == code, f"{name}: {response.code} {response.body!r}"

    # The UID is unknown to the garbage collector, so it has to ask for the owner by name.
    reference = {"apiVersion": "v1", "kind": owner["kind"], "name": "owner/status", "uid": "unknown"}
    server.request("POST", f"{CORE}/configmaps", {"metadata": {"name": "dependent", "ownerReferences": [reference]}}).ok()

    def is_lookup_refused() -> bool:
        assert server.request("GET", f"{CORE}/configmaps/dependent").code == 200, "the subresource was taken for the owner"
        lines = server.log.read_text().splitlines()
        return any("look for an owner" in line and "may not contain '/'" in line for line in lines)

    until("the garbage collector's request is refused", is_lookup_refused)


@scenario
def printer_columns_keep_no_state_between_requests(trial: Trial) -> None:
    """CVE-2026-124275. Upstream changed the parsed path, which all requests share, while it evaluated a `range`."""
    paths = [".spec.items[*].a", ".spec.first}{range .spec.items[*]}{.a}{end"]
    columns = [{"name": f"Column{index}", "type": "string", "jsonPath": path} for index, path in enumerate(paths)]
    things = trial.custom(additionalPrinterColumns=columns)
    spec = {"first": "marker", "items": [{"a": str(index)} for index in range(20)]}
    trial.create(things, {"apiVersion": f"{trial.name}.example.com/v1", "kind": "Thing", "spec": spec}).ok()

    def cells(_request: int) -> Any:
        return trial.server.request("GET", things, accept=TABLE).json()["rows"][0]["cells"]

    with ThreadPoolExecutor(8) as pool:
        for row in pool.map(cells, range(100)):
            assert row == [trial.name, "0", "marker"], row


@scenario
def empty_range_end_selects_one_key(_trial: Trial) -> None:
    """Before 3.6.18, etcd took a `range_end` that is present but empty for an open end. Client libraries omit the field."""
    with running(store_member) as server, closing(server.connect()) as transport:
        connection = Connection(transport)
        server.call_store("put", key=b"a", value=b"own")
        server.call_store("put", key=b"b", value=b"marker")

        def respond(method: str, request: bytes) -> bytes:
            stream = call(connection, method, request)
            assert not connection.refusal(stream, PREFIX.size + next_length(connection, stream)), stream.end
            return bytes(stream.body)

        def is_single_key(response: bytes) -> bool:
            return b"own" in response and b"marker" not in response

        assert b"marker" in respond("KV/Range", proto_field(1, b"a") + proto_field(2, b"\0"))

        keys = proto_field(1, b"a") + proto_field(2, b"")
        read = proto_field(2, proto_field(1, keys))
        assert is_single_key(respond("KV/Range", keys))
        assert is_single_key(respond("KV/Txn", read))

        # The target is VALUE. The comparison would fail for `b`, and the transaction would then read nothing.
        compare = b"\x10\x03" + proto_field(3, b"a") + proto_field(7, b"own") + proto_field(64, b"")
        assert is_single_key(respond("KV/Txn", proto_field(1, compare) + read))

        respond("KV/DeleteRange", keys)
        assert "kvs" not in server.call_store("range", key=b"a")
        assert "kvs" in server.call_store("range", key=b"b")
