//! The scheduler end to end, on simulated nodes: a configuration with two profiles, an extender, gangs, devices, and
//! the reasons for unschedulable pods.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use pintle_tests::{Cluster, pintle, ran};
use serde_json::{Value, json};

/// An extended resource: each of the three nodes has two.
const SEAT: &str = "example.com/seat";
/// Pods that request this resource are sent to the extender.
const LICENCE: &str = "example.com/licence";

fn configuration(extender: u16) -> String {
    format!(
        r#"apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- schedulerName: default-scheduler
  plugins:
    multiPoint:
      enabled: [{{name: Expressions}}, {{name: Deadlines}}, {{name: Rebalancing}}]
  pluginConfig:
  - name: Expressions
    args:
      filters:
      - {{name: certified, when: "'audit' in pod.labels", expression: "'certified' in node.labels"}}
  - {{name: Rebalancing, args: {{interval: 1s, minAge: 0s}}}}
- schedulerName: packer
  plugins:
    multiPoint:
      enabled: [{{name: Deadlines}}]
  pluginConfig:
  - name: NodeResourcesFit
    args: {{scoringStrategy: {{type: MostAllocated, resources: [{{name: {SEAT}, weight: 1}}]}}}}
extenders:
- urlPrefix: http://127.0.0.1:{extender}
  filterVerb: filter
  nodeCacheCapable: true
  httpTimeout: 2s
  managedResources: [{{name: {LICENCE}, ignoredByScheduler: true}}]
"#
    )
}

/// Starts an extender that accepts only w3, and never responds for a pod called `stuck`.
fn extender() -> u16 {
    fn serve(stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let head: Vec<String> =
                (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length =
                head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok())?;
            let mut body = vec![0; length];
            reader.read_exact(&mut body).ok()?;
            if serde_json::from_slice::<Value>(&body).ok()?["Pod"]["metadata"]["name"] != "stuck" {
                let response =
                    json!({"NodeNames": ["w3"], "FailedNodes": {"w1": "no licence", "w2": "no licence"}}).to_string();
                write!(&mut &*stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{response}", response.len())
                    .ok()?;
            }
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(std::thread::spawn(move || serve(&stream))))
    });
    port
}

fn template(app: &str, resource: Option<&str>, mut spec: Value) -> Value {
    let limits = resource.map_or(json!({}), |name| json!({name: "1"}));
    spec["containers"] = json!([{"name": "c", "image": "any:1", "resources": {"limits": limits}}]);
    spec["terminationGracePeriodSeconds"] = json!(0);
    json!({"metadata": {"labels": {"app": app}}, "spec": spec})
}

fn pod(name: &str, resource: Option<&str>, spec: Value) -> Value {
    let mut pod = template(name, resource, spec);
    (pod["apiVersion"], pod["kind"], pod["metadata"]["name"]) = (json!("v1"), json!("Pod"), json!(name));
    pod
}

fn job(name: &str, pods: u32, annotations: Value) -> Value {
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name, "annotations": annotations},
        "spec": {"parallelism": pods, "completions": pods, "template": template(name, Some(SEAT), json!({"restartPolicy": "Never"}))}})
}

struct World(Cluster);

impl World {
    fn apply(&self, object: &Value) {
        self.0.kubectl_with(&["apply", "-f", "-"], &object.to_string()).ok();
    }

    fn of_pods(&self, app: &str, path: &str) -> String {
        self.0
            .kubectl(&["get", "pods", "-l", &format!("app={app}"), "-o", &format!("jsonpath={{.items[*]{path}}}")])
            .ok()
    }

    fn nodes(&self, app: &str) -> Vec<String> {
        self.of_pods(app, ".spec.nodeName").split_whitespace().map(str::to_owned).collect()
    }

    fn placed(&self, app: &str, count: usize) -> Vec<String> {
        self.0.until(&format!("{count} pods of {app} have a node"), 40, || {
            Some(self.nodes(app)).filter(|nodes| nodes.len() == count)
        })
    }

    fn is_told(&self, app: &str, words: &str) {
        let said = || self.of_pods(app, ".status.conditions[?(@.type=='PodScheduled')].message");
        self.0.until(&format!("{app} is told {words:?}"), 40, || said().contains(words).then_some(()));
    }

    fn why(&self, words: &[&str]) -> String {
        ran(self.0.command(&pintle()).arg("why").args(words)).stdout
    }

    fn clear(&self) {
        self.0.kubectl(&["delete", "deployments,jobs,pods", "--all", "--cascade=foreground"]).ok();
    }

    fn profiles_and_own_rules(&self) {
        for (name, placed) in [("packed-1", 1), ("packed-2", 2)] {
            let mut packed = pod(name, Some(SEAT), json!({"schedulerName": "packer"}));
            packed["metadata"]["labels"]["app"] = json!("packed");
            self.apply(&packed);
            let nodes = self.placed("packed", placed);
            assert_eq!(nodes.first(), nodes.last());
        }
        let noted = self.of_pods("packed", r".metadata.annotations.pintle\.io/placement");
        assert!(noted.contains("best of 3 nodes that fit") && noted.contains("(NodeResourcesFit -50)"), "{noted}");
        let mut audited = pod("audited", None, json!({}));
        audited["metadata"]["labels"]["audit"] = json!("yes");
        self.apply(&audited);
        self.is_told("audited", "certified");
        self.0.kubectl(&["label", "node", "w2", "certified=yes"]).ok();
        assert_eq!(self.placed("audited", 1), ["w2"]);
        let why = self.why(&["pod/audited", "--nodes"]);
        let expected =
            ["It is on w2: the only node that fits", "Now 1 of 3 nodes fit", "Not w1, w3: ", "(Expressions)"];
        assert!(expected.iter().all(|words| why.contains(words)), "{why}");
    }

    fn an_extender_that_answers_or_hangs(&self) {
        self.apply(&pod("licensed", Some(LICENCE), json!({})));
        assert_eq!(self.placed("licensed", 1), ["w3"]);
        self.apply(&pod("stuck", Some(LICENCE), json!({})));
        self.apply(&pod("plain", None, json!({})));
        self.placed("plain", 1);
        self.is_told("stuck", "127.0.0.1");
    }

    fn a_gang_starts_together_or_holds_nothing(&self) {
        self.apply(&pod("first", Some(SEAT), json!({})));
        self.placed("first", 1);
        self.apply(&job("train", 6, json!({"pintle.io/gang": "true"})));
        self.is_told("train", "needs 6 pods at once, and there is room for 5");
        assert!(self.why(&["job/train"]).contains("only together with its gang"));
        self.apply(&pod("second", Some(SEAT), json!({})));
        self.placed("second", 1);
        assert!(self.nodes("train").is_empty());
        self.0.kubectl(&["delete", "pod", "first", "second"]).ok();
        self.placed("train", 6);
        self.0.kubectl(&["wait", "podgroups", "--all", "--for=condition=PodGroupScheduled"]).ok();
    }

    fn an_urgent_job_makes_another_go(&self) {
        let mut urgent = job("urgent", 1, json!({}));
        urgent["spec"]["activeDeadlineSeconds"] = json!(300);
        self.apply(&urgent);
        self.placed("urgent", 1);
    }

    fn a_device_is_given_to_one_pod_at_a_time(&self) {
        let object = |kind: &str, spec: Value| json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": "gpu"}, "spec": spec});
        let large = json!([{"cel": {"expression": "device.attributes['example.com'].cores > 4"}}]);
        let devices = [("small", 2), ("large", 8)]
            .map(|(name, cores)| json!({"name": name, "attributes": {"cores": {"int": cores}}}));
        let pool = json!({"name": "w2", "generation": 1, "resourceSliceCount": 1});
        self.apply(&object("DeviceClass", json!({"selectors": large})));
        self.apply(&object(
            "ResourceSlice",
            json!({"driver": "example.com", "nodeName": "w2", "pool": pool, "devices": devices}),
        ));
        let requests = json!([{"name": "one", "exactly": {"deviceClassName": "gpu"}}]);
        self.apply(&object("ResourceClaimTemplate", json!({"spec": {"devices": {"requests": requests}}})));
        let claims = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}]});
        self.apply(&pod("has", None, claims.clone()));
        assert_eq!(self.placed("has", 1), ["w2"]);
        assert_eq!(self.0.fields("resourceclaims", ".items[*].status.allocation.devices.results[*].device"), ["large"]);
        self.apply(&pod("wants", None, claims));
        self.is_told("wants", "cannot allocate all claims");
        self.0.kubectl(&["delete", "pod", "has"]).ok();
        assert_eq!(self.placed("wants", 1), ["w2"]);
    }

    fn pods_move_to_nodes_that_come_back(&self) {
        self.0.kubectl(&["cordon", "w2", "w3"]).ok();
        let spec = json!({"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": template("web", None, json!({}))});
        self.apply(&json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}));
        assert_eq!(self.placed("web", 3), ["w1"; 3]);
        self.0.kubectl(&["uncordon", "w2", "w3"]).ok();
        self.0.until("one is on each", 60, || {
            ["w1", "w2", "w3"].iter().all(|node| self.nodes("web").iter().any(|on| on == node)).then_some(())
        });
    }
}

#[test]
fn a_configured_scheduler_does_what_its_file_says() {
    let cluster = Cluster::named("scheduler");
    let file = cluster.file("scheduler.yaml", configuration(extender()).as_bytes());
    std::fs::create_dir_all(cluster.path("s1")).expect("a server's directory");
    let settings = format!("tls-names: []\nscheduler-config: {}\n", file.display());
    std::fs::write(cluster.path("s1/config.yaml"), settings).expect("its settings");
    cluster.bring_up(&["--port", "0", "--servers", "1", "--agents", "3", "--runtime", "simulated"]);
    let seats = json!({"status": {"capacity": {SEAT: "2"}, "allocatable": {SEAT: "2"}}}).to_string();
    for node in ["w1", "w2", "w3"] {
        cluster.kubectl(&["patch", "node", node, "--subresource=status", "--type=merge", "-p", &seats]).ok();
    }
    let world = World(cluster);
    world.profiles_and_own_rules();
    world.an_extender_that_answers_or_hangs();
    world.clear();
    world.a_gang_starts_together_or_holds_nothing();
    world.an_urgent_job_makes_another_go();
    world.clear();
    world.a_device_is_given_to_one_pod_at_a_time();
    world.pods_move_to_nodes_that_come_back();

    println!("step: a mistake in the file is named before anything starts");
    world.0.file("scheduler.yaml", configuration(1).replace("MostAllocated", "Fullest").as_bytes());
    let refused =
        ran(world.0.command(&pintle()).args(["server", "--config"]).arg(world.0.path("s1/config.yaml"))).fails();
    assert!(refused.contains("scheduler-config") && refused.contains("Fullest"), "{refused}");
}
