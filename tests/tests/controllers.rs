//! Controllers and volume sources that need only the API and one node: trust bundles, pod certificates, storage version
//! migration, garbage collection, device taints and the `Unused` condition of PVCs.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers};
use rcgen::{CertificateParams, CertificateSigningRequestParams, Issuer, KeyPair};
use serde_json::{Value, json};

const IMAGE: &str = "pintle.local/busybox:1";

#[test]
fn controllers_act_on_a_real_node() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("controllers", &["--port", "0", "--servers", "1", "--agents", "1"]);
    a_pod_gets_its_certificate_and_trust_anchors(&cluster);
    a_migration_rewrites_custom_resources(&cluster);
    dependents_survive_a_crd_upgrade_until_their_owner_is_deleted(&cluster);
    a_device_taint_rule_evicts_a_pod(&cluster);
    a_claim_says_when_it_is_unused(&cluster);
}

#[test]
#[ignore = "takes eight minutes; `make operations` runs it"]
fn a_pod_certificate_is_renewed_and_survives_a_denial() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("renewal", &["--port", "0", "--servers", "1", "--agents", "1"]);
    let unanswered = |pod: &str| {
        cluster.until(&format!("a request for {pod}"), 480, || {
            let requests = read(&cluster, "podcertificaterequests");
            let is_open = |one: &&Value| one["spec"]["podName"] == pod && one["status"]["conditions"].is_null();
            let found = requests["items"].as_array()?.iter().find(is_open).cloned();
            found.or_else(|| (std::thread::park_timeout(Duration::from_secs(3)), None).1)
        })
    };
    let file = |pod: &str, path: &str| cluster.kubectl(&["exec", pod, "--", "cat", path]).ok().trim().to_owned();
    let [(_, old_key), (kept, _)] = ["renewed", "denied"].map(|pod| {
        let own = json!({"signerName": "example.com/pods", "keyType": "ECDSAP256", "keyPath": "key", "certificateChainPath": "chain"});
        run_with(&cluster, pod, json!({"projected": {"sources": [{"podCertificate": own}]}}));
        let chain = issue(&cluster, &unanswered(pod));
        wait(&cluster, &format!("pod/{pod}"), "condition=Ready");
        (chain, file(pod, "/v/key"))
    });

    let renewed = issue(&cluster, &unanswered("renewed"));
    let request =
        format!("podcertificaterequest/{}", unanswered("denied")["metadata"]["name"].as_str().expect("a name"));
    let denied = json!({"type": "Denied", "status": "True", "reason": "Policy", "message": "not today", "lastTransitionTime": Timestamp::now()});
    write_status(&cluster, &request, json!({"conditions": [denied]}));
    cluster.until("the new certificate", 120, || (file("renewed", "/v/chain") == renewed.trim()).then_some(()));
    assert_ne!(file("renewed", "/v/key"), old_key);
    cluster.until("the Event of the denial", 120, || {
        let events = cluster.kubectl(&["events", "--for=pod/denied"]).ok();
        (events.contains("CertificateRefreshFailed") && events.contains("not today")).then_some(())
    });
    assert_eq!(file("denied", "/v/chain"), kept.trim());
}

fn apply(cluster: &Cluster, (api_version, kind, name): (&str, &str, &str), spec: Value) {
    let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec});
    cluster.kubectl_with(&["apply", "-f", "-"], &object.to_string()).ok();
}

fn read(cluster: &Cluster, object: &str) -> Value {
    serde_json::from_str(&cluster.kubectl(&["get", object, "-o", "json"]).ok()).expect("JSON")
}

fn wait(cluster: &Cluster, object: &str, what: &str) {
    cluster.kubectl(&["wait", object, &format!("--for={what}"), "--timeout=60s"]).ok();
}

fn write_status(cluster: &Cluster, object: &str, status: Value) {
    let patch = json!({"status": status}).to_string();
    cluster.kubectl(&["patch", object, "--subresource=status", "--type=merge", "-p", &patch]).ok();
}

/// Creates a pod that mounts `volume` at `/v`.
fn run_with(cluster: &Cluster, name: &str, mut volume: Value) {
    volume["name"] = "v".into();
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let container = json!({"name": "c", "image": IMAGE, "command": ["sleep", "1000"], "volumeMounts": mounts});
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": [volume]});
    apply(cluster, ("v1", "Pod", name), spec);
}

/// Acts as the signer of `request`, and returns the certificate. It is backdated, and due for renewal, as early as the
/// API allows: in about five minutes.
fn issue(cluster: &Cluster, request: &Value) -> String {
    let stub = STANDARD.decode(request["spec"]["stubPKCS10Request"].as_str().expect("a stub")).expect("base64");
    let mut wanted = CertificateSigningRequestParams::from_der(&stub.into()).expect("a PKCS#10 request");
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() - 280;
    let at = |offset: u64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now + offset);
    let text = |offset: u64| Timestamp::from_second(at(offset).unix_timestamp()).expect("a time").to_string();
    (wanted.params.not_before, wanted.params.not_after) = (at(0), at(3600));
    let issuer = Issuer::new(
        CertificateParams::default(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
    );
    let chain = wanted.signed_by(&issuer).expect("a certificate").pem();
    let issued = json!({"type": "Issued", "status": "True", "reason": "Signed", "lastTransitionTime": text(0)});
    let status = json!({"conditions": [issued], "certificateChain": chain,
        "notBefore": text(0), "beginRefreshAt": text(600), "notAfter": text(3600)});
    let name = request["metadata"]["name"].as_str().expect("a name");
    write_status(cluster, &format!("podcertificaterequest/{name}"), status);
    chain
}

fn a_pod_gets_its_certificate_and_trust_anchors(cluster: &Cluster) {
    let roots = json!({"signerName": "kubernetes.io/kube-apiserver-serving", "labelSelector": {}, "path": "roots"});
    let own = json!({"signerName": "example.com/pods", "keyType": "ED25519", "maxExpirationSeconds": 3600,
        "userAnnotations": {"example.com/role": "web"},
        "keyPath": "key", "certificateChainPath": "chain", "credentialBundlePath": "both"});
    run_with(
        cluster,
        "tls",
        json!({"projected": {"sources": [{"clusterTrustBundle": roots}, {"podCertificate": own}]}}),
    );
    let first_request = || read(cluster, "podcertificaterequests")["items"].get(0).cloned();
    let request = cluster.until("the node requests a certificate", 60, first_request);
    let (spec, pod) = (&request["spec"], read(cluster, "pod/tls"));
    assert_eq!((&spec["podUID"], &spec["maxExpirationSeconds"]), (&pod["metadata"]["uid"], &json!(3600)));
    assert_eq!(spec["unverifiedUserAnnotations"], own["userAnnotations"]);
    assert_eq!(pod["status"]["phase"], "Pending", "the pod waits for its certificate");

    let chain = issue(cluster, &request);
    wait(cluster, "pod/tls", "condition=Ready");
    let file = |path: &str| cluster.kubectl(&["exec", "tls", "--", "cat", path]).ok().trim().to_owned();
    assert_eq!(file("/v/chain"), chain.trim());
    assert_eq!(file("/v/both"), format!("{}\n{}", file("/v/key"), chain.trim()));
    let key = KeyPair::from_pem(&file("/v/key")).expect("PKCS#8");
    let stub = STANDARD.decode(spec["stubPKCS10Request"].as_str().expect("a stub")).expect("base64");
    assert!(stub.windows(key.public_key_raw().len()).any(|part| part == key.public_key_raw()), "another key");
    assert_eq!(file("/v/roots"), file("/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"));
    assert!(file("/proc/mounts").contains("tmpfs /v "), "the key is not written to disk");
}

fn a_migration_rewrites_custom_resources(cluster: &Cluster) {
    let define = |storage: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let versions = ["v1", "v2"]
            .map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema}));
        let names = json!({"plural": "things", "kind": "Thing"});
        let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
        apply(cluster, ("apiextensions.k8s.io/v1", "CustomResourceDefinition", "things.example.com"), spec);
        wait(cluster, "crd/things.example.com", "condition=Established");
    };
    let stored = || cluster.etcdctl(&["get", "--prefix", "--print-value-only", "/registry/example.com/things/"]).ok();
    let stored_versions = || read(cluster, "crd/things.example.com")["status"]["storedVersions"].take();
    define("v1");
    apply(cluster, ("example.com/v1", "Thing", "a"), json!({}));
    define("v2");
    assert!(stored().contains(r#""apiVersion":"example.com/v1""#));
    assert_eq!(stored_versions(), json!(["v1", "v2"]));

    let spec = json!({"resource": {"group": "example.com", "resource": "things"}});
    apply(cluster, ("storagemigration.k8s.io/v1", "StorageVersionMigration", "things"), spec);
    wait(cluster, "storageversionmigration/things", "condition=Succeeded");
    assert!(stored().contains(r#""apiVersion":"example.com/v2""#), "{}", stored());
    assert_eq!(stored_versions(), json!(["v2"]));
}

fn dependents_survive_a_crd_upgrade_until_their_owner_is_deleted(cluster: &Cluster) {
    let serve_only = |version: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let versions = ["v1", "v2"]
            .map(|name| json!({"name": name, "served": name == version, "storage": name == version, "schema": schema}));
        let names = json!({"plural": "shops", "kind": "Shop"});
        let spec = json!({"group": "example.org", "scope": "Namespaced", "names": names, "versions": versions});
        apply(cluster, ("apiextensions.k8s.io/v1", "CustomResourceDefinition", "shops.example.org"), spec);
        wait(cluster, "crd/shops.example.org", "condition=Established");
    };
    let create_dependent = |kind: &str, name: &str, version: &str, uid: &Value| {
        let owner = json!({"apiVersion": format!("example.org/{version}"), "kind": "Shop", "name": name, "uid": uid});
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "ownerReferences": [owner]}});
        cluster.kubectl_with(&["create", "-f", "-"], &object.to_string()).ok();
    };
    // Only a collector that watches Shops in this version finds the garbage among them. It may list the first one.
    let wait_for_collector = |version: &str| {
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "missing"});
        let metadata = json!({"name": "garbage", "ownerReferences": [owner]});
        let garbage = json!({"apiVersion": format!("example.org/{version}"), "kind": "Shop", "metadata": metadata});
        let shops = format!("/apis/example.org/{version}/namespaces/default/shops");
        for _ in 0..2 {
            cluster.kubectl_with(&["create", "--raw", &shops, "-f", "-"], &garbage.to_string()).ok();
            cluster.until("the garbage is collected", 60, || {
                let list = cluster.kubectl(&["get", "--raw", &shops]).ok();
                (!list.contains("garbage")).then_some(())
            });
        }
    };
    let is_intact = |object: &str| read(cluster, object)["metadata"]["deletionTimestamp"].is_null();

    serve_only("v1");
    apply(cluster, ("example.org/v1", "Shop", "books"), json!({}));
    let uid = read(cluster, "shops.example.org/books")["metadata"]["uid"].take();
    create_dependent("ConfigMap", "books", "v1", &uid);
    create_dependent("Namespace", "books", "v1", &uid);
    wait_for_collector("v1");

    serve_only("v2");
    wait_for_collector("v2");
    assert!(is_intact("configmap/books"));

    cluster.kubectl(&["delete", "crd/shops.example.org"]).ok();
    wait(cluster, "configmap/books", "delete");
    assert!(is_intact("namespace/books"), "a namespaced owner cannot own a Namespace");
    cluster.until("the Event of the invalid reference", 60, || {
        cluster.kubectl(&["events", "--all-namespaces"]).ok().contains("OwnerRefInvalidNamespace").then_some(())
    });
}

fn a_device_taint_rule_evicts_a_pod(cluster: &Cluster) {
    const API: &str = "resource.k8s.io/v1";
    apply(cluster, (API, "DeviceClass", "gpu"), json!({}));
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let slice = json!({"driver": "gpu.example.com", "nodeName": "w1", "pool": pool, "devices": [{"name": "d"}]});
    apply(cluster, (API, "ResourceSlice", "gpus"), slice);
    let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu"}}]);
    apply(cluster, (API, "ResourceClaim", "gpu"), json!({"devices": {"requests": requests}}));
    let claims = json!([{"name": "gpu", "resourceClaimName": "gpu"}]);
    apply(
        cluster,
        ("v1", "Pod", "gpu"),
        json!({"containers": [{"name": "c", "image": IMAGE}], "resourceClaims": claims}),
    );
    wait(cluster, "pod/gpu", "condition=PodScheduled");

    let taint = |effect: &str| {
        let selector = json!({"driver": "gpu.example.com", "pool": "p", "device": "d"});
        apply(
            cluster,
            (API, "DeviceTaintRule", "hot"),
            json!({"deviceSelector": selector, "taint": {"key": "hot", "effect": effect}}),
        );
    };
    let reports = |want: &str| {
        let message = || read(cluster, "devicetaintrule/hot")["status"]["conditions"][0]["message"].take();
        cluster.until(want, 60, || (message() == want).then_some(()));
    };
    taint("None");
    reports("1 pod would be evicted if the effect was NoExecute.");
    assert_eq!(read(cluster, "pod/gpu")["metadata"]["deletionTimestamp"], Value::Null);
    taint("NoExecute");
    wait(cluster, "pod/gpu", "delete");
    reports("No pod needs to be evicted.");
}

fn a_claim_says_when_it_is_unused(cluster: &Cluster) {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    apply(cluster, ("v1", "PersistentVolumeClaim", "data"), spec);
    run_with(cluster, "user", json!({"persistentVolumeClaim": {"claimName": "data"}}));
    wait(cluster, "pvc/data", "condition=Unused=False");
    cluster.kubectl(&["delete", "pod/user"]).ok();
    wait(cluster, "pvc/data", "condition=Unused");
}
