"""A running control plane with everything that its scenarios share."""

from api_client import OUTAGE_SECONDS, Api, Failure
from cache import Cache
from clock import Clock
from kubelets import Kubelets
from objects import SHARED_NODE, owned_by, url
from planes import Plane

# Marks a namespace in which some writes of controllers are denied. The annotation with this key is a prefix of
# `OPERATION resource/subresource name`.
DENY = "example.com/deny"
DENIAL = f"""
    request.userInfo.username != 'system:kube-controller-manager' || !(
        request.operation + ' ' + request.resource.resource
        + (has(request.subResource) && request.subResource != '' ? '/' + request.subResource : '')
        + ' ' + (has(request.name) ? request.name : '')
    ).startsWith(namespaceObject.metadata.annotations['{DENY}'])
"""


class World:
    def __init__(self, plane: Plane) -> None:
        self.plane = plane
        self.api = Api(plane.kubeconfig)
        self.kubelets = Kubelets(self.api)
        self.cache = Cache(self.api, self.kubelets.notice)
        default = self.cache.scope("default")
        default.wait_for("the controllers to start", lambda: default.all("ServiceAccount"))

        self.clock = Clock(self.api, self.cache)
        self.kubelets.add_node(SHARED_NODE, {})
        self.add_denial_policy()
        self.wait_for_garbage_collector()

    def close(self) -> None:
        self.api.closed.set()
        self.clock.wake()

    def change_leader(self) -> None:
        self.plane.kill_leader()
        self.wait_for_garbage_collector()

    def wait_for_garbage_collector(self) -> None:
        """It is the last controller to start, because it lists every kind."""
        absent = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "absent", "uid": "0"}}
        self.api.must("POST", url("ConfigMap", "default"), {"metadata": {"name": "garbage"} | owned_by(absent)})
        deadline = self.clock.now + OUTAGE_SECONDS
        while self.api.call("GET", url("ConfigMap", "default", "garbage")).ok:
            if self.clock.now > deadline:
                raise Failure("the garbage collector did not start")
            self.clock.sleep()

    def add_denial_policy(self) -> None:
        rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"], "scope": "Namespaced"}
        marked = {"matchExpressions": [{"key": DENY, "operator": "Exists"}]}
        policy = {"matchConstraints": {"resourceRules": [rule], "namespaceSelector": marked}, "validations": [{"expression": DENIAL, "message": "denied", "reason": "Forbidden"}]}
        binding = {"policyName": "deny", "validationActions": ["Deny"]}
        self.api.must("POST", url("ValidatingAdmissionPolicy"), {"metadata": {"name": "deny"}, "spec": policy})
        self.api.must("POST", url("ValidatingAdmissionPolicyBinding"), {"metadata": {"name": "deny"}, "spec": binding})
