//! Retained metrics, retained logs and alerts, on three servers and a node with real containers, while members are
//! killed.
//!
//! Each request may reach a different server, and each server collects independently. So data that one server has
//! returned must still be waited for on the next.

mod applications;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use pintle_base::testing::skip;
use pintle_tests::{Cluster, Ran, can_run_containers, pintle, ran};
use serde_json::Value;

const WORK: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: counter}
spec:
  selector: {matchLabels: {app: counter}}
  template:
    metadata: {labels: {app: counter}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: c
          image: pintle.local/busybox:1
          command: [sh, -c, "i=0; while :; do i=$((i+1)); echo line $i; usleep 50000; done"]
          resources: {requests: {cpu: 20m}, limits: {cpu: 200m}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
"#;

const POLICY: &str =
    "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules: [{level: Metadata}]\n";

#[test]
fn a_cluster_remembers_and_raises_alerts() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let (url, heard) = webhook();
    let cluster = Cluster::named("records");
    let policy = cluster.file("policy.yaml", POLICY.as_bytes());
    let settings = format!(
        "tls-names: []\nrecords: {{interval: 1s}}\nalerts: {{after: 2s, backup-age: 1s, webhook: '{url}'}}\nsecurity: {{audit-policy-file: {}}}\n",
        policy.display()
    );
    for server in ["s1", "s2", "s3"] {
        std::fs::create_dir_all(cluster.path(server)).expect("a server's directory");
        std::fs::write(cluster.path(server).join("config.yaml"), &settings).expect("its settings");
    }
    cluster.bring_up(&["--port", "0", "--agents", "1"]);
    cluster.kubectl_with(&["apply", "-f", "-"], WORK).ok();
    logs_outlive_their_pod(&cluster);
    metrics_have_the_usual_names(&cluster);
    rights_decide_what_is_seen(&cluster);
    audit_log_and_events_are_kept(&cluster);
    a_dying_collector_takes_nothing_with_it(&cluster);
    faults_raise_alerts_and_lose_no_line(&cluster, &heard);
    assert!(["s1", "s2", "s3"].iter().all(|server| !cluster.log(server).contains("password")));
}

/// The servers poll a peer without a spool only every two minutes, which would delay its first event for that long.
#[test]
fn the_audit_spool_is_served_before_the_first_event() {
    let cluster = Cluster::named("rare-audit");
    let policy = POLICY.replace("level: Metadata", "level: Metadata, verbs: [delete], namespaces: [kube-public]");
    let policy = cluster.file("policy.yaml", policy.as_bytes());
    let settings = format!("tls-names: []\nsecurity: {{audit-policy-file: {policy:?}}}\n");
    std::fs::create_dir_all(cluster.path("s1")).expect("a server's directory");
    std::fs::write(cluster.path("s1").join("config.yaml"), settings).expect("its settings");
    cluster.bring_up(&["--port", "0", "--servers", "1", "--agents", "0"]);
    cluster.kubectl(&["get", "--raw", "/pintle/v1/records/audit"]).ok();
    cluster.kubectl(&["delete", "-n", "kube-public", "configmap/absent"]).fails();
    cluster.until("the event is retained", 30, || some(kept(&cluster, &["--audit", "-g", "configmaps/absent"])));
}

fn logs_outlive_their_pod(cluster: &Cluster) {
    let script = r"printf '<b>Last</b> \033[2Jwords\n'; head -c 600000 /dev/zero | tr '\0' x";
    let run =
        ["run", "brief", "-n", "shop", "--image=pintle.local/busybox:1", "--restart=Never", "--", "sh", "-c", script];
    cluster.until("the namespace takes pods", 30, || (cluster.kubectl(&run).code == 0).then_some(()));
    cluster
        .kubectl(&["wait", "-n", "shop", "pod/brief", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=60s"])
        .ok();
    cluster.kubectl(&["delete", "-n", "shop", "pod/brief"]).ok();
    cluster.until("a log without line ends, in pieces", 30, || {
        let lines = kept(cluster, &["brief", "-n", "shop", "-g", "xxx"]);
        (lines.len() > 2 && lines.concat().len() == 600_000).then_some(())
    });
    let found = cluster.until("the first line", 30, || some(kept(cluster, &["-A", "-g", "LAST</B>", "-g", "word"])));
    assert_eq!(found, ["<b>Last</b> \u{1b}[2Jwords"]);
    assert!(logs(cluster, &["--query", "{job="]).fails().contains("parse error"));
}

fn metrics_have_the_usual_names(cluster: &Cluster) {
    for query in [
        r#"count(up{job="apiserver"} == 1) == 3"#,
        r#"sum(rate(container_cpu_usage_seconds_total{job="kubelet", image!=""}[1m]) * on (namespace, pod) group_left (workload)
           namespace_workload_pod:kube_pod_owner:relabel{workload="counter", workload_type="deployment"}) > 0"#,
        r#"container_cpu_cfs_periods_total{container="c", node="w1"} > 0 and container_memory_cache"#,
        r#"container_network_transmit_bytes_total{pod=~"counter-.*", interface="eth0"}"#,
        r#"kube_pod_container_resource_limits{resource="cpu"} == 0.2"#,
        r#"instance:node_memory_utilisation:ratio{instance="w1"} > 0"#,
        r#"etcd_mvcc_db_total_size_in_bytes > 0 and pintle_server_disk_available_bytes"#,
    ] {
        cluster.until(query, 40, || {
            let (_, body) =
                cluster.curl("/pintle/v1/prometheus/api/v1/query", &["--data-urlencode", &format!("query={query}")]);
            serde_json::from_str::<Value>(&body).ok()?["data"]["result"].get(0).map(drop)
        });
    }
    assert!(cluster.curl("/metrics/state", &[]).1.contains("kube_deployment_spec_replicas{"));
    assert!(cluster.curl("/api/v1/nodes/w1/proxy/metrics/node", &[]).1.contains("node_cpu_seconds_total{"));
}

fn rights_decide_what_is_seen(cluster: &Cluster) {
    cluster.kubectl(&["run", "lasting", "-n", "shop", "--image=pintle.local/busybox:1", "--", "sleep", "3600"]).ok();
    cluster
        .kubectl(&[
            "create",
            "rolebinding",
            "view",
            "-n",
            "shop",
            "--clusterrole=view",
            "--serviceaccount=shop:default",
        ])
        .ok();
    cluster.kubectl(&["create", "clusterrole", "urls", "--verb=get", "--non-resource-url=/pintle/*"]).ok();
    cluster
        .kubectl(&["create", "clusterrolebinding", "urls", "--clusterrole=urls", "--serviceaccount=shop:default"])
        .ok();
    let token =
        format!("Authorization: Bearer {}", cluster.kubectl(&["create", "token", "-n", "shop", "default"]).ok().trim());
    let values = |path: &str| -> Vec<String> {
        let (code, body) = cluster.curl_anonymous(&format!("/pintle/v1/{path}/values"), &["-H", &token]);
        assert_eq!(code, 200, "{body}");
        serde_json::from_value(serde_json::from_str::<Value>(&body).expect("JSON")["data"].take()).expect("texts")
    };
    let jobs = ["changes", "events", "pods"];
    cluster.until("the role counts", 10, || (values("loki/api/v1/label/job") == jobs).then_some(()));
    for path in ["loki/api/v1/label/namespace", "prometheus/api/v1/label/namespace"] {
        assert_eq!(cluster.until(path, 10, || some(values(path))), ["shop"]);
    }
    // kube-prometheus names its rules for containers after their labels, of which the node is the first.
    let own = "node_namespace_pod_container:container_memory_cache".to_owned();
    let mut names = cluster.until("the lasting pod is scraped", 40, || {
        Some(values("prometheus/api/v1/label/__name__")).filter(|names| names.contains(&own))
    });
    names.retain(|name| name.contains("node_") && !name.starts_with("node_namespace_pod_container:"));
    assert_eq!(names, [""; 0]);
    for path in
        ["/pintle/v1/alerts", "/pintle/v1/records/audit", "/pintle/v1/records/metrics?start=0&end=9", "/metrics/state"]
    {
        assert_eq!(
            [cluster.curl_anonymous(path, &["-H", &token]).0, cluster.curl_anonymous(path, &[]).0],
            [403, 401],
            "{path}"
        );
    }
}

fn audit_log_and_events_are_kept(cluster: &Cluster) {
    let deletion = ["--audit", "-g", r#""verb":"delete""#, "-g", "pods/brief", "-g", "kubectl"];
    cluster.until("who has deleted the pod", 30, || (kept(cluster, &deletion).len() == 1).then_some(()));
    assert_eq!(logs(cluster, &["--audit", "-g", "pintle-collector"]).ok(), "", "collecting is not audited");
    cluster.kubectl(&["delete", "events", "-n", "shop", "--all"]).ok();
    let started = ["--events", "-n", "shop", "-g", r#""reason":"Started""#, "-g", "brief"];
    assert_eq!(cluster.until("the Event", 30, || some(kept(cluster, &started))).len(), 1);
}

/// The next step checks that no line was lost or repeated.
fn a_dying_collector_takes_nothing_with_it(cluster: &Cluster) {
    let (pids, leader) = (cluster.pids(), cluster.leader());
    let collector = || {
        let log = cluster.log(&leader);
        let start = log.lines().rfind(|line| line.contains("the process for metrics and logs runs"))?;
        let start: Value = serde_json::from_str(start).ok()?;
        start["pid"].as_i64().or(start["fields"]["pid"].as_i64())
    };
    let mut killed = None;
    for _ in 0..2 {
        let pid = cluster.until("a new collector", 30, || collector().filter(|pid| Some(*pid) != killed));
        assert_eq!(std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).expect("it runs").trim(), "1000");
        ran(cluster.command("sh".as_ref()).args(["-c", &format!("kill -KILL {pid}")])).ok();
        killed = Some(pid);
        cluster.kubectl(&["annotate", "namespace/shop", &format!("killed-{pid}=yes")]).ok();
    }
    cluster.kubectl(&["wait", "namespace/kube-system", "--for=condition=CollectorDown", "--timeout=60s"]).ok();
    assert_eq!(cluster.pids(), pids);
}

fn faults_raise_alerts_and_lose_no_line(cluster: &Cluster, heard: &Mutex<Vec<Value>>) {
    let hears = |status: &str, name: &str, words: &str| {
        cluster.until(&format!("the webhook hears: {name} {status} {words}"), 60, || {
            let heard = heard.lock().expect("lock");
            let is_it = |alert: &Value| {
                alert["status"] == status
                    && alert["labels"]["alertname"] == name
                    && alert["annotations"].to_string().contains(words)
            };
            heard.iter().any(|news| news["alerts"].as_array().into_iter().flatten().any(is_it)).then_some(())
        });
        heard.lock().expect("lock").clear();
    };
    let condition = |what: &str| {
        cluster.kubectl(&["wait", "namespace/kube-system", &format!("--for=condition={what}"), "--timeout=60s"]).ok()
    };
    condition("BackupTooOld");
    let save = r#"eval "$("$0" cluster env --name "$1")"; ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*} "$0" store snapshot save "$HOME/backup.db""#;
    ran(cluster.command("sh".as_ref()).args(["-c", save]).arg(pintle()).arg(cluster.name())).ok();
    hears("firing", "BackupTooOld", "The last backup was saved");
    let leader = cluster.pintle(&["cluster", "kill", "leader"]).ok().trim().to_owned();
    cluster.pintle(&["cluster", "kill", "w1"]).ok();
    hears("firing", "QuorumAtRisk", "2 of 3");
    condition("QuorumAtRisk");
    cluster.pintle(&["cluster", "kill", "leader"]).ok();
    hears("firing", "QuorumAtRisk", "there is no leader");
    cluster.bring_up(&[]);
    condition("QuorumAtRisk=False");
    let newest = cluster.until("the pod's own log", 60, || {
        let log = cluster.kubectl(&["logs", "deployment/counter", "--tail=1"]).stdout;
        log.trim().strip_prefix("line ")?.parse::<usize>().ok()
    });
    for server in cluster.status()["servers"].as_array().expect("servers") {
        let config = std::fs::read_to_string(cluster.kubeconfig()).expect("kubeconfig");
        let config =
            config.replace(cluster.status()["api"].as_str().expect("api"), server["api"].as_str().expect("api"));
        let config = cluster.file("one.kubeconfig", config.as_bytes());
        let of_server = |arguments: &[&str]| {
            kept(cluster, &[arguments, &["--kubeconfig", config.to_str().expect("path")]].concat())
        };
        let lines = cluster.until("lines of the time of the faults", 60, || {
            Some(of_server(&["deploy/counter", "--tail", "-1"])).filter(|lines| lines.len() >= newest)
        });
        assert_eq!(lines, (1..=lines.len()).map(|number| format!("line {number}")).collect::<Vec<_>>(), "{server}");
        for event in ["BackupSaved", "NewLeader", &format!("{leader} does not answer")] {
            cluster.until(event, 20, || of_server(&["--events", "-A", "-g", event]).pop());
        }
    }
}

fn some(lines: Vec<String>) -> Option<Vec<String>> {
    (!lines.is_empty()).then_some(lines)
}

fn logs(cluster: &Cluster, arguments: &[&str]) -> Ran {
    ran(cluster.command(&pintle()).arg("logs").args(arguments))
}

fn kept(cluster: &Cluster, arguments: &[&str]) -> Vec<String> {
    let text = logs(cluster, &[arguments, &["-o", "json"]].concat()).stdout;
    let line =
        |line: &str| serde_json::from_str::<Value>(line).expect("JSON")["line"].as_str().expect("a line").to_owned();
    text.lines().map(line).collect()
}

/// Starts a receiver of JSON, which may be gzipped. Returns its URL, and the documents that are posted to exactly that URL.
fn webhook() -> (String, Arc<Mutex<Vec<Value>>>) {
    let (listener, heard) = (TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::<Mutex<Vec<Value>>>::default());
    let (url, received) =
        (format!("http://{}/hook?key=password", listener.local_addr().expect("address")), Arc::clone(&heard));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head: Vec<String> =
                stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            if stream.read_exact(&mut body).is_ok()
                && head.first().is_some_and(|line| line.starts_with("POST /hook?key=password "))
            {
                let body = if head.iter().any(|line| line == "content-encoding: gzip") { gunzip(&body) } else { body };
                received.lock().expect("lock").extend(serde_json::from_slice(&body));
            }
            let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        }
    });
    (url, heard)
}

fn gunzip(compressed: &[u8]) -> Vec<u8> {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(compressed).expect("its content");
    Command::new("gzip").arg("-dc").stdin(file.reopen().expect("the file")).output().expect("gzip").stdout
}
