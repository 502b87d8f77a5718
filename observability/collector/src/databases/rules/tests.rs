use std::time::Duration;

use pintle_metrics::exposition;
use pintle_metrics::promql::{Engine, Value};
use pintle_metrics::tsdb::Options;

use super::*;

const MINUTE: Millis = 60_000;

struct Scene {
    tsdb: Tsdb,
    budgets: Mutex<Budgets>,
    rules: Rules,
    at: Millis,
    budget: usize,
    starts: HashMap<String, Millis>,
    _directory: tempfile::TempDir,
}

impl Scene {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("directory");
        let options = Options { bytes: 1 << 30, age: Duration::from_hours(9), series: 9999 };
        let tsdb = Tsdb::open(directory.path(), options).expect("a database");
        Self {
            tsdb,
            budgets: Mutex::default(),
            rules: Rules::default(),
            at: 1000 * MINUTE,
            budget: 100,
            starts: HashMap::new(),
            _directory: directory,
        }
    }

    /// Lets a minute pass, stores `samples`, and evaluates `file` in `namespace`.
    fn step(&mut self, samples: &str, namespace: &str, file: &str) -> Vec<RuleReport> {
        self.at += MINUTE;
        let stored = self.tsdb.scrape("t", self.at, |scrape| {
            exposition::parse(samples, |labels, _, value| scrape.add(labels, None, value)).expect("samples");
        });
        stored.expect("stored");
        let scope = Scope {
            name: namespace.to_owned(),
            sees_all: namespace == "kube-system",
            at: self.at,
            budget: self.budget,
            starts: self.starts.clone(),
        };
        let files = [RuleFile { name: "f".to_owned(), text: file.to_owned() }];
        let groups = self.rules.evaluate((&self.tsdb, &self.budgets), &scope, &files, &|| false).expect("evaluated");
        assert!(groups.iter().all(|group| group.error.is_none()), "{groups:?}");
        groups.into_iter().flat_map(|group| group.rules).collect()
    }

    fn query(&self, text: &str) -> Vec<String> {
        let Ok(Value::Vector(all)) = Engine::new(&self.tsdb, &|| false).instant(text, self.at) else {
            panic!("{text}")
        };
        all.iter().map(|(labels, value)| format!("{labels} {value}").replace('"', "")).collect()
    }
}

fn file(rules: &str) -> String {
    format!("groups: [{{name: g, rules: [{rules}]}}]")
}

#[test]
fn an_alert_waits_fires_outlives_a_restart_and_resolves() {
    let (mut scene, file) = (Scene::new(), file("{alert: A, expr: x > 1, for: 2m, keep_firing_for: 90s}"));
    let mut states = Vec::new();
    for (minute, value) in [2, 0, 2, 2, 2, 2, 0, 0].into_iter().enumerate() {
        if minute == 5 {
            scene.rules = Rules::default();
        }
        let reports = scene.step(&format!("x{{namespace=\"a\"}} {value}"), "a", &file);
        states.push(reports[0].alerts.first().map_or("", |alert| alert.state()));
        assert_eq!(scene.query("ALERTS").len(), reports[0].alerts.len());
    }
    assert_eq!(states, ["pending", "", "pending", "pending", "firing", "firing", "firing", ""]);
}

#[test]
fn the_rules_of_a_namespace_stay_within_it() {
    let (mut scene, samples) =
        (Scene::new(), "x{namespace=\"a\"} 1\nx{namespace=\"b\"} 10\nx{namespace=\"a\",job=\"apiserver\"} 100");
    let rules = "{record: total, expr: sum(x), labels: {namespace: b, job: kubelet}}, {record: 'a:b', expr: 2 * total}";
    scene.step(samples, "a", &file(rules));
    assert_eq!(scene.query("total"), ["{__name__=total, exported_job=kubelet, namespace=a} 1"]);
    assert_eq!(scene.query("sum(a:b)"), ["{} 2"], "a rule sees the results of those before it");
    scene.step(samples, "kube-system", &file("{record: all, expr: sum(x)}"));
    scene.step(samples, "a", &file(""));
    assert_eq!(scene.query("total or all"), ["{__name__=all} 111"]);
}

#[test]
fn a_costly_or_wrong_rule_fails_alone() {
    let samples: String = (0..101).map(|number| format!("x{{namespace=\"a\",n=\"{number}\"}} 1\n")).collect();
    let slow = "max_over_time(quantile_over_time(0.5, vector(time())[30d:30s])[2d:30s])";
    let rules = format!(
        "{{record: a, expr: '{slow}'}}, {{record: b, expr: x}}, {{record: c, expr: 'x +'}}, {{alert: D, expr: sum(x)}}"
    );
    let mut scene = Scene::new();
    let reports = scene.step(&samples, "a", &file(&rules));
    for (report, words) in reports.iter().zip(["query would|takes more than", "budget of 100", "parse error"]) {
        let error = report.error.as_deref().unwrap_or_default();
        assert!(words.split('|').any(|words| error.contains(words)), "{report:?}");
    }
    assert!(reports[3].alerts[0].is_firing);
}

#[test]
fn the_built_in_rules_fire_for_broken_workloads() {
    let samples = [
        r#"kube_pod_container_status_waiting_reason{JOB,pod="p",container="c",reason="CrashLoopBackOff"} 1"#,
        r#"kube_deployment_spec_replicas{JOB,deployment="d"} 3"#,
        r#"kube_deployment_status_replicas_available{JOB,deployment="d"} 0"#,
        r#"kube_deployment_status_condition{JOB,deployment="d",condition="Progressing",status="false"} 1"#,
        r#"kube_statefulset_replicas{JOB,statefulset="s"} 2"#,
        r#"kube_statefulset_status_replicas_ready{JOB,statefulset="s"} 1"#,
        r#"kube_daemonset_status_number_unavailable{JOB,daemonset="ds"} 1"#,
        r#"kube_job_failed{JOB,job_name="j",condition="true"} 1"#,
        r#"kube_job_status_start_time{JOB,job_name="j"} 60000"#,
        r#"kubelet_volume_stats_available_bytes{job="kubelet",namespace="a",persistentvolumeclaim="v"} 4"#,
        r#"kubelet_volume_stats_capacity_bytes{job="kubelet",namespace="a",persistentvolumeclaim="v"} 100"#,
        r#"pintle_agent_failing_tasks{job="kubelet",namespace="a",node="w1"} 1"#,
        r#"pintle_object_failing{job="kubelet",namespace="a",kind="Pod",name="p"} 1"#,
    ];
    let (mut scene, samples) =
        (Scene::new(), samples.join("\n").replace("JOB", r#"job="kube-state-metrics",namespace="a""#));
    let reports = (0..17).map(|_| scene.step(&samples, "kube-system", crate::rules::BUILT_IN)).last().expect("reports");
    for report in &reports {
        let [alert] = &report.alerts[..] else { panic!("{report:?}") };
        assert!(alert.is_firing && alert.labels["namespace"] == "a" && report.warning.is_none(), "{report:?}");
    }
    assert_eq!(
        reports.last().expect("a rule").alerts[0].annotations["summary"],
        "The PVC v has 4% of its space or inodes left."
    );
    let resolved = (0..7).map(|_| scene.step("", "kube-system", crate::rules::BUILT_IN)).last().expect("reports");
    assert!(resolved.iter().all(|report| report.alerts.is_empty()));
}

#[test]
fn rules_do_not_look_back_into_an_earlier_namespace() {
    let file = file("{alert: A, expr: 'max_over_time(x[1h])', keep_firing_for: 1h}");
    for scope in ["a", "kube-system"] {
        let mut scene = Scene::new();
        assert_eq!(scene.step("x{namespace=\"a\"} 1\n", scope, &file)[0].alerts.len(), 1);

        scene.starts.insert("a".to_owned(), scene.at + 1);
        assert!(scene.step("", scope, &file)[0].alerts.is_empty(), "{scope}");
    }
}

#[test]
fn alert_bytes_stop_exactly_at_their_limit() {
    const ALERTS: usize = 128;
    const ANNOTATIONS: usize = 16;
    let most = limits::ALERT_BYTES;
    let overhead = ["alertnameA", "namespacea", "i000", "pxx"].concat().len() + 4 * limits::LABEL_OVERHEAD;

    let mut annotations = Vec::new();
    for index in 0..ANNOTATIONS {
        let bytes = most / ALERTS / ANNOTATIONS - if index == 0 { overhead } else { 0 };
        annotations.push(format!("a{index:02}: {}", "x".repeat(bytes - "a00".len() - limits::LABEL_OVERHEAD)));
    }
    let file = file(&format!("{{alert: A, expr: x, annotations: {{{}}}}}", annotations.join(", ")));

    // With `xx` in each alert, they have exactly the limit.
    for (first, omitted) in [("x", 0), ("xx", 0), ("xxx", 1)] {
        let sample = |index| {
            let padding = if index == 0 { first } else { "xx" };
            format!("x{{i=\"{index:03}\",namespace=\"a\",p=\"{padding}\"}} 1\n")
        };
        let samples: String = (0..ALERTS).map(sample).collect();
        let reports = Scene { budget: 1000, ..Scene::new() }.step(&samples, "a", &file);
        assert_eq!((reports[0].alerts.len(), reports[0].warning.is_some()), (ALERTS - omitted, omitted > 0), "{first}");
    }
}
