//! Resource usage with real containers: `kubectl top`, an autoscaler that follows it, and the eviction of pods that use
//! too much disk.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, pintle, ran};

const BUSY: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: c
          image: pintle.local/busybox:1
          command: [sh, -c, "while [ ! -e /data/rest ]; do :; done; sleep 100000"]
          resources: {requests: {cpu: 20m}, limits: {cpu: 100m}}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: busy}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  minReplicas: 1
  maxReplicas: 2
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]
  behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
"#;

/// A pod that exceeds its storage limit.
const GREEDY: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  containers:
    - name: c
      image: pintle.local/busybox:1
      command: [sh, -c, "dd if=/dev/zero of=/tmp/data bs=1M count=3; sleep 100000"]
      volumeMounts: [{name: tmp, mountPath: /tmp}]
  volumes: [{name: tmp, emptyDir: {sizeLimit: 1Mi}}]
"#;

#[test]
fn a_busy_deployment_is_seen_and_scaled() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("usage", &["--port", "0", "--servers", "1", "--agents", "1"]);
    cluster.kubectl_with(&["apply", "-f", "-"], BUSY).ok();
    cluster.kubectl_with(&["apply", "-f", "-"], GREEDY).ok();
    cluster.kubectl(&["rollout", "status", "deployment/busy", "--timeout=60s"]).ok();
    let top = cluster.until("the pod is seen at work", 40, || {
        let top = cluster.kubectl(&["top", "pods", "--containers", "--no-headers"]).stdout;
        let cpu = top.split_whitespace().nth(2)?.strip_suffix('m')?.parse::<u32>().ok()?;
        (cpu >= 30).then_some(top)
    });
    assert!(top.contains("busy-") && top.contains("Mi"), "{top}");
    let nodes = cluster.kubectl(&["top", "nodes"]).ok();
    assert!(nodes.contains("CPU(%)") && nodes.contains("w1"), "{nodes}");
    let scraped = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/w1/proxy/metrics/resource"]).ok();
    assert!(scraped.contains("container_cpu_usage_seconds_total{container=\"c\""), "{scraped}");
    let scraped = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/w1/proxy/metrics"]).ok();
    let filled = "kubelet_volume_stats_available_bytes{namespace=\"default\",persistentvolumeclaim=\"data\"}";
    assert!(scraped.contains(filled), "{scraped}");
    cluster.until("a second pod", 60, || {
        let replicas = cluster.kubectl(&["get", "deployment", "busy", "-o", "jsonpath={.spec.replicas}"]).ok();
        (replicas == "2").then_some(())
    });
    cluster.kubectl(&["exec", "deployment/busy", "--", "touch", "/data/rest"]).ok();
    let status = "jsonpath={.status.phase}|{.status.reason}|{.status.message}";
    let ended = cluster.until("the greedy pod has been sent away", 40, || {
        let ended = cluster.kubectl(&["get", "pod", "greedy", "-o", status]).ok();
        ended.starts_with("Failed").then_some(ended)
    });
    assert_eq!(ended, "Failed|Evicted|Usage of EmptyDir volume \"tmp\" exceeds the limit \"1Mi\". ");
    restart(&cluster);
    a_worker_is_asked_directly(&cluster);
    another_plugin_makes_the_network(&cluster);
    cluster.until("the second pod is taken back", 90, || {
        (cluster.fields("deployment/busy", ".spec.replicas") == ["1"]).then_some(())
    });
    pods_end_with_the_machine(&cluster);
}

/// Restarts the node with other settings, on a machine that reports that it is shutting down.
fn restart(cluster: &Cluster) {
    cluster.pintle(&["cluster", "kill", "w1", "--signal", "TERM"]).ok();
    let path = cluster.path("w1/config.yaml");
    let mut settings = std::fs::read_to_string(&path).expect("settings");
    for (before, after) in [
        ("kubelet-port: 0", "kubelet-port: 10250"),
        ("pod-network: pintle", "pod-network: other"),
        ("shutdown-grace-period: 0s", "shutdown-grace-period: 20s"),
        ("static-pod-path: null", &format!("static-pod-path: {}", cluster.path("static").display())),
    ] {
        assert!(settings.contains(before), "{settings}");
        settings = settings.replace(before, after);
    }
    let plugins =
        settings.lines().find_map(|line| line.strip_prefix("cni-conf-dir: ")).expect("a directory").to_owned();
    std::fs::write(&path, settings).expect("written");
    let other = r#"{"cniVersion": "0.4.0", "name": "other", "plugins": [{"type": "ptp", "ipMasq": true, "ipam": {"type": "host-local",
        "ranges": [[{"subnet": "172.30.7.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}"#;
    std::fs::write(std::path::Path::new(&plugins).join("20-other.conflist"), other).expect("written");
    let systemctl = cluster.file("systemctl", b"#!/bin/sh\necho stopping\nexit 1\n");
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755)).expect("made a program");
    let programs =
        format!("{}:{}", systemctl.parent().expect("a directory").display(), std::env::var("PATH").expect("a path"));
    ran(cluster.command(&pintle()).env("PATH", programs).args(["cluster", "start", "w1", "--name", cluster.name()]))
        .ok();
}

fn another_plugin_makes_the_network(cluster: &Cluster) {
    // A static pod's manifest, in the node's own directory.
    let manifest = cluster.kubectl(&[
        "run",
        "other",
        "--image=pintle.local/busybox:1",
        "--dry-run=client",
        "-o",
        "yaml",
        "--",
        "sleep",
        "100000",
    ]);
    std::fs::create_dir_all(cluster.path("static")).expect("made");
    std::fs::write(cluster.path("static/other.yaml"), manifest.ok()).expect("written");
    cluster.until("a pod has an address of the other plugin", 40, || {
        let address = cluster.kubectl(&["get", "pod", "other-w1", "-o", "jsonpath={.status.podIP}"]).stdout;
        address.starts_with("172.30.7.").then_some(())
    });
}

fn pods_end_with_the_machine(cluster: &Cluster) {
    cluster.pintle(&["cluster", "kill", "w1", "--signal", "TERM"]).ok();
    cluster.until("the pod was told to end", 40, || {
        let status = "jsonpath={.status.phase}|{.status.reason}|{.status.message}";
        let ended = cluster.kubectl(&["get", "pod", "other-w1", "-o", status]).ok();
        (ended == "Failed|Terminated|Pod was terminated in response to imminent node shutdown.").then_some(())
    });
}

/// Scrapes a node as Prometheus scrapes a kubelet: at the Node's address and port, with a token.
fn a_worker_is_asked_directly(cluster: &Cluster) {
    cluster.kubectl(&["create", "serviceaccount", "scraper"]).ok();
    cluster.kubectl(&["create", "clusterrole", "scraper", "--verb=get", "--resource=nodes/metrics"]).ok();
    cluster
        .kubectl(&[
            "create",
            "clusterrolebinding",
            "scraper",
            "--clusterrole=scraper",
            "--serviceaccount=default:scraper",
        ])
        .ok();
    let token = cluster.kubectl(&["create", "token", "scraper"]).ok();
    let node = "jsonpath=https://{.status.addresses[0].address}:{.status.daemonEndpoints.kubeletEndpoint.Port}";
    let at = cluster.until("the Node names the port", 30, || {
        Some(cluster.kubectl(&["get", "node", "w1", "-o", node]).ok()).filter(|at| at.ends_with(":10250"))
    });
    let ask = |path: &str, token: &str| {
        let (url, login) = (format!("{at}{path}"), format!("Authorization: Bearer {}", token.trim()));
        let mut curl = Command::new("curl");
        let output = curl
            .args(["-sk", "--max-time", "10", "-w", "%{http_code}", "-H", &login, &url])
            .output()
            .expect("curl runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let result = cluster.until("the worker answers", 30, || {
        Some(ask("/metrics/cadvisor", &token)).filter(|result| result.ends_with("200"))
    });
    assert!(result.contains("container_memory_working_set_bytes{container=\"c\""), "{result}");
    assert!(ask("/pods", &token).ends_with("403"), "that takes another right");
    assert!(ask("/metrics", "nobody").ends_with("401"));
}
