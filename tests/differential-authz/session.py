"""Runs cases against one server. After each write it reads what was stored and undoes it, so cases are independent."""

import dataclasses
import json
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from common import output
from compare import VOLATILE_TEXT, Facts, Outcome, leaves, rbac_facts, without_nulls
from fixtures import FIXTURES, LABEL, N1, RBAC, Object, collection_of, merged, path_of
from identities import IDENTITIES, Identity
from recording import Case
from rest import MERGE_PATCH, Client, Request, Response

WAIT_SECONDS = 120
VOLATILE_PATH = re.compile(r"^metadata\.(uid|resourceVersion|creationTimestamp|generation|managedFields)|Time$|timeAdded$")


class Session:
    def __init__(self, admin: Client, pki: Path) -> None:
        """Stores the roles and fixtures. The folder `pki` has the server's ca.crt and ca.key."""
        self.admin = admin
        self.pki = pki
        wait(lambda: admin.send(Request("GET", "/readyz")))
        self.aggregate_roles()
        for document in [*FIXTURES.values(), *(one for identity in IDENTITIES.values() for one in identity.objects())]:
            self.create(document)
        self.clients = {name: self.log_in(identity) for name, identity in IDENTITIES.items()}
        # The last binding of each kind, and the longest chain of the Node authorizer.
        wait(lambda: self.clients["as-own-node"].send(Request("GET", N1["Pod"], headers={"Impersonate-User": "system:node:n1"})))
        wait(lambda: self.clients["account"].send(Request("DELETE", N1["Secret"] + "?dryRun=All")))
        wait(lambda: self.clients["node"].send(Request("GET", N1["PersistentVolume"])))
        self.baseline = {resource: self.read(resource) for resource in set(map(resource_of, FIXTURES))}

    def run(self, case: Case) -> Outcome:
        response = self.clients[case.identity].send(self.completed(case))
        if not response.code:
            sys.exit(f"{case.name}: {response.body['message']}")
        facts = response_facts(response.body, case.view) if response.ok else {}
        if case.target and case.request.method != "GET":
            facts |= self.take_changes(resource_of(case.target))
        return Outcome(response.code, "" if response.ok else str(response.body.get("message", ""))[:200], [], [], facts)

    def check_unchanged(self) -> None:
        """Fails if a case wrote to a resource other than that of its target."""
        for resource in self.baseline:
            if changes := self.take_changes(resource):
                sys.exit(f"no case accounts for {changes}")

    def completed(self, case: Case) -> Request:
        """Fills in what differs between servers: `$uid(PATH)`, and the stored object that a PUT changes."""
        body = json.loads(re.sub(r"\$uid\((.*?)\)", lambda match: self.stored(match[1])["metadata"]["uid"], json.dumps(case.request.body)))
        if case.request.method == "PUT" and "kind" not in body:
            body = merged(self.stored(case.target), body)
        return dataclasses.replace(case.request, body=body)

    def stored(self, path: str) -> Object:
        return self.baseline[resource_of(path)][path]

    def read(self, resource: str) -> dict[str, Object]:
        listing = wait(lambda: self.admin.send(Request("GET", f"{resource}?labelSelector={LABEL}")))
        items = [item | {"apiVersion": listing["apiVersion"], "kind": listing["kind"].removesuffix("List")} for item in listing["items"]]
        return {path_of(item): item for item in items}

    def take_changes(self, resource: str) -> Facts:
        """Returns how the objects of a resource differ from the baseline, and restores them."""
        before, after = self.baseline[resource], self.read(resource)
        changes: Facts = {}
        for path in before.keys() | after.keys():
            if before.get(path) == after.get(path):
                continue
            if path in after:
                old, new = stored_facts(before.get(path, {})), stored_facts(after[path])
                changes |= {f"stored {path} {field}": new.get(field) for field in old.keys() | new.keys() if old.get(field) != new.get(field)}
            else:
                changes[f"stored {path}"] = "deleted"
            self.restore(path, before.get(path), after.get(path))
        if before != after:
            self.baseline[resource] = self.read(resource)
        return changes

    def restore(self, path: str, wanted: Object | None, found: Object | None) -> None:
        # An update is preferred, because tokens and the Node authorizer depend on the object's identity.
        for subresource in ("", "/status"):
            if wanted and found:
                body = merged(wanted, {"metadata": {"resourceVersion": found["metadata"]["resourceVersion"]}})
                response = self.admin.send(Request("PUT", path + subresource, body))
                found = response.body if response.ok else found
                if stored_facts(found) == stored_facts(wanted):
                    return
        if found:
            if found["metadata"].get("finalizers"):
                self.admin.send(Request("PATCH", path, {"metadata": {"finalizers": None}}, MERGE_PATCH))
            self.admin.send(Request("DELETE", path, {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}))
            if self.admin.send(Request("GET", path)).code != 404:
                sys.exit(f"cannot remove {path}")
        if wanted:
            self.create(FIXTURES[path])

    def create(self, document: Object) -> None:
        wait(lambda: self.admin.send(Request("POST", collection_of(path_of(document)), document)))

    def aggregate_roles(self) -> None:
        """Does the work of kube-controller-manager for `view`, `edit` and `admin`."""
        roles = f"/apis/{RBAC}/v1/clusterroles"
        for name in ("view", "edit", "admin"):
            parts = self.admin.get(f"{roles}?labelSelector={RBAC}/aggregate-to-{name}%3Dtrue")["items"]
            patch = Request("PATCH", f"{roles}/{name}", {"rules": [rule for part in parts for rule in part["rules"]]}, MERGE_PATCH)
            wait(lambda: self.admin.send(patch))

    def log_in(self, identity: Identity) -> Client:
        if identity.user == "system:anonymous":
            return self.admin.with_credentials()
        if identity.user.startswith("system:serviceaccount:"):
            namespace, name = identity.user.split(":")[2:]
            spec = {"expirationSeconds": 86400, "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name}}
            request = Request("POST", f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token", {"spec": spec})
            return self.admin.with_credentials(token=wait(lambda: self.admin.send(request))["status"]["token"])
        subject = (f"/O={identity.group}" if identity.group else "") + f"/CN={identity.user}"
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -days 2 -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
        file = self.pki / "identity.pem"
        file.write_text(output(*command.split(), "-subj", subject, cwd=self.pki, stderr=subprocess.DEVNULL))
        return self.admin.with_credentials(certificate=file)


def wait(send: Callable[[], Response]) -> Object:
    """Repeats a request while the server starts, or its caches lack what earlier requests stored."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (response := send()).ok:
        if response.code in (400, 409, 422) or time.monotonic() > deadline:
            sys.exit(f"setup failed: {response.code} {response.body.get('message')}")
        time.sleep(0.1)
    return response.body


def resource_of(path: str) -> str:
    """The collection, across namespaces, of the object at `path`."""
    return re.sub("/namespaces/[^/]+/", "/", collection_of(path))


def stored_facts(document: Object) -> Facts:
    fields = leaves(without_nulls(json.loads(VOLATILE_TEXT.sub("*", json.dumps(document)))))
    return {path: value for path, value in fields if value != {} and not VOLATILE_PATH.search(path)}


def response_facts(body: Object, view: str) -> Facts:
    """What a response discloses: which fixtures, or the result of a review."""
    if view == "rbac":
        return rbac_facts(body)
    if body.get("kind") == "SelfSubjectAccessReview":
        return {"allowed": body["status"]["allowed"]}
    if body.get("kind") == "SelfSubjectReview":
        return body["status"]["userInfo"]
    shown = [item.get("metadata", {}) for item in body.get("items") or [body]]
    return {"returned": sorted(f"{one.get('namespace', '')}/{one['name']}" for one in shown if LABEL in one.get("labels", {}))}
