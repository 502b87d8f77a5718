//! Requests as Grafana sends them, and the bytes of their responses.

use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use super::*;
use crate::promql::memory::Memory;
use crate::series::{Matcher, Sample};

const SERIES: &str = r#"
    up{job="a\"b"} = 1 0
    up{job="c", "x.y_z"="dotted"} = _ 1
    node_load1{job="node-exporter"} = _ _ _ 2
"#;

fn ask(source: &dyn Source, target: &str, is_given_up: bool) -> (u16, String) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let parameters: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let response =
        respond(source, &Request { path, parameters: &parameters, now: 30_050, is_given_up: &|| is_given_up });
    serde_json::from_slice::<serde_json::Value>(&response.json).unwrap();
    (response.code, String::from_utf8(response.json).unwrap())
}

#[track_caller]
fn check(target: &str, data: &str) {
    assert_eq!(ask(&Memory::new(SERIES), target, false), (200, format!(r#"{{"status":"success","data":{data}}}"#)));
}

#[track_caller]
fn fails((got, json): (u16, String), code: u16, kind: &str, text: &str) {
    let begins = format!(r#"{{"status":"error","errorType":"{kind}","error":""#);
    assert!(got == code && json.starts_with(&begins) && json.contains(text), "{got} {json}");
}

#[test]
fn each_type_of_result_has_its_envelope() {
    check("query?query=1+1&time=4", r#"{"resultType":"scalar","result":[4,"2"]}"#);
    check("query?query='a'&time=-0.5", r#"{"resultType":"string","result":[-0.500,"a"]}"#);
    check(
        "query?query=-up<0",
        r#"{"resultType":"vector","result":[{"metric":{"job":"c","x.y_z":"dotted"},"value":[30.050,"-1"]}]}"#,
    );
    check("query?query=up&time=90&lookback_delta=1m", r#"{"resultType":"vector","result":[]}"#);
    check(
        "query?query=up{job!='c'}[1m]",
        r#"{"resultType":"matrix","result":[{"metric":{"__name__":"up","job":"a\"b"},"values":[[0,"1"],[30,"0"]]}]}"#,
    );
    check(
        "query_range?query=time()&start=1970-01-01T01:00:01.5+01:00&end=70&step=1m",
        r#"{"resultType":"matrix","result":[{"metric":{},"values":[[1.500,"1.5"],[61.500,"61.5"]]}]}"#,
    );
}

#[test]
fn values_are_written_as_prometheus_writes_them() {
    let cases = [("1/0", "+Inf"), ("0/0", "NaN"), ("1e-6", "0.000001"), ("-1.5e-7", "-1.5e-07"), ("1e21", "1e+21")];
    for (query, want) in cases {
        check(&format!("query?query={query}&time=0"), &format!(r#"{{"resultType":"scalar","result":[0,"{want}"]}}"#));
    }
}

#[test]
fn names_values_and_series_are_sorted_and_given_once() {
    check("labels", r#"["__name__","job","x.y_z"]"#);
    check("labels?match[]=node_load1", r#"["__name__","job"]"#);
    check("label/job/values?match[]=up&match[]={job='c'}", r#"["a\"b","c"]"#);
    check("label/job/values?start=60&end=292277025-08-18T07:12:54.999999999Z", r#"["node-exporter"]"#);
    check("label/U__x_2e_y__z/values", r#"["dotted"]"#);
    check("label/__name__/values", r#"["instance:node_load1_per_cpu:ratio","node_load1","up"]"#);
    check("series?match[]=up&end=0", r#"[{"__name__":"up","job":"a\"b"}]"#);
    check("rules", r#"{"groups":[]}"#);
}

#[test]
fn limit_keeps_the_first_and_warns() {
    let warning = r#","warnings":["results truncated due to limit"]"#;
    check("label/job/values?limit=1", &format!(r#"["a\"b"]{warning}"#));
    check("label/job/values?limit=3", r#"["a\"b","c","node-exporter"]"#);
    let first = r#"{"resultType":"vector","result":[{"metric":{"job":"a\"b"},"value":[30,"0"]}]}"#;
    check("query?query=up*1&time=30&limit=1", &format!("{first}{warning}"));
}

#[test]
fn a_wrong_request_is_bad_data() {
    let cases = [
        ("query", r#"invalid parameter \"query\": 1:1: parse error"#),
        ("query?query=1&time=NaN", "to a valid timestamp"),
        ("query?query=1&limit=-1", "limit"),
        ("query_range?query=1&start=0&end=1", "step"),
        ("query_range?query=1&start=0&end=1&step=0", "step must be"),
        ("query_range?query=1&start=2&end=1&step=1", "must not be before"),
        ("query_range?query=1&start=0&end=11001&step=1", "11,000"),
        ("query_range?query=1&start=-1e300&end=1e300&step=1", "11,000"),
        ("series", "match[]"),
        ("series?match[]=up[1m]", "parse error"),
        (&format!("labels?{}", "match[]=up&".repeat(limits::SELECTORS + 1)), "more than"),
    ];
    for (target, text) in cases {
        fails(ask(&Memory::new(SERIES), target, false), 400, "bad_data", text);
    }
}

#[test]
fn other_failures_have_their_own_codes() {
    let source = Memory::new(SERIES);
    fails(ask(&source, "query?query=up+on()up", false), 422, "execution", "duplicate series");
    fails(ask(&source, "query?query=up", true), 503, "timeout", "cancelled or timed out");
    fails(ask(&source, "labels", true), 503, "timeout", "cancelled or timed out");
    fails(ask(&source, "targets", false), 404, "not_found", "targets");
    fails(ask(&Broken, "query?query=up", false), 500, "internal", "read series: bad disk");
    fails(ask(&Broken, "labels", false), 500, "internal", "read series: bad disk");
}

struct Broken;

impl Source for Broken {
    fn select(
        &self,
        _: &[Matcher],
        _: RangeInclusive<Millis>,
        _: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        Err(io::Error::other("bad disk"))
    }

    fn series(
        &self,
        _: &[Matcher],
        _: RangeInclusive<Millis>,
        _: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()> {
        Err(io::Error::other("bad disk"))
    }
}

#[test]
fn a_result_that_is_too_large_is_refused() {
    let copies: Vec<_> = (0..100).map(|n| format!("label_replace(vector(time()/7),'n','{n}','','')")).collect();
    let target = format!("query_range?query={}&start=1700000000&end=1700011000&step=1", copies.join(" or "));
    fails(ask(&Memory::new(SERIES), &target, false), 422, "execution", "more than 32 MiB");
}

#[test]
fn listings_and_responses_stop_exactly_at_their_limits() {
    for (excess, fits) in [(-1, true), (0, true), (1, false)] {
        let value = "x".repeat(limits::LISTED_BYTES.saturating_add_signed(excess) - Item::bytes(""));
        assert_eq!(Listed::<str>::new(1).add(&value).is_ok(), fits);

        let text = &value[..limits::RESPONSE_BYTES.saturating_add_signed(excess)];
        assert_eq!(json::Json::default().raw(text).is_full(), !fits);
    }
}
