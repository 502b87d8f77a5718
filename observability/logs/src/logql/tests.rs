//! Queries against an in-memory source, which omits everything that the contract of `Source` allows it to.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pintle_base::rng;

use super::buckets::Steps;
use super::parse::{self, Query};
use super::*;
use crate::search::{Each, Entry, LineFilter, Needle};

pub(crate) struct Memory(pub Vec<Entry>);

impl Memory {
    /// Each line with its labels, such as `pod=a,job=pods`, and its second.
    pub(crate) fn of(lines: &[(&str, i64, &str)]) -> Self {
        let entry = |(labels, second, line): &(&str, i64, &str)| {
            let labels = labels.split(',').filter_map(|label| label.split_once('='));
            let labels = Arc::new(labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
            Entry { labels, at: second * SECOND, line: line.as_bytes().to_vec() }
        };
        Self(lines.iter().map(entry).collect())
    }

    fn selected(&self, selection: &Selection<'_>) -> Result<Vec<Entry>, SearchError> {
        let is_selected = |entry: &&Entry| {
            let has_needles = selection.needles.iter().all(|needle| contains(&entry.line, needle));
            (selection.streams)(&entry.labels) && selection.time.contains(&entry.at) && has_needles
        };
        if (selection.is_given_up)() {
            Err(SearchError::GivenUp)
        } else {
            Ok(self.0.iter().filter(is_selected).cloned().collect())
        }
    }
}

fn contains(line: &[u8], Needle { text, ignores_case }: &Needle) -> bool {
    line.windows(text.len()).any(|part| part == text || (*ignores_case && part.eq_ignore_ascii_case(text)))
}

impl Source for Memory {
    fn streams(&self, selection: &Selection<'_>) -> Result<Vec<Arc<Labels>>, SearchError> {
        let streams: std::collections::BTreeSet<_> =
            self.selected(selection)?.into_iter().map(|entry| entry.labels).collect();
        Ok(streams.into_iter().collect())
    }

    fn first(
        &self,
        selection: &Selection<'_>,
        direction: Direction,
        limit: usize,
        keep: LineFilter<'_>,
    ) -> Result<Vec<Entry>, SearchError> {
        let mut entries = self.selected(selection)?;
        entries.sort_by_key(|entry| entry.at);
        if direction == Direction::Backward {
            entries.reverse();
        }
        Ok(entries.into_iter().filter(|entry| keep(&entry.labels, &entry.line)).take(limit).collect())
    }

    fn scan(&self, selection: &Selection<'_>, needs_text: bool, each: Each<'_>) -> Result<(), SearchError> {
        for piece in self.selected(selection)?.chunk_by(|one, other| one.labels == other.labels) {
            let mut lines = piece.iter().map(|entry| (entry.at, if needs_text { &entry.line[..] } else { &[] }));
            if each(&piece[0].labels, &mut lines) == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }
}

fn show(labels: &Labels) -> String {
    let labels = labels.iter().filter(|(name, _)| *name != "__error_details__");
    format!("{{{}}}", labels.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(","))
}

/// Streams with their lines, or series with their values at the seconds 10, 20 and 30, or the error.
fn run(source: &Memory, query: &str) -> String {
    let search = Search { source, may_see: &|_| true, is_given_up: &|| false };
    let shown = parse::query(query).and_then(|query| match query {
        Query::Lines(pipeline) => {
            let streams = search.lines(&pipeline, 0..Nanos::MAX, Direction::Forward, 100)?;
            let lines =
                |lines: &[(Nanos, String)]| lines.iter().map(|(_, line)| format!(" {line}")).collect::<String>();
            Ok(streams.iter().map(|(labels, all)| show(labels) + &lines(all)).collect::<Vec<_>>())
        }
        Query::Metric(expression) => {
            let all = expression.evaluate(&search, Steps::new(10 * SECOND, 30 * SECOND, 10 * SECOND)?)?;
            let value = |value: &Option<f64>| value.map_or(" _".to_owned(), |value| format!(" {value}"));
            Ok(all
                .iter()
                .map(|series| show(&series.labels) + &series.values.iter().map(value).collect::<String>())
                .collect())
        }
    });
    shown.map_or_else(|error| error.to_string(), |shown| shown.join("; "))
}

fn of_pod(lines: &[&str], stages: &str) -> String {
    run(&Memory::of(&lines.iter().map(|line| ("pod=a", 1, *line)).collect::<Vec<_>>()), &format!("{{}} {stages}"))
}

#[track_caller]
fn check_lines(lines: &[&str], stages: &str, want: &str) {
    assert_eq!(of_pod(lines, &format!("{stages} | keep none")).trim_start_matches("{} "), want);
}

#[track_caller]
fn check_labels(line: &str, stages: &str, want: &str) {
    assert_eq!(of_pod(&[line], &format!("{stages} | drop pod")), format!("{{{want}}} {line}"));
}

fn pods() -> Memory {
    Memory::of(&[
        ("app=x,pod=a", 1, "n=1 d=1s"),
        ("app=x,pod=a", 10, "n=3 d=500ms"),
        ("app=x,pod=a", 11, "n=8 s=1kB"),
        ("app=x,pod=b", 5, "n=2"),
        ("app=y,pod=c", 25, "n=5"),
        ("app=y,pod=c", 31, "late"),
    ])
}

#[track_caller]
fn check(query: &str, want: &str) {
    assert_eq!(run(&pods(), query), want);
}

#[track_caller]
fn check_refusal(query: &str, want: &str) {
    let got = run(&pods(), query);
    assert!(got.contains(want), "{got}");
}

#[test]
fn selectors_match_whole_values_and_take_a_missing_label_as_empty() {
    check(r#"{app="x", pod!="a"}"#, "{app=x,pod=b} n=2");
    check("({pod=~`b|c`, app!~`y`, node=``}) # comment", "{app=x,pod=b} n=2");
    check(r#"{app=~""}"#, "");
    check(r#"{app="x"} | pod="b""#, "{app=x,pod=b} n=2");
}

#[test]
fn line_filters_chain_and_take_alternatives() {
    let lines = ["one", "two", "Three", "{\"a\":1}"];
    check_lines(&lines, r#"|= "o" != "w" |= ``"#, "one");
    check_lines(&lines, r#"|= "ne" or "ee""#, "one Three");
    check_lines(&lines, r#"!= "ne" or "ee" or "a""#, "two");
    check_lines(&lines, r#"|~ "(?i)^t" !~ "x" or "o$""#, "Three");
    check_lines(&lines, r#"|= "\x22\141\u0022""#, "{\"a\":1}");
}

#[test]
fn regular_expressions_are_read_as_go_reads_them() {
    let lines = ["{\"a\":1}", "a.b", "<x>", "[&", "\u{663}", "KISS", "\u{212a}iss"];
    check_lines(&lines, r#"|~ `{"a":\d{1,2}}`"#, "{\"a\":1}");
    check_lines(&lines, r"|~ `\Qa.\E\b|\<[\w]\>|^[[&&]+$|^\d$`", "a.b <x> [&");
    check_lines(&lines, r"|~ `(?i)kiss`", "KISS");
    check_lines(&lines, r"|~ `(?is)^\p{Ll}[[:alpha:]](?P<sk>s)\x53`", "KISS \u{212a}iss");
    check_refusal(r#"{pod=~"a)|(b"}"#, "col 7: invalid regular expression: unopened group");
}

#[test]
fn json_makes_labels_of_members_or_of_paths() {
    let line = r#"{"pod":"p","a":{"b-c":1.50,"d":{"e":true}},"l":[1,{"k":"v\n"}],"n":null,"9":"x","e":""}"#;
    check_labels(line, "| json", "_9=x,a_b_c=1.50,a_d_e=true,pod_extracted=p");
    check_labels(
        line,
        r#"| json x="l[1].k", y=`a["b-c"]`, z="a.d", pod, no="l[7]""#,
        "pod_extracted=p,x=v\n,y=1.50,z={\"e\":true}",
    );
    check_labels("{\"a\":", "| json", "__error__=JSONParserErr");
    check_labels("[1]", "| json a", "__error__=JSONParserErr");
}

#[test]
fn json_has_no_reserved_key() {
    let line = r#"{"kind":"error","body":[{"$serde_json::private::RawValue":"1"}]}"#;
    check_labels(line, "| json", "kind=error");
    check_labels(line, r#"| json x=`body[0]["$serde_json::private::RawValue"]`"#, "x=1");
}

#[test]
fn logfmt_passes_over_what_is_malformed_unless_strict() {
    let line = r#"a=1 m="x \"y\"" bare =z e= k.k=2 a=3"#;
    check_labels(line, "| logfmt", "a=1,k_k=2,m=x \"y\"");
    check_labels(line, r#"| logfmt a, k="k.k""#, "a=1,k=2");
    check_labels(line, "| logfmt --keep-empty --strict", "__error__=LogfmtParserErr,a=1,bare=,m=x \"y\"");
}

#[test]
fn regexp_and_pattern_capture() {
    check_labels("GET /x 200", r"| regexp `(?P<verb>\w+) (\S+) (?<code>\d+)`", "code=200,verb=GET");
    check_labels("GET /x 200 ok", "| pattern `<verb> <_> <rest>`", "rest=200 ok,verb=GET");
    check_labels("a<1 [b] c", "| pattern `a<1 [<x>]`", "x=b");
    check_labels("GET /x", "| pattern `PUT <path>`", "");
}

#[test]
fn label_filters_compare_by_the_kind_of_their_value() {
    let filtered = |filter: &str, want| {
        let lines = ["i=1 n=5 d=1.5s s=2KiB", "i=2 n=50 d=20ms s=2kB", "i=3 n=-1"];
        check_lines(&lines, &format!("| logfmt | {filter} | line_format `{{{{.i}}}}`"), want);
    };
    filtered("n > 5", "2");
    filtered("n = 5 or n == -1e+0", "1 3");
    filtered("d >= 1s500ms", "1");
    filtered("s <= 2000B", "2");
    filtered("d != 20ms", "1");
    filtered(r#"i="3" or n>=5 and d<1s"#, "2 3");
    filtered(r#"(i="3" or n>=5), i!="1" i=~"1|2""#, "2");
    check_labels("n=x", "| logfmt | n > 1", "__error__=LabelFilterErr,n=x");
    check_lines(&["{}", "x"], r#"| json | __error__="""#, "{}");
}

#[test]
fn labels_are_dropped_kept_and_formatted() {
    check_labels("a=1 b=2 c=3", r#"| logfmt | drop a, b="1", c=~"3""#, "b=2");
    check_labels("a=1 b=2 c=3", r#"| logfmt | json | keep a, b="1""#, "__error__=JSONParserErr,a=1");
    check_labels("a=1 b=2", r#"| logfmt | label_format x=a, y="{{ .b }}:{{__line__}}", b=no"#, "b=2,x=1,y=2:a=1 b=2");
}

#[test]
fn a_filter_after_a_formatter_sees_the_new_line() {
    check_lines(&["\x1b[1;31mr\x1b[0med"], r#"| decolorize |= "red""#, "red");
    check_lines(&["m=hi", "m=ho"], r#"| logfmt | line_format "{{.pod}}: {{.m}}{{.no}}" |= "a: hi""#, "a: hi");
}

#[test]
fn ranges_hold_their_end_and_not_their_start() {
    check(r#"count_over_time({pod="a"}[10s])"#, "{app=x,pod=a} 2 1 _");
    check(r#"count_over_time({pod="a"}[20s] |= "d=")"#, "{app=x,pod=a} 2 2 _");
    check(r#"rate(({pod="a"} |= "n")[10s] offset 10s)"#, "{app=x,pod=a} _ 0.2 0.1");
    check(r#"bytes_over_time({app="y"}[1m])"#, "{app=y,pod=c} _ _ 3");
    check(r#"bytes_rate({app="y"} | line_format "12345" [10s])"#, "{app=y,pod=c} _ _ 0.5");
    check(r#"absent_over_time({app="x", pod=~".+"}[10s])"#, "{app=x} _ _ 1");
    check(r#"absent_over_time({app="z"}[10s])"#, "{app=z} 1 1 1");
}

#[test]
fn unwrapped_labels_are_folded() {
    let unwrapped =
        |function: &str, label: &str, by: &str| format!("{function}({{app=`x`}} | logfmt | unwrap {label} [20s]) {by}");
    check(&format!("sum({})", unwrapped("sum_over_time", "n", "")), "{} 6 14 8");
    check(&format!("sum({})", unwrapped("rate", "n", "")), "{} 0.3 0.7 0.4");
    check(&unwrapped("avg_over_time", "n", "by (app)"), "{app=x} 2 3.5 8");
    check(&unwrapped("min_over_time", "duration(d)", "by ()"), "{} 0.5 0.5 _");
    check(&unwrapped("max_over_time", "bytes(s)", "without (n, app)"), "{pod=a} _ 1000 1000");
    check_refusal(&unwrapped("sum_over_time", "d", ""), "pipeline error: 'SampleExtractionErr'");
    check(&unwrapped("sum_over_time", "d | __error__=``", ""), "");
    check_refusal("sum(count_over_time({} | json [1m]))", "pipeline error: 'JSONParserErr'");
}

#[test]
fn aggregations_group_by_and_without() {
    let all = "count_over_time({}[1m])";
    check("sum by (level, detected_level) (count_over_time({} | json | drop __error__[1m]))", "{} 3 4 5");
    check(&format!("sum({all}) without (pod)"), "{app=x} 3 4 4; {app=y} _ _ 1");
    check(&format!("avg by (app) ({all})"), "{app=x} 1.5 2 2; {app=y} _ _ 1");
    check(&format!("min({all}) * 100 + max({all}) * 10 + count({all})"), "{} 122 132 133");
    check(&format!("topk(1, {all})"), "{app=x,pod=a} 2 3 3");
    check(&format!("bottomk by (app) (1, {all})"), "{app=x,pod=b} 1 1 1; {app=y,pod=c} _ _ 1");
    check(&format!("sort(sum by (app) ({all}))"), "{app=y} _ _ 1; {app=x} 3 4 4");
    check(&format!("sort_desc(-sum by (app) ({all}))"), "{app=y} _ _ -1; {app=x} -3 -4 -4");
}

#[test]
fn operators_bind_and_match() {
    let apps = "sum by (app) (count_over_time({}[10s]))";
    check("1 + 2 * 3 ^ 2 ^ 0 - 7 % 4 - -2^2 + (2 > 1)", "{} 9 9 9");
    check(&format!("2 < {apps}"), "{app=x} 3 _ _");
    check(&format!("{apps} >= bool 2"), "{app=x} 1 0 _; {app=y} _ _ 0");
    check(&format!("count_over_time({{pod=`b`}}[1m]) / on (app) {apps} * 3"), "{app=x} 1 3 _");
    check("sum(count_over_time({app=`x`}[10s])) or vector(0)", "{} 3 1 0");
    check(&format!("{apps} and {apps} < 2 unless ignoring (app) {apps} > 5"), "{app=x} _ 1 _; {app=y} _ _ 1");
    check_refusal(&format!("count_over_time({{}}[1m]) / on (app) {apps}"), "multiple matches");
}

#[test]
fn buckets_agree_with_counting_each_step() {
    rng::seed(1);
    for _ in 0..300 {
        let below = |bound| rng::below(bound) as i64;
        let source = Memory::of(&(0..40).map(|_| ("pod=a", below(100), "")).collect::<Vec<_>>());
        let (start, step, range) = (below(50), 1 + below(12), 1 + below(40));
        let steps = Steps::new(start * SECOND, (start + below(60)) * SECOND, step * SECOND).expect("steps");
        let Ok(Query::Metric(query)) = parse::query(&format!("count_over_time({{}}[{range}s])")) else {
            panic!("no query")
        };
        let got = query
            .evaluate(&Search { source: &source, may_see: &|_| true, is_given_up: &|| false }, steps)
            .expect("series");
        for index in 0..steps.count {
            let want =
                source.0.iter().filter(|entry| (0..range * SECOND).contains(&(steps.at(index) - entry.at))).count();
            assert_eq!(got.first().and_then(|series| series.values[index]), (want > 0).then_some(want as f64));
        }
    }
}

fn pipeline(stages: &str) -> Option<Pipeline> {
    match parse::query(&format!("{{}} {stages}")) {
        Ok(Query::Lines(pipeline)) => Some(pipeline),
        _ => None,
    }
}

#[test]
fn needles_are_what_filters_require_of_the_kept_line() {
    let needles = |stages: &str| {
        let show =
            |needle: &Needle| format!("{}{}", if needle.ignores_case { "~" } else { "" }, needle.text.escape_ascii());
        pipeline(stages).expect("a pipeline").needles().iter().map(show).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(needles(r"|~ `(?i)Disk\.Sock`"), "~disk.sock");
    assert_eq!(needles(r"|~ `^(time)out\b.*(a|bc)ms+x?` | json |= `three`"), "timeout three ms");
    assert_eq!(needles("|= `` != `a` !~ `b` |= `c` or `d` | decolorize |= `e`"), "");
}

fn some_of(pieces: &[&str], most: u64) -> String {
    (0..=rng::below(most)).map(|_| pieces[rng::below(pieces.len() as u64) as usize]).collect()
}

#[test]
fn needles_never_exclude_a_line_that_the_query_accepts() {
    rng::seed(2);
    let atoms = "a b K s k é (?i) (?-i) (ab|a) (a|) (?:ab)+ (a.b)+ (?i:sa){2} [aA] [ab] [kK] . .* * + ? {0,2} | ^ $ \\b \\w \\Qk\\E";
    let atoms: Vec<_> = atoms.split(' ').collect();
    let letters = ["a", "a", "A", "b", "ab", "k", "K", "s", "S", "é", "É", "\u{212a}", "\u{17f}", " ", "\x1b[m"];
    let before = ["", "", "", "|= `a`", "!= `b`", "|= `k` or `s`", "| decolorize", "| line_format `a{{__line__}}`"];
    let mut evaluated = 0;
    for _ in 0..1500 {
        let stages = format!("{} |~ {}", some_of(&before, 1), quote(&some_of(&atoms, 4)));
        let Some(pipeline) = pipeline(&stages) else { continue };
        let needles = pipeline.needles();
        for line in
            (0..100).map(|_| some_of(&letters, 8)).filter(|line| pipeline.accepts(&Labels::new(), line.as_bytes()))
        {
            assert!(
                needles.iter().all(|needle| contains(line.as_bytes(), needle)),
                "{stages} on {line:?}: {needles:?}"
            );
            evaluated += needles.len();
        }
    }
    assert!(evaluated > 5_000, "{evaluated}");
}

#[test]
fn errors_say_where_and_what_is_not_supported() {
    check("{pod=\"a\"}\n  |= 5", "parse error at line 2, col 6: syntax error: unexpected 5, expecting a string");
    for query in [
        "{} | unpack",
        "{} |> `<_>`",
        "{} |= ip(`::1`)",
        "{} | a = ip(`::1`)",
        "{} | line_format `{{.a | upper}}`",
        "quantile_over_time(0.5, {} | unwrap a [1m])",
        "stddev by (a) (vector(1))",
        "vector(1) / on (a) group_left vector(1)",
    ] {
        check_refusal(query, "is not supported");
    }
    let wrong = [
        "",
        "{",
        "{a}",
        "{} |",
        "{} |= \"\\d\"",
        "{} | unwrap a",
        "{} | pattern `<a><b>`",
        "{} | regexp `a`",
        "{} | json a=`b[`",
    ];
    let of_metrics = [
        "rate({}[0s])",
        "sum_over_time({}[1m])",
        "bytes_rate({} | unwrap a [1m])",
        "sum(1)",
        "1 or 2",
        "topk(0, vector(1))",
    ];
    wrong.iter().chain(&of_metrics).for_each(|query| check_refusal(query, "parse error at line 1"));
}

#[test]
fn hostile_queries_are_refused() {
    for opening in ["(", "-", "sum(", "2^"] {
        check_refusal(&opening.repeat(5_000), "nested deeper");
    }
    check_refusal(&format!("{{}} | {}", "(".repeat(5_000)), "nested deeper");
    check_refusal(&format!("{}{{}}", "(".repeat(5_000)), "nested deeper");
    check_refusal(&"vector(1)+".repeat(3_000), "more than 256 parts");
    check(&["vector(1)"; 256].join("+"), "{} 256 256 256");
    check_refusal(&format!("{{}}{}", "|json".repeat(3_000)), "more than 256 parts");
    check_refusal(&" ".repeat(40_000), "too long");
    check_refusal(&format!("{{}} |~ `(?i){}`", r"\p{Any}".repeat(4_000)), "too large");
    check_refusal(&format!("{{}} |~ `{}{}`", "(".repeat(5_000), ")".repeat(5_000)), "invalid regular expression");
    check_refusal("{} |~ `((a{999}){999}){999}`", "too large");
    check_refusal(&format!("{{}}{}", "|~ `a{9999}`".repeat(100)), "too large");
    check_refusal(
        &format!("{{}} |~ `{}`", (0..2_000).map(|name| format!("(?<n{name}>a)")).collect::<String>()),
        "too large",
    );
    let pods: String = (0..500).map(|pod| format!("{pod}-web-5d78c9869d-kx7sq|")).collect();
    check(&format!("{{pod=~`({pods}b)`}}"), "{app=x,pod=b} n=2");
    check_refusal("rate({}[999y])", "expecting a duration");
    check_refusal("rate({}[290y] offset 290y)", "reaches too far");
}

#[test]
fn no_jumble_of_tokens_panics() {
    rng::seed(3);
    let tokens = r#"{ } {} ( ) [ ] [1s] | |= |~ != = " ` \ \p \Q \x é , a 1 e - ^ # {{ }} < > . json logfmt pattern unwrap or (? :"#;
    let tokens: Vec<_> = tokens.split(' ').chain([" "]).collect();
    let templates = [
        "@",
        "sum(rate({} @",
        "{} | @",
        "{} |~ `@`",
        "{} |= \"@\"",
        "{} | pattern `<a>@`",
        "{} | json a=`@`",
        "{} | line_format `@` | logfmt | json",
    ];
    let source = pods();
    for template in templates.iter().cycle().take(8_000) {
        run(&source, &template.replace('@', &some_of(&tokens, 6)));
    }
}

#[test]
fn hostile_lines_and_templates_stay_bounded() {
    let marked = |line: &str, stages: &str| of_pod(&[line], &format!("{stages} | keep none"));
    let deep = format!("{}1{}", "{\"a\":".repeat(20_000), "}".repeat(20_000));
    assert!(marked(&deep, "| json").starts_with("{__error__=JSONParserErr}"));
    let members: String = (0..10_000).map(|key| format!("\"{key}\":{{}},")).collect();
    let wide = format!("{{\"{}\":{{{members}\"z\":1}}}}", "k".repeat(100_000));
    assert!(marked(&wide, "| json").starts_with("{__error__=TooLargeErr}"));
    assert!(marked(&"a=\"\"".repeat(60_000), "| logfmt --keep-empty").starts_with("{__error__=TooLargeErr}"));
    let doubling = "| line_format `{{__line__}}{{__line__}}`".repeat(100);
    assert!(marked("x", &doubling).starts_with("{__error__=TooLargeErr}"));
    assert!(of_pod(&["x"; 100], &doubling).contains("too large for one response"));
}

#[test]
fn a_search_that_is_given_up_between_two_lines_has_no_result() {
    for query in ["{} |~ `n`", "count_over_time({} | logfmt [1m])"] {
        let calls = AtomicUsize::new(0);
        let is_given_up = || calls.fetch_add(1, Ordering::Relaxed) > 0;
        let search = Search { source: &pods(), may_see: &|_| true, is_given_up: &is_given_up };
        let error = match parse::query(query).expect("a query") {
            Query::Lines(pipeline) => {
                search.lines(&pipeline, 0..Nanos::MAX, Direction::Forward, 9).err().map(Into::into)
            }
            Query::Metric(metric) => metric.evaluate(&search, Steps::new(SECOND, SECOND, 1).expect("steps")).err(),
        };
        assert!(matches!(error, Some(QueryError::Search(SearchError::GivenUp))), "{query}");
    }
}

#[test]
fn quoted_text_is_read_back() {
    let text = "a\"b\\c\n\t\0\u{7f}é`";
    assert_eq!(quote(text), r#""a\"b\\c\n\t\u0000\u007fé`""#);
    assert_eq!(words::unquote(&quote(text)), Some((text.to_owned(), "")));
}

#[test]
fn durations_have_units_and_no_sign() {
    let read = ["0", "1h30m", "1.5h", "2w", ".25s", "7µs"].map(duration);
    assert_eq!(read, [0, 5_400 * SECOND, 5_400 * SECOND, 1_209_600 * SECOND, SECOND / 4, 7_000].map(Some));
    assert_eq!(["", "5", "s", "-1s", "1x", "1.2.3s", "300y", "200y200y"].map(duration), [None; 8]);
}

#[test]
fn classes_count_wherever_they_stand() {
    for pattern in [format!("(?i)[[:{}]]", r"\p{Greek}".repeat(200)), format!("(?i)[a{}]", "--b-c".repeat(200))] {
        check_refusal(&format!("{{pod=\"a\"}} |~ `{pattern}`"), "too many or too large");
    }
}
