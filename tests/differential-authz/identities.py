"""Who sends the requests, and the roles of each."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from fixtures import CLIENT_SIGNER, RBAC, Object, grant, make, merged, rule

AUTHENTICATION = "authentication.k8s.io"
CERTIFICATES = "certificates.k8s.io"
WRITE = "create update patch delete"


@dataclass
class Identity:
    name: str
    # The default is `name`. Service accounts get a token that is bound to the pod of their name, others a certificate.
    user: str = ""
    group: str = ""
    # A built-in ClusterRole, or the rules of a custom one.
    role: str = ""
    rules: list[Object] = field(default_factory=list)
    # Where the role is bound; empty for the whole cluster.
    namespace: str = ""

    def __post_init__(self) -> None:
        self.user = self.user or self.name

    def objects(self) -> Iterator[Object]:
        unlabelled = {"metadata": {"labels": None}}
        name = f"identity-{self.name}"
        if self.rules:
            yield merged(make("ClusterRole", name, rules=self.rules), unlabelled)
        if self.rules or self.role:
            kind = "RoleBinding" if self.namespace else "ClusterRoleBinding"
            yield merged(make(kind, f"{self.namespace}/{name}", **grant(self.role or name, self.user)), unlabelled)


def constrained(mode: str, resources: str, *names: str) -> list[Object]:
    return [
        rule(f"impersonate:{mode}", AUTHENTICATION, resources, *names),
        rule(f"impersonate-on:{mode}:get", "", "pods"),
        rule(f"impersonate-on:{mode}:create", AUTHENTICATION, "selfsubjectreviews"),
    ]


SUBRESOURCES = "*/status */scale */finalize */approval */resize */ephemeralcontainers */binding */eviction */token */exec */log */proxy"
# These send every request of the matrix.
GENERAL = [
    Identity("anonymous", "system:anonymous"),
    Identity("nobody"),
    Identity("cluster-admin", role="cluster-admin"),
    Identity("owner", role="cluster-admin", namespace="a"),
    *(Identity(role, role=role, namespace="a") for role in ("admin", "edit", "view")),
    Identity("scheduler", "system:kube-scheduler"),
    Identity("by-name", rules=[rule("get list watch create update patch delete deletecollection", "*", "*", "x", "n1", "new")]),
    Identity("getter", rules=[rule("get", "*", "*")]),
    Identity("lister", rules=[rule("list", "*", "*")], namespace="a"),
    Identity("updater", rules=[rule("update patch", "*", "*")], namespace="a"),
    Identity("subresources", rules=[rule("create update patch", "*", SUBRESOURCES)]),
    Identity("account", "system:serviceaccount:a:n2", rules=[rule("watch create delete", "", "pods secrets configmaps namespaces")], namespace="a"),
    Identity("node", "system:node:n1", "system:nodes"),
    # Only NodeRestriction limits this one.
    Identity("node-with-rbac", "system:node:n2", "system:nodes", role="cluster-admin"),
]
FALSE_NODES = [Identity("node-without-group", "system:node:n1"), Identity("node-without-name", "system:node:", "system:nodes", role="system:node")]
ROLE_WRITER = [rule(WRITE, RBAC, "*"), rule("get", "", "pods */status"), rule("get", "", "configmaps", "x"), {"verbs": ["get"], "nonResourceURLs": ["/a/*"]}]
ROLE_WRITERS = [
    Identity("role-writer", rules=ROLE_WRITER),
    Identity("escalator", rules=[*ROLE_WRITER, rule("escalate", RBAC, "*")]),
    Identity("named-escalator", rules=[*ROLE_WRITER, rule("escalate", RBAC, "*", "x", "new")]),
    Identity("binder", rules=[*ROLE_WRITER, rule("bind", RBAC, "clusterroles", "x", "missing")]),
]
CSR_WRITER = rule(WRITE, CERTIFICATES, "*")
CSR_WRITERS = [
    Identity("csr-writer", rules=[CSR_WRITER, rule("approve sign", CERTIFICATES, "signers", "example.com/*")]),
    Identity("approver", rules=[CSR_WRITER, rule("approve", CERTIFICATES, "signers", CLIENT_SIGNER)]),
    Identity("signer", rules=[CSR_WRITER, rule("sign", CERTIFICATES, "signers", "kubernetes.io/*")]),
]
IMPERSONATORS = [
    Identity("impersonator", rules=[rule("impersonate", "", "users groups", "view", "system:node:n1", "system:nodes", "system:anonymous")]),
    Identity("as-user", rules=constrained("user-info", "users", "view")),
    Identity("as-anybody", rules=constrained("user-info", "*")),
    Identity("as-account", rules=constrained("serviceaccount", "serviceaccounts")),
    Identity("as-node", rules=constrained("arbitrary-node", "nodes", "n2")),
    Identity("as-own-node", "system:serviceaccount:a:n1", rules=constrained("associated-node", "nodes")),
]
MONITOR = Identity("monitor", group="system:monitoring")
IDENTITIES = {one.name: one for one in [*GENERAL, *FALSE_NODES, *ROLE_WRITERS, *CSR_WRITERS, *IMPERSONATORS, MONITOR]}


def named(names: str) -> list[Identity]:
    return [IDENTITIES[name] for name in names.split()]
