//! Requests as Grafana and logcli send them, and the exact responses.

use super::*;
use crate::logql::tests::Memory;

fn source() -> Memory {
    let mut source = Memory::of(&[
        ("pod=a", 10, "one"),
        ("pod=a", 20, "two"),
        ("app=x,pod=b", 15, "b\""),
        ("hidden=yes,pod=secret", 15, "secret"),
    ]);
    source.0[2].line.push(0xff);
    source
}

/// The body at second 100, for a user who may not see the pod `secret`; an error begins with its code.
fn ask_of(source: &dyn Source, target: &str, is_given_up: bool) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let parameters = query.split('&').filter_map(|pair| pair.split_once('='));
    let parameters: Vec<_> = parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let may_see = |labels: &Labels| labels["pod"] != "secret";
    let request =
        Request { path, parameters: &parameters, now: 100 * SECOND, may_see: &may_see, is_given_up: &|| is_given_up };
    let Response { code, media_type, body } = respond(source, &request);
    let body = String::from_utf8(body).expect("text");
    if code != 200 {
        assert!(media_type.starts_with("text/plain"));
        return format!("{code} {body}");
    }
    assert_eq!(media_type, "application/json");
    serde_json::from_str::<serde_json::Value>(&body).expect("JSON");
    body
}

fn ask(target: &str) -> String {
    ask_of(&source(), target, false)
}

#[track_caller]
fn check(target: &str, kind: &str, result: &str) {
    assert_eq!(
        ask(target),
        format!(r#"{{"status":"success","data":{{"resultType":"{kind}","result":{result},"stats":{{}}}}}}"#)
    );
}

#[track_caller]
fn check_data(target: &str, data: &str) {
    assert_eq!(ask(target), format!(r#"{{"status":"success","data":{data}}}"#));
}

#[track_caller]
fn check_refusal(target: &str, want: &str) {
    let got = ask(target);
    assert!(got.starts_with("400 ") && got.contains(want), "{got}");
}

const ONE: &str = r#"[{"stream":{"pod":"a"},"values":[["10000000000","one"]]}]"#;
const TWO: &str = r#"[{"stream":{"pod":"a"},"values":[["20000000000","two"]]}]"#;

#[test]
fn lines_come_by_stream_and_newest_first() {
    let b = "{\"stream\":{\"app\":\"x\",\"pod\":\"b\"},\"values\":[[\"15000000000\",\"b\\\"\u{fffd}\"]]}";
    let a = r#"{"stream":{"pod":"a"},"values":[["20000000000","two"],["10000000000","one"]]}"#;
    check("query_range?query={}", "streams", &format!("[{b},{a}]"));
    check("query_range?query={} |~ `b.*$`", "streams", &format!("[{b}]"));
    check("query_range?query={}&limit=1&step=", "streams", TWO);
    check("query_range?query={}&limit=1&direction=FORWARD", "streams", ONE);
    check("query_range?query={pod=`none`}&limit=5000", "streams", "[]");
}

#[test]
fn a_range_has_its_start_and_not_its_end_in_every_form_of_time() {
    for range in [
        "start=10&end=20",
        "start=10000000000&end=20000000000",
        "start=9.5&end=10.000000001",
        "start=1970-01-01T00:00:10Z&end=1970-01-01T01:00:19.5+01:00",
        "end=20&since=10s",
    ] {
        check(&format!("query_range?query={{pod=`a`}}&{range}"), "streams", ONE);
    }
    check("query_range?query={}&since=80s&end=900", "streams", TWO);
}

#[test]
fn metric_queries_answer_with_a_matrix_a_vector_or_a_scalar() {
    let counted = "query=sum(count_over_time({}[10s]))";
    check(
        &format!("query_range?{counted}&start=0&end=25&step=10000ms"),
        "matrix",
        r#"[{"metric":{},"values":[[10,"1"],[20,"2"]]}]"#,
    );
    check(
        &format!("query_range?{counted}&start=29&end=99&step=0.500000"),
        "matrix",
        r#"[{"metric":{},"values":[[29,"1"],[29.5,"1"]]}]"#,
    );
    check(&format!("query_range?{counted}&start=0&end=5000"), "matrix", r#"[{"metric":{},"values":[[20,"2"]]}]"#);
    check("query?query=vector(1)+vector(1)&time=4000000000", "vector", r#"[{"metric":{},"value":[4000000000,"2"]}]"#);
    for (query, value) in [("1/0", "+Inf"), ("-1/0", "-Inf"), ("0/0", "NaN"), ("1e300", "1e300"), ("1/4", "0.25")] {
        check(&format!("query?query={query}"), "scalar", &format!(r#"[100,"{value}"]"#));
    }
}

#[test]
fn labels_series_and_statistics_describe_the_selected_streams() {
    check_data("labels", r#"["app","pod"]"#);
    check_data("labels?start=16", r#"["pod"]"#);
    check_data("label/pod/values", r#"["a","b"]"#);
    check_data("label/pod/values?query={app=`x`}", r#"["b"]"#);
    check_data("series?match[]={pod=`a`}&match[]={pod=~`a|b`}", r#"[{"app":"x","pod":"b"},{"pod":"a"}]"#);
    check_data("series?match={pod=`a`}", r#"[{"pod":"a"}]"#);
    assert_eq!(ask("index/stats?query={pod=`a`} |= `x`"), r#"{"streams":1,"chunks":1,"entries":2,"bytes":6}"#);
    assert!(ask("status/buildinfo").starts_with(r#"{"version":"3.0.0","#));
}

#[test]
fn a_stream_that_the_user_may_not_see_changes_no_answer() {
    let mut without = source();
    without.0.pop();
    for target in [
        "query_range?query={} | label_format pod=`a`",
        "query_range?query=bytes_rate({}[1m])",
        "query?query=absent_over_time({pod=`secret`}[1h])",
        "query?query=rate({hidden=`yes`} | json [1h])",
        "labels",
        "label/hidden/values",
        "series",
        "index/stats?query={}",
    ] {
        assert_eq!(ask(target), ask_of(&without, target, false), "{target}");
    }
}

#[test]
fn wrong_and_hostile_parameters_are_refused() {
    check_refusal("query_range", "parse error at line 1, col 1");
    check_refusal("query?query={}", "instant query");
    check_refusal("labels?query=vector(1)", "only a stream selector");
    check_refusal(&format!("series?{}", "match[]={}&".repeat(17)), "at most 16");
    check_refusal("query_range?query={}&limit=5001", "(5001 > 5000)");
    check_refusal("query_range?query={}&start=2&end=1", "before start");
    check_refusal("query_range?query={}&interval=1s", "not supported");
    for wrong in
        ["limit=0", "limit=-1", "direction=up", "since=-1h", "end=9999999999", "end=1e99", "start=9999-01-01T00:00:00Z"]
    {
        check_refusal(&format!("query_range?query={{}}&{wrong}"), "could not parse");
    }
    let (least, most, rate) = (i64::MIN, i64::MAX, "query=rate({}[1m])");
    check_refusal(&format!("query_range?{rate}&step=0"), "zero or negative");
    check_refusal(&format!("query_range?{rate}&step=1ns"), "11,000 points");
    check_refusal(&format!("query_range?{rate}&start={least}&end={most}"), "11,000 points");
    check_refusal(&format!("query?{rate}&time={least}"), "too far");
    check_refusal(&format!("query?{rate}&time={most}"), "too far");
    check(&format!("query_range?{rate}&start=0&end={most}&step=290y"), "matrix", "[]");
    check(&format!("query_range?query={{}}&start={least}&end={most}&limit=1"), "streams", TWO);
    assert_eq!(ask("tail"), "404 404 page not found");
    assert_eq!(ask_of(&source(), "query_range?query={}", true), "504 the search was cancelled or timed out");
}

#[test]
fn series_are_limited_unless_a_sum_joins_them() {
    let pods: Vec<_> = (0..300).map(|pod| format!("pod={pod}")).collect();
    let source = Memory::of(&pods.iter().map(|pod| (pod.as_str(), 1, "")).collect::<Vec<_>>());
    let ask = |query: &str| ask_of(&source, &format!("query_range?query={query}&start=1&end=10000&step=1"), false);
    assert!(ask("count_over_time({}[1s])").starts_with("400 maximum of series (200) reached"));
    assert!(ask("sum(count_over_time({}[1s]))").contains(r#""values":[[1,"300"]]"#));
}
