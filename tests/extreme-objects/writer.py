"""Stores generated objects. Changes accumulate: each one that the API accepts is the starting point of the next."""

import collections
import json
from dataclasses import dataclass
from typing import TextIO

from catalog import Catalog, Object, Resource
from checks import wait_for
from generate import Generator
from mutations import changed, merge_patch
from rest import MERGE_PATCH, Request, Response

# Further attempts for a resource that has not accepted any change yet.
EXTRA_ATTEMPTS = 300
# Tried on every kind, because the typed structs have no default for a condition's time.
WITHOUT_TIME = {"conditions": [{"type": "WithoutTime", "status": "True", "reason": "A", "message": "m"}]}


@dataclass
class Stored:
    resource: Resource
    path: str
    # The sample's status, which a creation ignores.
    status: Object | None = None


class Writer:
    def __init__(self, catalog: Catalog, seed: int, journal: TextIO, findings: list[str]) -> None:
        self.catalog = catalog
        self.seed = seed
        self.journal = journal
        self.findings = findings
        self.stored: dict[str, Stored] = {}
        # Accepted changes, by resource and by whether they were to the status.
        self.accepted: collections.Counter[tuple[Resource, bool]] = collections.Counter()

    def create(self, sample: Object, namespace: str, attempts: int) -> Stored:
        """Tries changes in dry runs, and stores the result."""
        resource = wait_for(f"{sample['kind']} is served", lambda: self.catalog.find(sample))
        collection = resource.collection(sample["metadata"].get("namespace", namespace))
        path = f"{collection}/{sample['metadata']['name']}"
        generator = Generator(self.catalog.schemas, f"{self.seed} {path}")
        document = {key: value for key, value in sample.items() if key != "status"}
        # An object with few changes gets further in its controller, so their number varies.
        planned = generator.random.randint(1, attempts) if attempts else 0
        for attempt in range(planned + EXTRA_ATTEMPTS if attempts else 0):
            if attempt >= planned and self.accepted[resource, False]:
                break
            candidate = changed(document, *generator.change(document, self.catalog.schema[resource], False))
            if candidate != document and self.send(Request("POST", collection + "?dryRun=All", candidate)).ok:
                document = candidate
                self.accepted[resource, False] += 1

        response = self.send(Request("POST", collection, document))
        # A generated quota or LimitRange may forbid an object, or make it invalid.
        if not response.ok and (not attempts or response.code not in (403, 422)):
            self.findings.append(f"cannot create {path}: {response.body.get('message')}")
        stored = Stored(resource, path, sample.get("status"))
        if response.ok and attempts:
            self.stored[path] = stored
        return stored

    def update(self, stored: Stored, wave: int, attempts: int, in_status: bool) -> None:
        path = stored.path + ("/status" if in_status else "")
        generator = Generator(self.catalog.schemas, f"{self.seed} {path} {wave}")
        if in_status and wave == 0:
            for status in filter(None, (WITHOUT_TIME, stored.status)):
                self.send(Request("PATCH", path, {"status": status}, MERGE_PATCH))
        response = self.send(Request("GET", stored.path))
        document = response.body
        for attempt in range(attempts + EXTRA_ATTEMPTS):
            if response.code == 404 or (attempt >= attempts and self.accepted[stored.resource, in_status]):
                break
            document = {"status": {}, **document} if in_status else document
            field, value = generator.change(document, self.catalog.schema[stored.resource], in_status)
            if patch := merge_patch(document, changed(document, field, value)):
                response = self.send(Request("PATCH", path, patch, MERGE_PATCH))
                if response.ok:
                    document = response.body
                    self.accepted[stored.resource, in_status] += 1

    def send(self, request: Request) -> Response:
        response = self.catalog.client.send(request)
        has_failed = response.code == 0 or response.code >= 500
        if has_failed or (response.ok and request.method != "GET" and "dryRun" not in request.path):
            print(response.code, request.method, request.path, json.dumps(request.body), file=self.journal, flush=True)
        if response.code == 0:
            raise ConnectionError(f"{request.method} {request.path}: {response.body['message']}")
        if has_failed:
            self.findings.append(f"{request.method} {request.path}: {response.code} {response.body.get('message')}")
        return response
