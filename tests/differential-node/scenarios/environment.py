"""What a container sees of its variables, names, resolvers and privileges."""

import base64

from fixtures import variable
from pods import IDLE, container, ready
from stage import Stage, scenario


@scenario()
def variables_are_expanded_and_overridden(s: Stage) -> None:
    s.create("ConfigMap", "config", data={"A": "config", "B": "$(A)", "1.odd-name": "x"})
    values = [("A", "first"), ("C", "$(A) $(B) $$(A) $(LATER) $(FROM_IMAGE) $(KUBERNETES_SERVICE_PORT) $("), ("LATER", ""), ("A", "second")]
    env = [{"name": name, "value": value} for name, value in values]
    sources = [{"configMapRef": {"name": "config"}, "prefix": prefix} for prefix in ("", "P_")]
    image = s.image(Env=["PATH=/bin", "A=image", "FROM_IMAGE=1"], Entrypoint=["sh", "-c", IDLE], Cmd=["unused"])
    s.pod(container(image=image.reference, command=None, args=["$(A)", "$$(A)", "$(UNSET)"], env=env, envFrom=sources))
    s.wait(ready)
    s.note("command line", s.exec("cat /proc/1/cmdline"))


@scenario()
def variable_is_not_utf8(s: Stage) -> None:
    s.create("Secret", "secret", data={"A": base64.b64encode(b"a\xff\xfeb").decode()})
    s.pod(container(envFrom=[{"secretRef": {"name": "secret"}}]))
    s.wait(ready)
    s.note("bytes", s.exec('printf %s "$A" | xxd -p'))


@scenario()
def downward_variables(s: Stage) -> None:
    fields = ("metadata.uid", "metadata.labels['unset']", "spec.nodeName", "spec.serviceAccountName", "status.hostIPs", "status.podIPs")
    env = [variable(f"FIELD_{index}", fieldRef={"fieldPath": path}) for index, path in enumerate(fields)]
    env += [variable(name, resourceFieldRef={"resource": name}) for name in ("limits.cpu", "requests.cpu", "limits.memory", "requests.ephemeral-storage")]
    s.pod(container(env=env, resources={"requests": {"cpu": "10m"}, "limits": {"cpu": "1100m", "memory": "64Mi"}}))
    s.wait(ready)


@scenario()
def dns_config_is_merged(s: Stage) -> None:
    config = {"nameservers": [s.node.gateway], "searches": ["site.test", "extra.test."], "options": [{"name": "ndots", "value": "2"}]}
    s.pod(dnsConfig=config)
    s.pod(name="none", dnsPolicy="None", dnsConfig=config)
    s.wait(ready)
    s.wait(ready, pod="none")


@scenario()
def dns_config_exceeds_limits(s: Stage) -> None:
    s.pod(dnsConfig={"nameservers": [f"127.0.0.{index}" for index in (1, 2, 3)], "searches": [f"d{index}.test" for index in range(32)]})
    s.wait(ready)


@scenario()
def dns_policy_default(s: Stage) -> None:
    s.pod(dnsPolicy="Default")
    s.wait(ready)


@scenario()
def hosts_file_has_subdomain_and_aliases(s: Stage) -> None:
    s.pod(hostname="host", subdomain="sub", hostAliases=[{"ip": "127.0.0.2", "hostnames": ["a.test", "b.test"]}])
    s.wait(ready)


@scenario()
def host_network_uses_files_of_node(s: Stage) -> None:
    s.pod(hostNetwork=True, hostAliases=[{"ip": "127.0.0.2", "hostnames": ["a.test"]}])
    s.wait(ready)


@scenario()
def restricted_security_context(s: Stage) -> None:
    context = {"readOnlyRootFilesystem": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}}
    shared = {"runAsUser": 1000, "runAsGroup": 1001, "supplementalGroups": [1002], "seccompProfile": {"type": "RuntimeDefault"}}
    s.pod(container(securityContext=context), securityContext=shared, automountServiceAccountToken=False)
    s.wait(ready)
