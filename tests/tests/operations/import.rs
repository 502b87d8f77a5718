//! Imports the cluster of a real kube-apiserver on etcd.
//!
//! `make test` uses a recording, `tests/data/kubeadm.tar.gz`, whose keys were generated for it. With `PINTLE_CORPUS` (a
//! folder of manifests), the test first records a cluster with these, using the binaries that `make bench-api` builds.
//! With `PINTLE_RECORD`, it replaces the recording.

use std::collections::BTreeMap;

use pintle_tests::{free_ports, root, tool, tools};
use serde_json::Value;

use crate::operations::servers::{Servers, address, contains, refused};

/// As kubeadm writes them: RSA keys in PKCS #1.
const KEYS: &str = "mkdir -p old/pki; cd old/pki; for key in ca sa apiserver admin; do openssl genrsa -traditional -out $key.key 2048; done
    openssl req -x509 -new -key ca.key -subj /CN=kubernetes -days 36500 -out ca.crt
    sign() { openssl req -new -key $1.key -subj $2 -addext $3 | openssl x509 -req -CA ca.crt -CAkey ca.key -days 36500 -copy_extensions copy -out $1.crt; }
    sign apiserver /CN=kube-apiserver subjectAltName=IP:127.0.0.1,DNS:api.example.com
    sign admin /O=system:masters/CN=kubernetes-admin extendedKeyUsage=clientAuth
    cp ../../encryption.yaml ..";
const OBJECTS: &str = "
{apiVersion: v1, kind: Node, metadata: {name: old}, spec: {podCIDRs: [10.32.1.0/24], podCIDR: 10.32.1.0/24}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: kubeadm-config, namespace: kube-system},
 data: {ClusterConfiguration: 'networking: {podSubnet: 10.32.0.0/16}'}}
---
{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
 metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: default}}}
---
{apiVersion: v1, kind: Service, metadata: {name: outside}, spec: {type: NodePort, ports: [{port: 80, nodePort: 30080}]}}
---
{apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: web},
 spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}}
";

/// kubectl with the old administrator's certificate.
fn kubectl(servers: &Servers, api: &str, line: &str) -> pintle_tests::Ran {
    let tls = "--certificate-authority old/pki/ca.crt --tls-server-name api.example.com";
    let user = if line.contains("--token") {
        ""
    } else {
        "--client-certificate old/pki/admin.crt --client-key old/pki/admin.key"
    };
    servers.kubectl_as("/dev/null", &format!("--server https://{api} {tls} {user} {line}"))
}

/// The objects at `path` by namespace and name, without their revisions.
fn objects(servers: &Servers, api: &str, path: &str) -> Option<BTreeMap<String, Value>> {
    let mut list: Value = serde_json::from_str(&kubectl(servers, api, &format!("get --raw {path}")).stdout).ok()?;
    let keyed = std::mem::take(list["items"].as_array_mut()?).into_iter().map(|mut object| {
        object["metadata"]["resourceVersion"].take();
        (format!("{}/{}", object["metadata"]["namespace"], object["metadata"]["name"]), object)
    });
    Some(keyed.collect())
}

/// Leaves keys, snapshot, tokens and all objects of an upstream control plane in `old/`.
fn record(servers: &Servers) {
    servers.shell(KEYS).ok();
    let ports = free_ports(3);
    let (etcd, api) = (format!("http://127.0.0.1:{}", ports[0]), format!("127.0.0.1:{}", ports[2]));
    let line = format!(
        "--listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://127.0.0.1:{}",
        ports[1]
    );
    servers.spawn_with('e', &tool("sid", "etcd"), &line);
    let line = format!(
        "--etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {} --endpoint-reconciler-type none \
         --tls-cert-file old/pki/apiserver.crt --tls-private-key-file old/pki/apiserver.key --client-ca-file old/pki/ca.crt \
         --service-account-issuer https://kubernetes.default.svc.cluster.local --service-account-key-file old/pki/sa.key \
         --service-account-signing-key-file old/pki/sa.key --service-cluster-ip-range 10.96.0.0/12 --authorization-mode Node,RBAC \
         --allow-privileged --encryption-provider-config old/encryption.yaml \
         --disable-admission-plugins MutatingAdmissionWebhook,ValidatingAdmissionWebhook",
        ports[2]
    );
    servers.spawn_with('k', &tools().join("upstream/kube-apiserver"), &line);
    let run = |line: &str| kubectl(servers, &api, line);
    servers.until("kube-apiserver is ready", || run("get --raw /readyz").code == 0);
    let user = "{client-certificate: old/pki/admin.crt, client-key: old/pki/admin.key}";
    let cluster = format!("{{server: 'https://{api}', certificate-authority: old/pki/ca.crt}}");
    let context = "contexts: [{name: x, context: {cluster: x, user: x}}], current-context: x";
    servers.write(
        "upstream",
        &format!("---\n{{clusters: [{{name: x, cluster: {cluster}}}], users: [{{name: x, user: {user}}}], {context}}}"),
    );
    let line = "--kubeconfig upstream --service-account-private-key-file old/pki/sa.key --root-ca-file old/pki/ca.crt --secure-port 0 --leader-elect=false";
    servers.spawn_with('m', &tools().join("upstream/kube-controller-manager"), line);
    servers.until("the controllers run", || run("get serviceaccount default").code == 0);

    servers.write(
        "objects.yaml",
        &format!("{OBJECTS}---{}---{}", crate::operations::backups::LEDGER, crate::operations::backups::SHOP),
    );
    servers.until("the objects exist", || {
        run(&format!("apply -f objects.yaml -f {}", root().join("examples/web.yaml").display())).code == 0
    });
    if let Ok(corpus) = std::env::var("PINTLE_CORPUS") {
        // Twice, for what needs a namespace or CRD. Some sets have objects that every Kubernetes refuses.
        for _ in 0..2 {
            println!(
                "{} objects applied",
                run(&format!("apply --server-side --force-conflicts -R -f {corpus}")).stdout.lines().count()
            );
        }
    }
    let legacy = || run("get secret legacy -o go-template={{.data.token|base64decode}}");
    servers.until("the controllers have acted", || legacy().code == 0 && run("get pod ledger-0").code == 0);
    servers.write("old/tokens", &format!("{} {}", legacy().ok(), run("create token default --duration 500000h").ok()));
    servers.kill("m");

    let get = |path: &str| serde_json::from_str::<Value>(&run(&format!("get --raw {path}")).stdout).unwrap_or_default();
    let groups = get("/apis")["groups"].as_array().cloned().expect("groups");
    let roots = groups
        .iter()
        .filter_map(|group| Some(format!("/apis/{}", group["preferredVersion"]["groupVersion"].as_str()?)));
    let mut all = BTreeMap::new();
    for root in roots.chain(["/api/v1".to_owned()]) {
        for resource in get(&root)["resources"].as_array().into_iter().flatten() {
            let path = format!("{root}/{}", resource["name"].as_str().expect("name"));
            // Leases change until the snapshot is taken, and Events are not imported.
            let is_stored = resource["verbs"].as_array().is_some_and(|verbs| verbs.contains(&"watch".into()));
            if is_stored && !path.ends_with("/events") && !path.ends_with("/leases") {
                all.extend(objects(servers, &api, &path).filter(|found| !found.is_empty()).map(|found| (path, found)));
            }
        }
    }
    servers.write("old/objects.json", &serde_json::to_string(&all).expect("JSON"));
    servers.kill("k");
    servers
        .shell(&format!("{} --endpoints {etcd} snapshot save old/snapshot.db", tool("sid", "etcdctl").display()))
        .ok();
    servers.kill("e");
}

/// The recording is of Kubernetes 1.36. Like an upgraded kube-apiserver, pintle applies its defaults to what it reads.
fn add_newer_defaults(objects: &mut BTreeMap<String, Value>) {
    let stateful_sets = objects.get_mut("/apis/apps/v1/statefulsets").and_then(Value::as_object_mut).expect("recorded");
    for stateful_set in stateful_sets.values_mut() {
        stateful_set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = 1.into();
    }
}

/// The JSON pointers at which two documents differ.
fn differences(pointer: &str, old: &Value, new: &Value) -> Vec<String> {
    let keys: Vec<String> = match (old, new) {
        _ if old == new => return Vec::new(),
        (Value::Object(old), Value::Object(new)) => {
            old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))).cloned().collect()
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            return old
                .iter()
                .zip(new)
                .zip(0..)
                .flat_map(|((old, new), at)| differences(&format!("{pointer}/{at}"), old, new))
                .collect();
        }
        _ => return vec![format!("{pointer}: {:.80} → {:.80}", old.to_string(), new.to_string())],
    };
    keys.iter().flat_map(|key| differences(&format!("{pointer}/{key}"), &old[key], &new[key])).collect()
}

#[test]
fn every_object_of_a_kubeadm_cluster_is_equal_and_its_credentials_work() {
    let (servers, recording) = (Servers::new(), root().join("tests/data/kubeadm.tar.gz"));
    if std::env::var_os("PINTLE_RECORD").is_some() {
        record(&servers);
        servers.shell(&format!("GZIP=-9 tar -czf {} --owner 0 --group 0 old", recording.display())).ok();
    } else if std::env::var_os("PINTLE_CORPUS").is_some() {
        record(&servers);
    } else {
        servers.shell(&format!("tar -xzf {}", recording.display())).ok();
    }
    let machine = format!("--name a --address {} --directory a --data-dir a/data", address('a'));
    let import = |flags: &str| servers.run(&format!("import old/snapshot.db --pki old/pki {machine} {flags}"));
    let without_keys = import("");
    contains(&without_keys.stdout, "it cannot be decrypted");
    refused(without_keys, 4, "--skip-unsupported");
    let import = |flags: &str| import(&format!("--encryption-provider-config old/encryption.yaml {flags}"));
    refused(import("--service-cidr 10.43.0.0/16"), 2, "the Service kubernetes is at 10.96.0.1");
    refused(import("--cluster-cidr 10.244.0.0/16"), 2, "node old has the pod range");
    contains(&import("--dry-run").ok(), "cluster-cidr: 10.32.0.0/16");
    assert!(!servers.path("a/server.yaml").exists() && !servers.path("a/data/state").exists());
    let imported = import("");
    let revision = imported
        .stderr
        .split("revisions continue from ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .map(str::to_owned);
    imported.ok();
    servers.use_own_ports('a');
    servers.start("a");

    // At the revision of the import, before pintle's controllers have acted.
    let (api, query) =
        (servers.api('a'), format!("?resourceVersionMatch=Exact&resourceVersion={}", revision.expect("printed")));
    let mut expected = serde_json::from_str(&servers.read("old/objects.json")).expect("recorded");
    add_newer_defaults(&mut expected);
    let mut found = Vec::new();
    for (path, old) in &expected {
        let new = objects(&servers, &api, &format!("{path}{query}"));
        found.extend(differences(path, old, &serde_json::to_value(new).expect("JSON")));
    }
    println!(
        "{} objects of {} resources",
        expected.values().filter_map(Value::as_object).map(|it| it.len()).sum::<usize>(),
        expected.len()
    );
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found[..found.len().min(60)].join("\n"));

    let new_token = kubectl(&servers, &api, "create token default").ok();
    for token in servers.read("old/tokens").split_whitespace().chain([new_token.trim()]) {
        contains(
            &kubectl(&servers, &api, &format!("--token {token} auth whoami")).ok(),
            "system:serviceaccount:default:default",
        );
    }
    contains(
        &kubectl(&servers, &api, "create service nodeport second --tcp 80 --node-port 30080").fails(),
        "already allocated",
    );
    contains(&servers.at('a', "backup save").ok(), "-manual-");
    servers.kill("a");
    refused(servers.run("restore old/snapshot.db --directory a"), 2, "use `pintle import`");
}

#[test]
fn the_two_cas_of_k3s_are_both_trusted() {
    let servers = Servers::new();
    servers.shell(&format!("tar -xzf {}", root().join("tests/data/kubeadm.tar.gz").display())).ok();
    // As k3s writes them: P-256 keys in SEC 1.
    let keys = "mkdir tls; cd tls; cp ../old/pki/sa.key service.key; cp ../old/pki/ca.crt client-ca.crt
        openssl ecparam -name prime256v1 -genkey -noout -out server-ca.key
        openssl req -x509 -new -key server-ca.key -subj /CN=k3s-server-ca -out server-ca.crt";
    servers.shell(keys).ok();
    let machine = format!("--name a --address {} --directory a --data-dir a/data", address('a'));
    let import = format!("import old/snapshot.db --pki tls --skip-unsupported {machine}");
    servers.shell("cp tls/server-ca.key good.key; cp old/pki/ca.key tls/server-ca.key").ok();
    refused(servers.run(&import), 1, "does not belong to the CA certificate");
    servers.shell("cp good.key tls/server-ca.key").ok();
    servers.run(&import).ok();
    servers.use_own_ports('a');
    servers.start("a");
    let old_user = "--certificate-authority tls/server-ca.crt --client-certificate old/pki/admin.crt --client-key old/pki/admin.key";
    servers.kubectl_as("/dev/null", &format!("--server https://{} {old_user} get node old", servers.api('a'))).ok();
}
