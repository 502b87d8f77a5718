//! Queries against a few series in memory. Steps are 30 s apart, as the samples are.

use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::memory::Memory;
use super::*;

const SERIES: &str = r#"
    used{pod="a", node="x"} = 1 2 3 4
    used{pod="b", node="x"} = 4 3 stale _
    used{pod="c", node="y"} = _ _ 5 NaN
    size{node="x", zone="old"} = 10 10 stale
    size{node="x", zone="new"} = _ _ 20 20
    sent{pod="a"} = 300 330 360 30
    took{le="1"} = 2
    took{le="2"} = 6
    took{le="+Inf"} = 8
"#;

const CLUSTER_LINES: &str = r#"
    container_cpu_usage_seconds_total{KUBELET, namespace="n", pod="web", container="c", node="x"} = 0 30 90 180
    container_cpu_usage_seconds_total{KUBELET, namespace="m", pod="db", container="c", node="y"} = 0 3 6 9
    kube_pod_owner{STATE, namespace="n", pod="web", owner_kind="ReplicaSet", owner_name="web-1"} = 1
    kube_pod_owner{STATE, namespace="n", pod="lone", owner_kind="ReplicaSet", owner_name="set"} = 1
    kube_pod_owner{STATE, namespace="n", pod="run", owner_kind="Job", owner_name="night-1"} = 1
    kube_pod_owner{STATE, namespace="n", pod="bare"} = 1
    kube_pod_owner{STATE, namespace="m", pod="db", owner_kind="StatefulSet", owner_name="db"} = 1
    kube_replicaset_owner{namespace="n", replicaset="web-1", owner_kind="Deployment", owner_name="web"} = 1
    kube_replicaset_owner{namespace="n", replicaset="set"} = 1
    kube_job_owner{namespace="n", job_name="night-1", owner_kind="CronJob", owner_name="night"} = 1
    kube_pod_status_phase{namespace="n", pod="web", phase="Running"} = 1
    kube_pod_status_phase{namespace="n", pod="run", phase="Running"} = 1 1 stale
    kube_pod_status_phase{namespace="n", pod="run", phase="Succeeded"} = _ _ 1
    kube_pod_container_resource_requests{STATE, namespace="n", pod="web", resource="cpu"} = 2
    kube_pod_container_resource_requests{STATE, namespace="n", pod="run", resource="cpu"} = 1
    node_cpu_seconds_total{job="node-exporter", instance="x", cpu="0", mode="idle"} = 0 0 0 0
    node_cpu_seconds_total{job="node-exporter", instance="x", cpu="1", mode="idle"} = 0 0 0 0
    node_load1{job="node-exporter", instance="x"} = 3
"#;

const CPU: &str = "node_namespace_pod_container:container_cpu_usage_seconds_total:sum_irate";
const WORKLOADS: &str = "namespace_workload_pod:kube_pod_owner:relabel";

fn cluster() -> String {
    let kubelet = r#"job="kubelet", metrics_path="/metrics/cadvisor", image="i""#;
    CLUSTER_LINES.replace("KUBELET", kubelet).replace("STATE", r#"job="kube-state-metrics""#)
}

/// Each series as the values of its labels, then its values from 0 s to 90 s.
fn run(engine: &Engine<'_>, query: &str) -> String {
    let line = |(labels, samples): (Labels, Vec<Sample>)| {
        let at = |step: Millis| samples.iter().find(|sample| sample.at == step * 30_000);
        let values = [0, 1, 2, 3].map(|step| at(step).map_or("_".to_owned(), |one| Number(one.value).to_string()));
        format!("{}: {}", labels.iter().map(|(_, value)| value).collect::<Vec<_>>().join(","), values.join(" "))
    };
    match engine.range(query, 0..=90_000, 30_000) {
        Ok(matrix) => matrix.into_iter().map(line).collect::<Vec<_>>().join("; "),
        Err(error) => error.to_string(),
    }
}

#[track_caller]
fn check_in(series: &str, query: &str, want: &str) {
    assert_eq!(run(&Engine::new(&Memory::new(series), &|| false), query), want, "{query}");
}

#[track_caller]
fn check(query: &str, want: &str) {
    check_in(SERIES, query, want);
}

#[track_caller]
fn refuses(query: &str, want: &str) {
    let got = run(&Engine::new(&Memory::new(SERIES), &|| false), query);
    assert!(got.contains(want), "{got}");
}

fn instant(query: &str, at: Millis) -> Value {
    Engine::new(&Memory::new(SERIES), &|| false).instant(query, at).unwrap()
}

#[test]
fn literals_and_precedence_are_those_of_prometheus() {
    let cases = [
        ("1 + 2 * 3 - 4 - 1", 2.0),
        ("-2 ^ 2", -4.0),
        ("2 ^ 3 ^ 2", 512.0),
        ("2 ^ -1 * 4", 2.0),
        ("0x1e+1_000 + .5e1 # remark", 1035.0),
        ("1h30m + 500ms", 5400.5),
        ("3 > BOOL 1 + 1", 1.0),
    ];
    for (query, want) in cases {
        assert_eq!(instant(query, 0), Value::Scalar(want), "{query}");
    }
    assert_eq!(instant(r#"'\'\x41\u00e9\101\n'"#, 0), Value::Text("'AéA\n".to_owned()));
}

#[test]
fn a_wrong_query_is_refused_with_its_position() {
    check(
        "sum(\n  rate(used))",
        "2:8: parse error: expected type range vector in call to \"rate\", got instant vector",
    );
    check("used +", "1:7: parse error: unexpected end of input, expected an expression");
    refuses("(used)[1m]", "ranges only allowed for vector selectors");
    refuses("rate(used offset 1m [1m])", "must follow the range");
    refuses("1 > 2", "must use bool");
    refuses("used and 1", "set operator not allowed");
    refuses(r#"{pod=~".*"}"#, "at least one non-empty matcher");
    refuses(r#"used{pod=~"("}"#, "invalid regular expression: unclosed group");
    refuses("rate(used[1s1m])", "bad number or duration");
    refuses("clamp(used, 1)", "does not take 2 argument(s)");
    refuses("used[1m]", "invalid expression type");
    refuses("limitk(1, used)", "is experimental");
    refuses("histogram_count(used)", "native histograms");
}

#[test]
fn a_sample_stands_until_a_stale_marker_or_for_five_minutes() {
    check(r#"used{node="x"}"#, "used,x,a: 1 2 3 4; used,x,b: 4 3 _ _");
    check(r#"took{le="1"} offset -4m"#, "took,1: 2 2 _ _");
    check(r#"timestamp(took{le="1"})"#, "1: 0 0 0 0");
}

#[test]
fn offset_and_at_move_what_a_step_sees() {
    check("sent offset 30s", "sent,a: _ 300 330 360");
    check("sent @ end() offset 1m", "sent,a: 330 330 330 330");
    check("sum_over_time(sent[2 * step()] @ 30)", "a: 630 630 630 630");
}

#[test]
fn a_range_is_open_on_the_left_and_has_no_stale_marker() {
    check(r#"count_over_time(used{node="x"}[1m])"#, "x,a: 1 2 2 2; x,b: 1 2 1 _");
    check("last_over_time(sent[1s])", "sent,a: 300 330 360 30");
}

#[test]
fn a_subquery_steps_at_multiples_of_its_step() {
    check("sum_over_time(vector(time())[50s:20s])", ": -60 20 120 140");
    check("count_over_time((size * on (node) group_left size)[2m:30s])", "x,new: _ _ 1 2; x,old: 1 2 2 2");
    check("count_over_time(max_over_time(sent[1m])[1m:30s])", "a: 1 2 2 2");
}

#[test]
fn counters_are_extrapolated_across_resets_but_not_below_zero() {
    check("increase(sent[1m])", "a: _ 60 60 60");
    check("delta(sent[1m])", "a: _ 60 60 -660");
    check("round(rate(sent[2m]), 0.001)", "a: _ 0.375 0.625 1");
    check_in("young = 0 30", "increase(young[2m])", ": _ 30 60 45");
    check("irate(sent[2m])", "a: _ 1 1 1");
    check("resets(sent[2m])", "a: 0 0 0 1");
    check("predict_linear(sent[1m] @ 60, 10)", "a: 310 340 370 400");
}

#[test]
fn aggregations_fold_each_step() {
    check("sum by (node) (used)", "x: 5 5 3 4; y: _ _ 5 NaN");
    check("count(used) without (pod)", "x: 2 2 1 1; y: _ _ 1 1");
    check("max(used)", ": 4 3 5 4");
    check("stddev(used)", ": 1.5 0.5 1 NaN");
    check("quantile(0.25, used)", ": 1.75 2.25 3.5 NaN");
    check(r#"count_values("n", used > bool 2)"#, "0: 1 1 _ 1; 1: 1 1 2 1");
    check_in("v = 1e100 1 -1e100", "sum_over_time(v[5m] @ 60)", ": 1 1 1 1");
    check_in("v = 1e308 1e308", "avg_over_time(v[5m])", ": 1e+308 1e+308 1e+308 1e+308");
}

#[test]
fn topk_chooses_again_at_each_step_and_takes_nan_last() {
    check("topk(1, used)", "used,x,a: _ _ _ 4; used,x,b: 4 3 _ _; used,y,c: _ _ 5 _");
    check("bottomk by (node) (1, used)", "used,x,a: 1 2 3 4; used,y,c: _ _ 5 NaN");
    check("topk(time() / 90, took * 0)", "+Inf: _ _ _ 0");
    refuses("topk(NaN, used)", "no number of series");
}

#[test]
fn an_instant_vector_keeps_the_order_that_the_query_asks_for() {
    for (query, want) in [("used", "ab"), ("sort_desc(used) * 2", "ba"), ("topk(5, used)", "ba"), ("sort(-used)", "ba")]
    {
        let Value::Vector(all) = instant(query, 0) else { panic!("{query} is no vector") };
        assert_eq!(all.iter().map(|(labels, _)| labels.get("pod")).collect::<String>(), want, "{query}");
    }
}

#[test]
fn a_join_follows_a_partner_that_changes() {
    check("used * on (node) group_left (zone) size", "x,a,new: _ _ 60 80; x,a,old: 10 20 _ _; x,b,old: 40 30 _ _");
    check("size - on (node) group_right used", "x,a: 9 8 17 16; x,b: 6 7 _ _");
    check("sent > ignoring (node) (used * 110)", "sent,a: 300 330 360 _");
    check("3 < used", "used,x,a: _ _ _ 4; used,x,b: 4 _ _ _; used,y,c: _ _ 5 _");
}

#[test]
fn ambiguous_series_are_refused() {
    refuses("used * on (node) size", "many-to-one matching must be explicit");
    refuses("size * on (node) used", "found duplicate series for the match group {node=\"x\"} on the right");
    refuses("used * on (node) group_left (pod) size", "grouping labels must ensure unique matches");
    refuses(r#"label_replace(used, "pod", "", "", "")"#, "same labelset");
    check(r#"label_replace(size, "zone", "", "", "")"#, "size,x: 10 10 20 20");
}

#[test]
fn set_operators_work_step_by_step() {
    check(r#"sent and on () used{pod="b"}"#, "sent,a: 300 330 _ _");
    check(r#"sent unless on () used{pod="b"}"#, "sent,a: _ _ 360 30");
    check(r#"sum(used{pod="b"}) or vector(0)"#, ": 4 3 0 0");
}

#[test]
fn functions_of_labels_dates_and_buckets_give_their_values() {
    check(r#"label_replace(sent, "to", "${1}x", "__name__", "s(.*)")"#, "sent,a,entx: 300 330 360 30");
    check(r#"label_join(sent, "pod", "-", "pod", "__name__")"#, "sent,a-sent: 300 330 360 30");
    check(r#"absent(used{pod="b", node=~"x"})"#, "b: _ _ 1 1");
    check("scalar(used > 2)", ": 4 3 NaN 4");
    check("clamp(round(sent, 100), 1, 350)", "a: 300 300 350 1");
    check("days_in_month(vector(951782400 + time() * 1000))", ": 29 29 29 31");
    check("minute()", ": 0 0 1 1");
    check("histogram_quantile(time() / 60, took)", ": 0 1.5 2 +Inf");
    check("histogram_fraction(0.5, 2, took)", ": 0.625 0.625 0.625 0.625");
}

#[test]
fn a_view_is_read_like_a_stored_series() {
    check_in(&cluster(), &format!(r#"{CPU}{{node="x", cluster=""}}"#), &format!("{CPU},c,n,x,web: _ 1 2 3"));
    check_in(&cluster(), &format!(r#"{CPU}{{cluster="other"}}"#), "");
    check_in(&cluster(), &format!("max({CPU} offset 30s)"), ": _ _ 1 2");
    check_in(&cluster(), &format!("max({CPU} @ 60)"), ": 2 2 2 2");
    check_in(&cluster(), &format!("max(sum_over_time({CPU}[1m]))"), ": _ 1 3 5");
    check_in(&cluster(), "sum(namespace_cpu:kube_pod_container_resource_requests:sum)", ": 3 3 2 2");
    check_in(&cluster(), "sum(instance:node_load1_per_cpu:ratio)", ": 1.5 1.5 1.5 1.5");
    check_in(&cluster(), "sum(cluster:node_cpu:ratio_rate5m)", ": _ 1 1 1");
}

#[test]
fn the_workload_of_a_pod_is_its_topmost_owner() {
    let want =
        ["bare,bare,barepod", "db,db,statefulset", "lone,set,replicaset", "run,night,CronJob", "web,web,deployment"];
    let want = want.map(|labels| format!("{labels}: 1 1 1 1")).join("; ");
    check_in(&cluster(), &format!("sum without (namespace) ({WORKLOADS})"), &want);
    check_in(&cluster(), &format!(r#"sum by (workload) ({WORKLOADS}{{pod="web"}})"#), "web: 1 1 1 1");
}

#[test]
fn a_view_reads_only_what_its_matchers_leave() {
    let source = Memory::new(&cluster());
    assert_eq!(run(&Engine::new(&source, &|| false), &format!(r#"count({CPU}{{namespace="m"}})"#)), ": _ 1 1 1");
    assert_eq!(source.given.get(), 1);
}

#[test]
fn views_are_listed_with_their_labels_if_they_have_series() {
    let source = Memory::new(&cluster());
    let (engine, mut found) = (Engine::new(&source, &|| false), Vec::new());
    for selector in [format!(r#"{WORKLOADS}{{workload_type="CronJob"}}"#), format!(r#"{CPU}{{node="y"}}"#)] {
        let mut note = |labels: &Labels| {
            found.push(labels.get("pod").to_owned());
            Ok(())
        };
        engine.series(Some(&selector), -limits::TIME..=limits::TIME, &mut note).unwrap();
    }
    assert_eq!(found, ["run", "db"]);
    let names = engine.views(0..=0).unwrap(); // parses every view
    assert!(names.contains(&CPU) && !names.contains(&":node_memory_MemAvailable_bytes:sum"), "{names:?}");
}

#[test]
fn steps_that_do_not_fit_at_once_are_taken_in_parts() {
    let values: String = (0..400).map(|value| format!(" {value}")).collect();
    let source = Memory::new(&(0..50).map(|pod| format!("v{{pod=\"{pod}\"}} ={values}\n")).collect::<String>());
    let range = |bytes_held, query| {
        source.given.set(0);
        Engine { bytes_held, ..Engine::new(&source, &|| false) }.range(query, 0..=399 * 30_000, 30_000)
    };
    assert_eq!(range(30_000, "sum(rate(v[2m]))").unwrap()[0].1.len(), 399);
    assert_eq!(source.given.get(), 50, "a sum holds one series, so one pass is enough");
    let query = "sum(max by (pod) (v) + on (pod) v @ end())";
    assert_eq!(range(30_000, query).unwrap(), range(limits::BYTES_HELD, query).unwrap());
    assert!(matches!(range(30_000, "v"), Err(Error::Memory)));
    assert!(matches!(range(4_000, query), Err(Error::Memory)));
}

#[test]
fn the_deepest_queries_run_and_deeper_ones_are_refused() {
    let shapes = [("(", ")"), ("abs(", ")"), ("sum(", ")"), ("", " + sent"), ("", " or sent"), ("-", ""), ("1 ^ ", "")];
    for (before, after) in shapes {
        let nested = |depth: usize| format!("count({}sent{})", before.repeat(depth), after.repeat(depth));
        check(&nested(limits::DEPTH - 2), ": 1 1 1 1");
        refuses(&nested(2000), "levels deep");
    }
    refuses(&format!("rate(sent[{}1])", "-(".repeat(2000)), "levels deep");
}

#[test]
fn queries_beyond_the_limits_are_refused() {
    refuses(&" ".repeat(limits::QUERY_BYTES + 1), "longer than");
    refuses(&format!("sum by ({}) (used)", "a,".repeat(limits::TOKENS)), "tokens");
    refuses(&format!("used{{{}}}", (0..33).map(|n| format!("a=~'{n}',")).collect::<String>()), "regular expressions");
    refuses(&format!("used{{a=~'{}'}}", "(a)".repeat(33)), "groups");
    refuses("max_over_time(used[1y:1ms])", "too many steps");
    refuses("used offset 1e30", "out of range");
    let doubled = format!("{}sent{}", "label_join(".repeat(60), ", 'pod', '', 'pod', 'pod')".repeat(60));
    refuses(&doubled, "label value could be longer");
}

#[test]
fn a_query_is_given_up_in_the_middle_of_one_series() {
    let (source, calls) = (Memory::new(SERIES), Cell::new(0));
    let is_given_up = || calls.replace(calls.get() + 1) == 5;
    let engine = Engine::new(&source, &is_given_up);
    let outcome = engine.range("sum_over_time(vector(1)[1h:1s])", 0..=10_000_000, 1000);
    assert!(matches!(outcome, Err(Error::GivenUp)));
    assert_eq!(calls.get(), 6);
}

fn queries() -> impl Strategy<Value = String> {
    let leaves = ["used", "size", "took", "sent offset 45s", "used @ 30", "vector(time())", "rate(used[1m])"];
    let forms = [
        "sum by (node) (A)",
        "topk(1, A)",
        "bottomk by (node) (2, A)",
        "(A) * on (node) group_left (zone) (B)",
        "(A) > ignoring (pod, zone) (B)",
        "(A) or (B)",
        "(A) unless on (node) (B)",
        "(A) + scalar(B)",
        "count_over_time((A)[70s:20s])",
        "count_values('n', A)",
        "label_replace(A, 'zone', '', '', '')",
        "histogram_quantile(0.5, A)",
        "absent(A)",
    ];
    prop::sample::select(leaves.to_vec()).prop_map(str::to_owned).prop_recursive(3, 8, 2, move |inner| {
        (prop::sample::select(forms.to_vec()), inner.clone(), inner)
            .prop_map(|(form, a, b)| form.replace('A', &a).replace('B', &b))
    })
}

proptest! {
    #![proptest_config(Config { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_range_query_is_the_instant_queries_of_its_steps(query in queries()) {
        let source = Memory::new(SERIES);
        let engine = Engine::new(&source, &|| false);
        let instants: Result<Vec<Value>> = (0..18).map(|step| engine.instant(&query, step * 25_000)).collect();
        let Ok(matrix) = engine.range(&query, 0..=425_000, 25_000) else {
            prop_assert!(instants.is_err());
            return Ok(());
        };
        for (value, at) in instants.unwrap().into_iter().zip((0..).step_by(25_000)) {
            let Value::Vector(mut got) = value else { panic!("no vector") };
            got.sort_by(|a, b| a.0.cmp(&b.0));
            let want = matrix.iter().filter_map(|(labels, all)| Some((labels, all.iter().find(|one| one.at == at)?.value)));
            prop_assert_eq!(format!("{got:?}"), format!("{:?}", want.collect::<Vec<_>>()));
        }
    }

    #[test]
    fn a_damaged_query_never_panics(query in queries(), at: prop::sample::Index, damage in r#"[-(){}\[\]:,@"'\\=~#.0e9é ]{0,3}"#) {
        let (before, after) = query.split_at(at.index(query.len()));
        let query = format!("{before}{damage}{}", &after[1..]);
        if let Err(Error::Parse { line, column, .. }) = Engine::new(&Memory::new(SERIES), &|| false).instant(&query, 60_000) {
            prop_assert!(line == 1 && column <= query.chars().count() + 1);
        }
    }
}

#[test]
fn expensive_patterns_are_rejected_before_they_are_compiled() {
    refuses(&format!("used{{a=~`{}`}}", r"\w".repeat(250_000)), "character classes");
    refuses(&format!("used{{a=~`(?i){}`}}", r"\p{Any}".repeat(70_000)), "character classes");
    let greek = r"\p{Greek}".repeat(17);
    refuses(&format!("used{{a=~`(?i){greek}`, b=~`(?i){greek}x`}}"), "character classes");
    let pods: Vec<String> = (0..1000).map(|number| format!("web-{number}-[a-z0-9]+")).collect();
    instant(&format!("used{{pod=~`(?i){}`}}", pods.join("|")), 0);
}
