//! Fuzz targets for the languages that any user may send, through the crates' public interfaces. A target panics if it
//! finds a bug; the fuzzer itself bounds time and memory.

mod patches;

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use pintle_api::ingress::Annotations;
use pintle_api::kinds;
use pintle_api::selector::{Fields, Labels};
use pintle_logs::archive::{self, Archive};
use pintle_logs::batch::{Batch, Lines, Stream};
use pintle_metrics::tsdb::{self, Tsdb};

/// The name of a target, its function, and its seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

pub const TARGETS: [Target; 5] = [
    ("promql", |data| _ = promql(&text(data)), || seeds(PROMQL)),
    ("logql", |data| _ = logql(&text(data)), || seeds(LOGQL)),
    ("selectors", |data| selectors(&text(data)), || seeds(SELECTORS)),
    ("ingress-annotations", |data| _ = annotations(&text(data)), || seeds(ANNOTATIONS)),
    ("patch-sequences", patches::run, patches::seeds),
];

const PROMQL: &[&str] = &[
    r#"sum by (pod) (rate(a_total{pod=~"p[0-9]+|\\w", le!="1"}[1m] offset 30s)) / on (pod) group_left (le) b > bool 0"#,
    "histogram_quantile(0.9, sum without (pod) (increase(a_total[5m:10s] @ end())))",
    r#"topk(1, label_replace(b, "x", "$1-${2}", "pod", "(.)(.*)")) or -vector(time() ^ 2 % 1e3) unless absent(c)"#,
    r#"count_values("v", round(clamp(predict_linear(b[2m], 60), -Inf, 0x10), 0.5)) # comment"#,
];
const LOGQL: &[&str] = &[
    r#"{job="pods", pod=~"p.*"} |= "a" !~ `(?i)x+` | json | level != "debug" | line_format "{{.msg}}""#,
    r#"sum by (pod) (count_over_time({job="pods"} | logfmt | took > 10ms or size <= 1KB [1m])) / 2"#,
    r#"topk(2, bytes_rate({job="pods"} | regexp `(?P<word>\w+)` [30s]))"#,
];
const SELECTORS: &[&str] =
    &["a=b,c!=d,e in (f, g),!h,example.com/i notin (),j>1", r"metadata.name==a\,b,status.phase!=Running"];
/// Each line is a path, or an annotation without its prefix.
const ANNOTATIONS: &[&str] = &[
    "use-regex=true\nrewrite-target=/$2\n/a(/|$)(.*)\nproxy-body-size=8m\nproxy-read-timeout=60\nbackend-protocol=GRPC",
    "auth-url=https://a.example/$host?u=$request_uri\nauth-signin=https://b/s\nauth-response-headers=A,B",
    "auth-type=basic\nauth-secret=own/s\nallowlist-source-range=10.0.0.0/8,::1\npermanent-redirect=https://a/",
    "enable-cors=true\ncors-allow-origin=https://*.a:1\naffinity=cookie\nsession-cookie-expires=9",
    "canary=true\ncanary-weight=10\ncanary-by-header=X\ncanary-by-header-pattern=a.*",
];

const AGE: Duration = Duration::from_secs(86_400);
/// The stored data begins at this time, in seconds, and lasts for ten minutes.
const START: i64 = 1_700_000_000;
/// A query that ignores its cancellation runs into the fuzzer's timeout.
const QUERY_TIME: Duration = Duration::from_millis(200);

/// Both databases hold this little in memory, so their directories can go at once.
static SERIES: LazyLock<Tsdb> = LazyLock::new(|| {
    let (directory, options) = (scratch(), tsdb::Options { bytes: 8 << 20, age: AGE, series: 100 });
    let tsdb = Tsdb::open(directory.path(), options).expect("a database");
    for step in 0..20_i32 {
        let stored = tsdb.scrape("target", (START + 30 * i64::from(step)) * 1000, |scrape| {
            for (pod, le) in [("p1", "1"), ("p1", "+Inf"), ("p2", "+Inf")] {
                scrape.add(&[("__name__", "a_total"), ("pod", pod), ("le", le)], None, f64::from(step % 15));
            }
            scrape.add(&[("__name__", "b"), ("pod", "p1")], None, 1.0 / f64::from(step));
        });
        stored.expect("a scrape");
    }
    tsdb
});
static LINES: LazyLock<Archive> = LazyLock::new(|| {
    let (directory, options) = (scratch(), archive::Options { bytes: 8 << 20, age: AGE });
    let (archive, mut lines) = (Archive::open(directory.path(), options).expect("an archive"), Lines::default());
    let texts: [&[u8]; 4] =
        [br#"{"level":"info","msg":"a","n":{"b":[1]}}"#, br#"took=20ms size=2KB msg="a b""#, b"", b"\xff a \xc3\xa9"];
    texts.iter().zip(1..).for_each(|(text, second)| lines.push((START + second) * 1_000_000_000, text));
    let labels = Arc::new([("job", "pods"), ("pod", "p1")].map(|(name, value)| (name.into(), value.into())).into());
    let mut batches = std::iter::once(Batch { streams: vec![Stream { labels, lines }] });
    archive.append("node", "1", &mut batches).expect("lines");
    archive
});

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}

fn text(data: &[u8]) -> String {
    String::from_utf8_lossy(data).into_owned()
}

fn seeds(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn range_query(query: &str) -> [(String, String); 4] {
    let (start, end) = (START.to_string(), (START + 600).to_string());
    [("query", query), ("start", &start), ("end", &end), ("step", "60")]
        .map(|(name, value)| (name.into(), value.into()))
}

/// Runs a range query, and returns the status code. Every response is JSON, and none is an internal error.
fn promql(query: &str) -> u16 {
    let (series, parameters, began) = (&*SERIES, &range_query(query), Instant::now());
    let is_given_up = &|| began.elapsed() > QUERY_TIME;
    let request = pintle_metrics::api::Request { path: "query_range", parameters, now: START * 1000, is_given_up };
    let response = pintle_metrics::api::respond(series, &request);
    assert!(response.code != 500 && is_json(&response.json), "{}", text(&response.json));
    response.code
}

/// As [`promql`], except that errors are plain text.
fn logql(query: &str) -> u16 {
    let (lines, parameters, began) = (&*LINES, &range_query(query), Instant::now());
    let (now, is_given_up) = (START * 1_000_000_000, &|| began.elapsed() > QUERY_TIME);
    let request = pintle_logs::api::Request { path: "query_range", parameters, now, may_see: &|_| true, is_given_up };
    let response = pintle_logs::api::respond(lines, &request);
    assert!(response.code != 500 && (response.code != 200 || is_json(&response.body)), "{}", text(&response.body));
    response.code
}

fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(bytes).is_ok()
}

/// A selector that is printed and parsed again selects the same.
fn selectors(text: &str) {
    let pod = serde_json::json!({"metadata": {"name": "a,b", "labels": {"a": "b", "e": "f", "j": "2"}}});
    if let Ok(labels) = Labels::parse(text) {
        assert_eq!(
            Labels::parse(&labels.to_string()).map(|again| again.matches(&pod)).ok(),
            Some(labels.matches(&pod))
        );
    }
    let kind = kinds::by_gvk("", "v1", "Pod").expect("a served kind");
    if let Ok(fields) = Fields::parse(kind, text) {
        let again = Fields::parse(kind, &fields.to_string());
        assert_eq!(again.map(|again| again.matches(&pod)).ok(), Some(fields.matches(&pod)));
    }
}

/// An annotation that restricts access either takes effect or closes the Ingress. Returns whether it is closed.
fn annotations(text: &str) -> bool {
    let pairs = text.lines().filter(|line| !line.starts_with('/')).filter_map(|line| line.split_once('='));
    let pairs: std::collections::BTreeMap<_, _> =
        pairs.map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), value)).collect();
    let paths = text.lines().filter(|line| line.starts_with('/'));
    let read = Annotations::read("own", pairs.iter().map(|(key, value)| (key.as_str(), *value)), paths);
    let is_on = |value: &str| !["", "false", "none", "off"].contains(&value.trim().to_ascii_lowercase().as_str());
    let has = |name| pairs.get(&format!("nginx.ingress.kubernetes.io/{name}")).is_some_and(|value| is_on(value));
    // A canary has the restrictions of its main Ingress.
    if (has("auth-url") || has("auth-type")) && read.settings.canary.is_none() {
        assert!(read.restrictions.is_some() || read.settings.restricts_access(), "{read:?}");
    }
    read.restrictions.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_valid_and_the_regression_inputs_pass() {
        // A slow machine may cancel a valid query.
        PROMQL.iter().for_each(|query| assert!(matches!(promql(query), 200 | 503), "{query}"));
        LOGQL.iter().for_each(|query| assert!(matches!(logql(query), 200 | 504), "{query}"));
        ANNOTATIONS.iter().for_each(|text| assert!(!annotations(text), "{text}"));
        for (name, run, seeds) in TARGETS {
            seeds().iter().for_each(|seed| run(seed));
            for file in std::fs::read_dir(format!("{}/corpus/{name}", env!("CARGO_MANIFEST_DIR"))).into_iter().flatten()
            {
                run(&std::fs::read(file.expect("an entry").path()).expect("an input"));
            }
        }
    }
}
