//! Restores of one namespace: what comes back, and what is left after a failure or a crash. `tests/namespace_restore`
//! covers the data of volumes, with real containers.

use std::net::TcpListener;

use pintle_tests::pintle;
use serde_json::{Value, json};

use crate::operations::backups::SHOP;
use crate::operations::servers::{Servers, contains, now, refused};

/// Adds to [`SHOP`] what shapes its pods.
const RULES: &str = "
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default, namespace: shop},
 imagePullSecrets: [{name: registry}], automountServiceAccountToken: false}
---
{apiVersion: v1, kind: LimitRange, metadata: {name: defaults, namespace: shop},
 spec: {limits: [{type: Container, default: {memory: 64Mi}}]}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: pods, namespace: shop}, spec: {hard: {pods: 4}}}
";

const PAUSED: &str = "ControllersPaused";

fn get(servers: &Servers, name: char, what: &str, path: &str) -> String {
    servers.kubectl(name, &format!("-n shop get {what} -o jsonpath={path}")).stdout
}

fn count_pods(servers: &Servers, name: char) -> usize {
    get(servers, name, "pods", "{.items[*].kind}").split_whitespace().count()
}

/// The reason of the condition that shows an unfinished restore.
fn restore_state(servers: &Servers, name: char) -> String {
    get(servers, name, "namespace shop", "{.status.conditions[*].reason}")
}

/// Applies [`SHOP`], deletes its namespace, and returns the command that restores it.
fn lose_shop(servers: &Servers) -> String {
    servers.apply('a', SHOP);
    servers.until("the workload is up", || {
        count_pods(servers, 'a') == 2 && get(servers, 'a', "pvc orders", "{.status.phase}") == "Bound"
    });
    let restore = format!("restore --namespace shop --to {}", now());
    servers.kubectl('a', "delete namespace shop").ok();
    restore
}

/// Has the creation of `resource` wait for a webhook at `target`, until the configuration `gate` is deleted.
fn add_webhook(servers: &Servers, resource: &str, target: &Value) {
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": [resource]});
    let webhook = json!({"name": "gate.example.com", "clientConfig": target, "rules": [rule], "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "timeoutSeconds": 30});
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "gate"}, "webhooks": [webhook]});
    servers.apply('a', &configuration.to_string());
}

fn remove_webhook(servers: &Servers, name: char) {
    servers.until("the webhook is removed", || {
        servers.kubectl(name, "delete validatingwebhookconfiguration gate --ignore-not-found").code == 0
    });
}

/// Runs `line` in the background, as the process `R`.
fn start_restore(servers: &Servers, name: char, line: &str) {
    servers.spawn_with('R', &pintle(), &format!("{line} --kubeconfig {name}/admin.kubeconfig"));
}

#[test]
fn deleted_namespace_comes_back() {
    let servers = Servers::found("a", "security: {encryption-provider-config: HOME/encryption.yaml}");
    servers.apply('a', SHOP);
    let get = |what: &str, path: &str| servers.kubectl('a', &format!("-n shop get {what} -o jsonpath={path}")).stdout;
    let owner = format!(
        r#"{{"apiVersion":"example.com/v1","kind":"Cart","name":"ann","uid":"{}"}}"#,
        get("cart ann", "{..uid}")
    );
    servers.kubectl('a', &format!(r#"-n shop patch secret db -p {{"metadata":{{"ownerReferences":[{owner}]}}}}"#)).ok();
    let is_settled = || get("pods", "{.items[*].kind}") == "Pod Pod" && get("pvc orders", "{.status.phase}") == "Bound";
    servers.until("the workload is up", is_settled);
    let state = || {
        let fields = ["metadata.name", "data", "spec.clusterIP", "spec.replicas", "spec.volumeName", "spec.items"];
        get(
            "secrets,services,pvc,deployments,replicasets,jobs,carts",
            &fields.map(|it| format!("{{.items[*].{it}}};")).concat(),
        )
    };
    let (before, moment) = (state(), now());
    contains(&before, "aHVudGVyMg==");
    servers.kubectl('a', "-n shop scale deployment web --replicas 5").ok();
    let restore = format!("restore --namespace shop --to {moment}");
    let differences = servers.at('a', &format!("{restore} --dry-run")).ok();
    assert!(
        differences.lines().any(|line| line.starts_with("deployment/web") && line.ends_with("spec.replicas")),
        "{differences}"
    );

    servers.kubectl('a', "delete namespace shop").ok();
    contains(&servers.at('a', &format!("{restore} --dry-run")).ok(), "with its retained volume");
    servers.kubectl('a', "get namespace shop").fails();
    refused(servers.at('a', &format!("restore --namespace other --to {moment}")), 1, "did not exist at");
    servers.at('a', &restore).ok();
    servers.until("the workload is up again", is_settled);
    assert_eq!(state(), before);
    assert_eq!(get("secret db", "{..ownerReferences[0].uid}"), get("cart ann", "{..uid}"));
    assert!(!servers.at('a', &restore).ok().contains("created"), "a second run has nothing to do");
}

#[test]
fn restored_objects_keep_their_metadata_and_pods_their_settings() {
    let servers = Servers::found("a", "");
    let kubectl = |line: &str| servers.kubectl('a', &format!("-n shop {line}")).ok();
    let get = |what: &str, path: &str| get(&servers, 'a', what, path);
    servers.kubectl('a', "create namespace shop").ok();
    servers.apply('a', RULES);
    servers.until("the quota is counted", || get("quota pods", "{.status.used.pods}") == "0");
    servers.apply('a', SHOP);

    let apply = |data: &str| {
        let object = format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: settings}}, data: {data}}}");
        servers.write("settings.yaml", &object);
        kubectl("apply --server-side --validate=false -f settings.yaml");
    };
    apply("{colour: red, size: large}");
    kubectl(r#"patch cart ann --type merge -p {"status":{"paid":true}}"#);
    kubectl("create job migrate --image i");
    servers.until("the Job has a pod", || count_pods(&servers, 'a') == 3);
    kubectl("scale deployment web --replicas 9");
    servers.until("the quota is used up", || count_pods(&servers, 'a') == 4);

    let pod_settings = || {
        let path = "{.items[0].spec.imagePullSecrets}{.items[0].spec.containers}{.items[0].spec.volumes}";
        get("pods -l app=web", path)
    };
    let managers = || get("secret/db configmap/settings cart/ann --show-managed-fields", "{..managedFields}");
    let before = (pod_settings(), managers());
    contains(&before.0, "64Mi");
    let restore = format!("restore --namespace shop --to {}", now());

    let pod = get("pods -l job-name=migrate", "{.items[0].metadata.name}");
    kubectl(&format!(r#"patch pod {pod} --subresource status -p {{"status":{{"phase":"Succeeded"}}}}"#));
    kubectl("wait --for condition=Complete job/migrate --timeout 120s");
    servers.kubectl('a', "delete namespace shop").ok();

    contains(&servers.at('a', &restore).ok(), "it completed after that time");
    servers.until("the quota is used up again", || get("quota pods", "{.status.used.pods}") == "4");
    servers.until("the ReplicaSet is refused more", || get("replicasets", "{..conditions}").contains("exceeded quota"));
    assert_eq!(count_pods(&servers, 'a'), 4);
    assert_eq!((pod_settings(), managers()), before);
    assert_eq!(get("jobs", "{.items[*].metadata.name}"), "import");
    assert_eq!(get("cart ann", "{.status.paid}"), "true");
    assert_eq!(get("replicasets", "{.items[*].metadata.ownerReferences[*].uid}"), get("deployment web", "{..uid}"));
    apply("{colour: blue}");
    assert_eq!(get("configmap settings", "{.data}"), r#"{"colour":"blue"}"#);
    servers.until("the restore is no longer shown", || restore_state(&servers, 'a').is_empty());

    // In a namespace that exists, running workloads are left alone.
    let old = get("replicasets", "{.items[0].metadata.name}");
    let restore = format!("restore --namespace shop --to {}", now());
    kubectl("set image deployment/web m=j");
    kubectl(&format!("delete replicaset/{old} serviceaccount/default secret/db"));
    servers.until("the account is made again", || !get("serviceaccount default", "{..uid}").is_empty());

    contains(&servers.at('a', &restore).ok(), "its controller exists");
    assert_eq!(get("replicasets", "{..image}"), "j");
    assert_eq!(get("serviceaccount default", "{.imagePullSecrets[0].name}"), "registry");
    assert_eq!(get("secret db", "{.data.password}"), "aHVudGVyMg==");
}

#[test]
fn controllers_stay_paused_across_a_crash_of_the_restoring_leader() {
    let servers = Servers::found("abc", "");
    let restore = lose_shop(&servers);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    add_webhook(&servers, "deployments", &json!({"url": format!("https://{}", silent.local_addr().expect("bound"))}));

    let mut leaders = String::new();
    servers.until("there is a leader", || {
        leaders = servers.names('a', "leader");
        leaders.len() == 1
    });
    let leader = leaders.remove(0);
    let other = if leader == 'a' { 'b' } else { 'a' };
    start_restore(&servers, leader, &restore);
    servers.until("a workload is written", || !get(&servers, other, "replicasets", "{..uid}").is_empty());
    servers.kill(&leader.to_string());
    contains(&servers.exits('R'), "restore namespace shop --to");

    remove_webhook(&servers, other);
    servers.kubectl(other, "create deployment elsewhere --image i").ok();
    servers
        .until("the new leader's controllers work", || !servers.kubectl(other, "get pods -o name").stdout.is_empty());
    assert_eq!((restore_state(&servers, other).as_str(), count_pods(&servers, other)), (PAUSED, 0));
    refused(servers.at(other, "restore --namespace shop --to latest"), 1, "has not finished; continue it with --to");

    servers.at(other, &restore).ok();
    servers
        .until("the pods are back", || count_pods(&servers, other) == 2 && restore_state(&servers, other).is_empty());
    let owner = get(&servers, other, "replicasets", "{.items[*].metadata.ownerReferences[*].uid}");
    assert_eq!(owner, get(&servers, other, "deployment web", "{..uid}"));
    let all = "namespace/shop secret/db pvc/orders deployment/web --show-managed-fields";
    assert!(!get(&servers, other, all, "{..manager}").contains("pintle-restore"));
}

#[test]
fn no_workload_is_restored_without_its_secret() {
    let servers = Servers::found("a", "");
    let restore = lose_shop(&servers);
    add_webhook(&servers, "secrets", &json!({"service": {"namespace": "default", "name": "absent"}}));

    refused(servers.at('a', &restore), 1, "controllers stay paused");
    assert_eq!(get(&servers, 'a', "deployments,replicasets,jobs,carts", "{..uid}"), "");
    assert_eq!(restore_state(&servers, 'a'), PAUSED);

    // An expired pause frees the controllers, and the restore still shows as unfinished.
    servers.kubectl('a', "annotate namespace shop --overwrite pintle.io/paused-until=2020-01-01T00:00:00Z").ok();
    servers.until("the pause has ended", || restore_state(&servers, 'a') == "ControllersRunning");

    refused(servers.at('a', &format!("{restore} --skip secret/bd")), 1, "names no object");
    servers.at('a', &format!("{restore} --skip secret/db")).ok();
    servers.until("the pods are back", || count_pods(&servers, 'a') == 2 && restore_state(&servers, 'a').is_empty());
}

#[test]
fn dry_run_does_not_name_what_the_caller_cannot_read() {
    let servers = Servers::found("a", "");
    let restore = lose_shop(&servers);
    let rules = json!([
        {"nonResourceURLs": ["/pintle/v1/cluster/restores"], "verbs": ["post"]},
        {"apiGroups": ["pintle.io"], "resources": ["restores"], "verbs": ["administer"]},
        {"apiGroups": ["", "apps"], "resources": ["namespaces", "deployments"], "verbs": ["get"]},
    ]);
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": {"name": "restorer"}, "rules": rules});
    servers.apply('a', &role.to_string());
    servers.write("ann", &servers.at('a', "user add ann --role restorer").ok());

    let mut output = String::new();
    servers.until("the role applies", || {
        let ran = servers.run(&format!("{restore} --dry-run --kubeconfig ann"));
        output = ran.stdout + &ran.stderr;
        output.contains("deployment/")
    });
    contains(&output, "secret/*");
    assert!(!output.contains("secret/db"), "{output}");
}

/// Objects whose status, or stored version, the cluster cannot compute again.
const REMEMBERED: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: report, namespace: shop},
 spec: {schedule: '* * * * *', concurrencyPolicy: Forbid,
        jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: main, image: busybox}]}}}}}}
---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: widgets.example.com},
 spec: {group: example.com, scope: Namespaced, names: {plural: widgets, kind: Widget}, versions: [
   {name: v1beta1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}},
   {name: v1, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}]}}
";

#[test]
fn pool_addresses_active_jobs_and_resources_of_a_retired_version_come_back() {
    let servers = Servers::new();
    servers.init("a", "");
    servers.edit('a', "load-balancer-pool: []", "load-balancer-pool: [192.0.2.200-192.0.2.209]");
    servers.start("a");
    servers.apply('a', REMEMBERED);
    servers.kubectl('a', "wait --for=condition=Established crd/widgets.example.com").ok();
    servers.apply('a', "{apiVersion: example.com/v1, kind: Widget, metadata: {name: old, namespace: shop}}");
    let retired = REMEMBERED.replace("served: true, storage: true", "served: false, storage: off");
    servers.apply('a', &retired.replace("storage: false", "storage: true").replace("storage: off", "storage: false"));

    let address = |name: &str| get(&servers, 'a', &format!("service {name}"), "{.status.loadBalancer.ingress[0].ip}");
    for name in ["web", "db", "admin"] {
        servers.kubectl('a', &format!("-n shop create service loadbalancer {name} --tcp=80")).ok();
        servers.until("the Service has an address", || !address(name).is_empty());
    }
    let active = || get(&servers, 'a', "cronjob report", "{.status.active[*].uid}");
    servers.until("a Job runs", || !active().is_empty());
    let restore = format!("restore --namespace shop --to {}", now());
    servers.kubectl('a', "delete namespace shop").ok();

    servers.kubectl('a', "create service loadbalancer other --tcp=80").ok();
    servers.kubectl('a', "wait --for=jsonpath={.status.loadBalancer.ingress[0].ip}=192.0.2.200 service/other").ok();
    add_webhook(&servers, "jobs", &json!({"service": {"namespace": "default", "name": "absent"}}));
    let failed = servers.at('a', &restore);
    contains(&failed.stdout, "192.0.2.200 is taken");
    refused(failed, 1, "controllers stay paused");
    remove_webhook(&servers, 'a');
    servers.until("the restore is continued", || servers.at('a', &restore).code == 0);

    servers.until("all have addresses", || ["web", "db", "admin"].iter().all(|name| !address(name).is_empty()));
    assert_eq!(["db", "admin", "web"].map(address), ["192.0.2.201", "192.0.2.202", "192.0.2.203"]);
    assert_eq!(active(), get(&servers, 'a', "jobs", "{.items[*].metadata.uid}"));
    assert!(!active().is_empty());
    assert_eq!(get(&servers, 'a', "widgets.v1.example.com", "{.items[*].metadata.name}"), "old");
}

#[test]
fn pending_service_does_not_take_the_address_of_another() {
    let servers = Servers::new();
    servers.init("a", "");
    servers.edit('a', "load-balancer-pool: []", "load-balancer-pool: [192.0.2.200-192.0.2.200]");
    servers.start("a");
    servers.kubectl('a', "create namespace shop").ok();

    // The older Service is the pending one.
    servers.kubectl('a', "-n shop create service nodeport admin --tcp=80").ok();
    servers.kubectl('a', "-n shop create service loadbalancer web --tcp=80").ok();
    let holders = || get(&servers, 'a', "services", "{.items[?(@.status.loadBalancer.ingress)].metadata.name}");
    servers.until("the address is assigned", || holders() == "web");
    servers.kubectl('a', r#"-n shop patch service admin -p {"spec":{"type":"LoadBalancer"}}"#).ok();

    let restore = format!("restore --namespace shop --to {}", now());
    servers.kubectl('a', "delete namespace shop").ok();
    servers.at('a', &restore).ok();
    servers.until("the address is assigned again", || !holders().is_empty());
    assert_eq!(holders(), "web");
}

#[test]
fn objects_with_a_webhook_in_their_own_namespace_follow_its_pods() {
    let servers = Servers::found("a", "");
    let restore = lose_shop(&servers);
    add_webhook(&servers, "carts", &json!({"service": {"namespace": "shop", "name": "web", "port": 80}}));

    start_restore(&servers, 'a', &restore);
    servers.until("the webhook's pods are back", || count_pods(&servers, 'a') == 2);
    assert_eq!(get(&servers, 'a', "carts", "{..uid}"), "");

    remove_webhook(&servers, 'a');
    servers.exits('R');
    assert_eq!(get(&servers, 'a', "cart ann", "{.spec.items}"), "3", "{}", servers.read("R.log"));
    servers.until("the restore has finished", || restore_state(&servers, 'a').is_empty());
}

#[test]
fn restore_is_refused_if_the_data_of_a_pvc_is_gone() {
    let servers = Servers::found("a", "");
    let restore = lose_shop(&servers);
    servers.kubectl('a', "delete pv orders").ok();

    for flags in ["--dry-run", ""] {
        let ran = servers.at('a', &format!("{restore} {flags}"));
        contains(&ran.stdout, "its data is gone: the PersistentVolume orders was deleted");
        refused(ran, 1, "--allow-empty-volumes");
        servers.kubectl('a', "get namespace shop").fails();
    }

    contains(&servers.at('a', &format!("{restore} --allow-empty-volumes")).ok(), "EMPTY");
    assert_eq!(get(&servers, 'a', "pvc orders", "{.kind}{.spec.volumeName}"), "PersistentVolumeClaim");
}

/// A StatefulSet whose pod keeps its revision, and a pod that owns its PVC.
const DATABASE: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: shop}, spec: {
 updateStrategy: {rollingUpdate: {partition: 1}}, selector: {matchLabels: {app: db}},
 template: {metadata: {labels: {app: db}}, spec: {containers: [{name: m, image: old}]}},
 volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: work, namespace: shop},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: driver, namespace: shop},
 spec: {containers: [{name: m, image: i}], volumes: [{name: work, persistentVolumeClaim: {claimName: work}}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: unwanted, namespace: shop}}
";

#[test]
fn pods_come_back_with_their_revision_and_the_volumes_that_they_used() {
    let servers = Servers::found("a", "");
    let kubectl = |line: &str| servers.kubectl('a', &format!("-n shop {line}")).ok();
    let get = |what: &str, path: &str| get(&servers, 'a', what, path);
    servers.add_node('w', 'a');
    servers.apply('a', DATABASE);
    let is_running = || get("pods", "{.items[*].status.phase}") == "Running Running";
    servers.until("the pods run", is_running);

    let owner = format!(
        r#"{{"apiVersion":"v1","kind":"Pod","name":"driver","uid":"{}"}}"#,
        get("pod driver", "{.metadata.uid}")
    );
    kubectl(&format!(r#"patch pvc work -p {{"metadata":{{"ownerReferences":[{owner}]}}}}"#));
    kubectl("delete pvc data-db-0 --wait=false");
    kubectl("set image statefulset/db m=new");
    servers.until("the change is seen", || get("statefulset db", "{.status.observedGeneration}") == "2");
    let volumes = get("pvc", "{..volumeName}");
    let restore = format!("restore --namespace shop --to {}", now());
    servers.kubectl('a', "delete namespace shop").ok();

    refused(servers.at('a', &format!("{restore} --skip persistentvolumeclaim/data-db-0")), 1, "--allow-empty-volumes");

    // A continued restore skips the same objects.
    add_webhook(&servers, "statefulsets", &json!({"service": {"namespace": "default", "name": "absent"}}));
    refused(servers.at('a', &format!("{restore} --skip configmap/unwanted")), 1, "controllers stay paused");
    remove_webhook(&servers, 'a');
    servers.at('a', &restore).ok();

    servers.until("the pods run again", is_running);
    assert_eq!(get("configmaps", "{.items[*].metadata.name}"), "kube-root-ca.crt");
    assert_eq!(get("pvc", "{..volumeName}"), volumes);
    assert_eq!(get("pod db-0", "{.spec.containers[0].image}"), "old");

    let restore = format!("restore --namespace shop --to {}", now());
    kubectl("delete statefulset db");
    contains(&servers.at('a', &restore).stdout, "its partition held pods at an older revision");
}
