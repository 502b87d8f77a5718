//! `pintle logs`: queries the logs that the servers retain, through the Loki API.
//!
//! Invariants: lines are printed once each, in timestamp order, and control characters never reach a terminal.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pintle_base::clock;
use pintle_common::admin_client::{refused, segment};
use pintle_common::exit::{self, Exit};
use pintle_common::output::{Format, plain, yaml};
use pintle_common::progress::periodic::during;
use pintle_logs::logql::quote;
use serde::Deserialize;
use serde_json::json;

use crate::access::{Access, AccessArgs};
use crate::manifests::text;
use crate::units;

/// The maximum number of lines in one response.
const PAGE: usize = 5000;
/// The pods that a selector may match. Their names must fit into a URL.
const SELECTED_PODS: usize = 300;
/// Longer than the server's own query timeout of 30 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// While following, lines that arrive this much later than they were written are still shown.
const LATE_NANOS: i64 = 30_000_000_000;
const FOLLOW: Duration = Duration::from_secs(1);

/// The accepted names of each kind, and its value for the label `workload_kind`.
const KINDS: [(&[&str], &str); 6] = [
    (&["deployment", "deploy"], "Deployment"),
    (&["statefulset", "sts"], "StatefulSet"),
    (&["daemonset", "ds"], "DaemonSet"),
    (&["replicaset", "rs"], "ReplicaSet"),
    (&["cronjob", "cj"], "CronJob"),
    (&["job"], "Job"),
];

#[derive(clap::Args)]
#[command(
    after_help = "Examples:  pintle logs deploy/web --since 12h -g timeout    pintle logs -A -g 4f2a9c --since 14d\n           \
                        pintle logs --audit -g delete -g secrets           pintle logs --events -n shop"
)]
pub struct LogsArgs {
    /// pod/NAME, node/NAME, or KIND/NAME of a deployment, statefulset, daemonset, replicaset, job or cronjob; a bare
    /// name means a pod. The object need not exist any more
    #[arg(group = "source")]
    object: Option<String>,
    /// Name of the object, if not given as KIND/NAME
    name: Option<String>,
    /// The pods that match this label selector now
    #[arg(short = 'l', long, group = "source", value_name = "LABELS")]
    selector: Option<String>,
    /// List who has created, changed or deleted objects instead; select one with `-g NAME`
    #[arg(long, group = "source", conflicts_with = "container")]
    changes: bool,
    /// kubectl's flags for what is always shown: earlier containers, all containers, times and pod names.
    #[arg(short = 'p', long = "previous", aliases = ["timestamps", "all-containers", "prefix"], hide = true, action = clap::ArgAction::Count)]
    _always: u8,
    /// Search the API server's audit log instead
    #[arg(long, group = "source", conflicts_with_all = ["namespace", "container"])]
    audit: bool,
    /// Search the cluster's events instead
    #[arg(long, group = "source", conflicts_with = "container")]
    events: bool,
    /// Run a LogQL log query instead
    #[arg(long, group = "source", conflicts_with_all = ["namespace", "container"], value_name = "LOGQL")]
    query: Option<String>,
    /// Namespace; default: that of the context
    #[arg(short, long)]
    namespace: Option<String>,
    /// All namespaces whose logs you may read
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Only containers of this name
    #[arg(short, long)]
    container: Option<String>,
    /// Only lines that contain this text, ignoring case; can be repeated
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    grep: Vec<String>,
    /// Start time: a duration before now (30m, 2d), a local time ("2026-03-01 22:00"), or a time with a UTC offset
    #[arg(long, alias = "since-time", default_value = "1d", value_name = "TIME")]
    since: String,
    /// End time, in the same forms as --since; default: now
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Show only this many of the newest lines, up to 5000; -1 for all
    #[arg(long, default_value_t = 1000, allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..=PAGE as i64))]
    tail: i64,
    /// Keep printing new lines, which arrive with a delay of a few seconds
    #[arg(short, long)]
    follow: bool,
    /// Output format; `json` prints one object per line, and `yaml` one document
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(flatten)]
    access: AccessArgs,
}

type Labels = BTreeMap<String, String>;

#[derive(Deserialize)]
struct Stream {
    stream: Labels,
    values: Vec<(String, String)>,
}

struct Reader {
    access: Access,
    query: String,
    format: Format,
    /// For each stream: the time of its last printed line, and how many lines of that time were printed.
    printed: HashMap<Labels, (i64, usize)>,
}

pub async fn run(args: LogsArgs) -> Result<()> {
    let usage = |text| exit::with(Exit::Usage, text);
    let start = parse_time(&args.since, now()).map_err(usage)?;
    let end = args.until.as_ref().map_or(Ok(now()), |until| parse_time(until, now())).map_err(usage)?;
    if start >= end {
        return Err(usage("--since is not before --until; without --since, lines begin a day ago".to_owned()));
    }
    let access = Access::open(&args.access).await?;
    let pods = selected_pods(&access, &args).await?;
    let query = query(&args, access.client.default_namespace(), pods).map_err(usage)?;
    let mut reader = Reader { access, query, format: args.output, printed: HashMap::new() };
    match reader.all(&args, start, end).await {
        Err(error)
            if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe) =>
        {
            Ok(())
        }
        other => other,
    }
}

/// Returns a regular expression for the names of the pods that `--selector` matches.
async fn selected_pods(access: &Access, args: &LogsArgs) -> Result<Option<String>> {
    let Some(selector) = &args.selector else { return Ok(None) };
    let namespace = args.namespace.as_deref().unwrap_or(access.client.default_namespace());
    let within = if args.all_namespaces { String::new() } else { format!("/namespaces/{}", segment(namespace)) };
    let path = format!("/api/v1{within}/pods?limit={SELECTED_PODS}&labelSelector={}", segment(selector));
    let list = access.json(path).await.map_err(refused)?;
    let names: Vec<String> =
        list["items"].as_array().into_iter().flatten().map(|pod| regex::escape(text(pod, "/metadata/name"))).collect();
    match (names.is_empty(), text(&list, "/metadata/continue")) {
        (true, _) => Err(exit::with(
            Exit::NotFound,
            "no pod matches the selector; for deleted pods, name their workload".to_owned(),
        )),
        (_, "") => Ok(Some(names.join("|"))),
        _ => Err(exit::with(
            Exit::Usage,
            format!("more than {SELECTED_PODS} pods match the selector; name their workload"),
        )),
    }
}

impl Reader {
    /// Says why nothing was found, if the cluster tells.
    async fn why_empty(&self, args: &LogsArgs) -> String {
        let is_missing =
            async |path: String| self.access.get_within(path, REQUEST_TIMEOUT).await.is_ok_and(|(code, _)| code == 404);
        match &args.namespace {
            _ if args.audit && is_missing("/pintle/v1/records/audit".to_owned()).await => {
                "This server retains no audit log. Set `default-audit: true` in the servers' configuration.".to_owned()
            }
            Some(name) if is_missing(format!("/api/v1/namespaces/{}", segment(name))).await => {
                format!(
                    "There is no namespace {}, and no line of it is retained since {}.",
                    plain(name),
                    plain(&args.since)
                )
            }
            _ => format!(
                "No line of {} is retained since {}, or you may not read it.",
                plain(&self.query),
                plain(&args.since)
            ),
        }
    }

    async fn all(&mut self, args: &LogsArgs, mut start: i64, end: i64) -> Result<()> {
        match usize::try_from(args.tail) {
            Ok(0) => start = end,
            Ok(tail) => {
                let streams = during("searching", self.query_range(start, end, tail, "backward")).await?;
                let (count, oldest, _) = self.print(streams, true)?;
                if count == tail {
                    start = oldest.saturating_add(1);
                    eprintln!("These are the newest {tail} lines; --tail -1 shows all.");
                }
            }
            Err(_) => self.forward(start, end).await?,
        }
        if args.follow {
            return self.follow(start, end).await;
        }
        if self.printed.is_empty() {
            eprintln!("{}", self.why_empty(args).await);
        }
        Ok(())
    }

    /// Polls for new lines from `start` on. Lines up to `queried` have already been requested once.
    async fn follow(&mut self, start: i64, mut queried: i64) -> Result<()> {
        loop {
            clock::sleep(FOLLOW).await;
            let from = start.max(std::mem::replace(&mut queried, now()) - LATE_NANOS);
            self.printed.retain(|_, (at, _)| *at >= from);
            self.forward(from, queried).await?;
        }
    }

    async fn forward(&mut self, mut start: i64, end: i64) -> Result<()> {
        while start < end {
            let (count, _, newest) = self.print(self.query_range(start, end, PAGE, "forward").await?, false)?;
            if count < PAGE {
                break;
            }
            // The next page starts again at the newest timestamp, unless the lines with that timestamp fill a whole
            // page.
            start = newest.max(start + 1);
        }
        Ok(())
    }

    async fn query_range(&self, start: i64, end: i64, limit: usize, direction: &str) -> Result<Vec<Stream>> {
        let query = utf8_percent_encode(&self.query, NON_ALPHANUMERIC);
        let path = format!(
            "/pintle/v1/loki/api/v1/query_range?query={query}&start={start:011}&end={end:011}&limit={limit}&direction={direction}"
        );
        let (code, body) = self
            .access
            .get_within(path, REQUEST_TIMEOUT)
            .await
            .map_err(|refusal| exit::with(Exit::Failure, refusal.message))?;
        if !code.is_success() {
            let status = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
            let message = status["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
            return Err(exit::with(if code == 400 { Exit::Usage } else { Exit::Failure }, plain(message.trim_end())));
        }
        let mut response = pintle_api::codec::parse_untrusted(&body).context("decode the server's response")?;
        if response["data"]["resultType"] != "streams" {
            return Err(exit::with(Exit::Usage, "the query gives numbers, not lines; Grafana shows those".to_owned()));
        }
        serde_json::from_value(response["data"]["result"].take()).context("decode the server's response")
    }

    /// Prints the lines not yet printed. Returns the total number of lines, and their first and last timestamp.
    fn print(&mut self, mut streams: Vec<Stream>, is_backward: bool) -> Result<(usize, i64, i64)> {
        if is_backward {
            streams.iter_mut().for_each(|stream| stream.values.reverse());
        }
        let (lines, times) = fresh(&streams, &mut self.printed);
        let (mut out, is_terminal) = (io::BufWriter::new(io::stdout().lock()), io::stdout().is_terminal());
        let zone = jiff::tz::TimeZone::system();
        for (at, labels, line) in lines {
            let time = Timestamp::from_nanosecond(at.into()).unwrap_or_default();
            if self.format != Format::Table {
                let entry = json!({"time": time.to_string(), "labels": labels, "line": line});
                match self.format {
                    Format::Yaml => write!(out, "---\n{}", yaml(&entry)?)?,
                    _ => writeln!(out, "{entry}")?,
                }
                continue;
            }
            let names = ["pod", "container", "server"].iter().filter_map(|name| labels.get(*name).map(String::as_str));
            let names = Some(names.collect::<Vec<_>>().join("/")).filter(|names| !names.is_empty());
            let origin = names.as_ref().or(labels.get("namespace")).map_or("-", String::as_str);
            let event = event(labels, line).or_else(|| change(labels, line));
            let line = event.as_deref().unwrap_or(line);
            let line =
                if is_terminal { line.split('\t').map(plain).collect::<Vec<_>>().join("\t") } else { line.to_owned() };
            writeln!(out, "{} {} {line}", time.to_zoned(zone.clone()).strftime("%F %T%.3f"), plain(origin))?;
        }
        out.flush()?;
        Ok((times.len(), times.iter().copied().min().unwrap_or(0), times.iter().copied().max().unwrap_or(0)))
    }
}

/// Formats an event's log line as a sentence.
fn event(labels: &Labels, line: &str) -> Option<String> {
    labels.get("job").filter(|job| *job == "events")?;
    let event = pintle_api::codec::parse_untrusted(line.as_bytes()).ok()?;
    let field = |name: &str| event[name].as_str().map(plain);
    Some(format!(
        "{} {} {}/{}: {}",
        field("type")?,
        field("reason")?,
        field("kind")?,
        field("name")?,
        field("message")?
    ))
}

/// Formats a line of the object history as a sentence.
fn change(labels: &Labels, line: &str) -> Option<String> {
    labels.get("job").filter(|job| *job == "changes")?;
    let change = pintle_api::codec::parse_untrusted(line.as_bytes()).ok()?;
    let [user, verb, name] = ["/user", "/verb", "/name"].map(|field| plain(text(&change, field)));
    let place = labels.get("namespace").map(|namespace| format!(" in {namespace}")).unwrap_or_default();

    let mut sentence = format!("{user} {verb}d {}/{name}{place}", labels.get("resource")?);
    if let Some(impersonator) = change["impersonator"].as_str() {
        sentence = format!("{} as {sentence}", plain(impersonator));
    }
    if let Some(subresource) = change["subresource"].as_str() {
        sentence += &format!(" through {}", plain(subresource));
    }
    if change["unconfirmed"] == true {
        sentence += " (unconfirmed: the request was cancelled or timed out)";
    }
    Some(sentence)
}

/// Returns the lines of `streams` that follow those in `printed`, in order, and the timestamps of all lines.
fn fresh<'a>(
    streams: &'a [Stream],
    printed: &mut HashMap<Labels, (i64, usize)>,
) -> (Vec<(i64, &'a Labels, &'a str)>, Vec<i64>) {
    let (mut lines, mut times) = (Vec::new(), Vec::new());
    for Stream { stream, values } in streams {
        let (last, mut position) = (printed.entry(stream.clone()).or_insert((i64::MIN, 0)), (i64::MIN, 0));
        for (at, line) in values.iter().filter_map(|(at, line)| Some((at.parse().ok()?, line))) {
            times.push(at);
            position = (at, if position.0 == at { position.1 + 1 } else { 1 });
            if position > *last {
                *last = position;
                lines.push((at, stream, line.as_str()));
            }
        }
    }
    lines.sort_by_key(|(at, ..)| *at);
    (lines, times)
}

fn query(args: &LogsArgs, usual_namespace: &str, pods: Option<String>) -> Result<String, String> {
    let job = if args.audit {
        "audit"
    } else if args.events {
        "events"
    } else if args.changes {
        "changes"
    } else {
        "pods"
    };
    let mut matchers = vec![("job", "=", job.to_owned())];
    if args.name.is_some() && args.object.as_ref().is_some_and(|object| object.contains('/')) {
        return Err("name one object, such as deploy/web; choose a container with -c".to_owned());
    }
    let object = args.object.as_ref().map(|object| match &args.name {
        Some(name) => (object.as_str(), name.as_str()),
        None => object.split_once('/').unwrap_or(("pod", object)),
    });
    let object = object.map(|(kind, name)| (kind.to_lowercase(), name.to_owned()));
    let is = |names: &[&str]| {
        object
            .as_ref()
            .is_some_and(|(kind, _)| names.iter().any(|name| kind == name || kind.strip_suffix('s') == Some(name)))
    };
    let is_node = is(&["node", "no"]);
    let is_namespaced = !(args.all_namespaces || args.audit || is_node);
    let usual = is_namespaced.then_some(usual_namespace);
    matchers.extend(args.namespace.as_deref().or(usual).map(|namespace| ("namespace", "=", namespace.to_owned())));
    if let Some((kind, name)) = object.clone() {
        match KINDS.iter().find(|(names, _)| is(names)) {
            // Their pods are labelled with the owning workload, if there is one, so match by pod name.
            Some((_, "Job" | "ReplicaSet")) => {
                matchers.push(("pod", "=~", format!("{}-([0-9]+-)?[a-z0-9]{{5}}", regex::escape(&name))))
            }
            Some((_, kind)) => matchers.extend([("workload_kind", "=", (*kind).to_owned()), ("workload", "=", name)]),
            None if is_node => matchers.push(("node", "=", name)),
            None if is(&["pod", "po"]) => matchers.push(("pod", "=", name)),
            None => return Err(format!("{kind:?} has no logs; name a pod, a node or a workload, such as deploy/web")),
        }
    }
    matchers.extend(pods.map(|names| ("pod", "=~", names)));
    matchers.extend(args.container.clone().map(|container| ("container", "=", container)));
    let matchers: Vec<String> =
        matchers.iter().map(|(name, test, value)| format!("{name}{test}{}", quote(value))).collect();
    let selector = args.query.clone().unwrap_or_else(|| format!("{{{}}}", matchers.join(", ")));
    Ok(args
        .grep
        .iter()
        .fold(selector, |query, text| format!("{query} |~ {}", quote(&format!("(?i){}", regex::escape(text))))))
}

/// Parses a relative or absolute time into Unix nanoseconds.
fn parse_time(text: &str, now: i64) -> Result<i64, String> {
    let ago = units::duration(text).map(|ago| i128::from(now) - ago.as_nanos() as i128);
    let local =
        || Some(text.parse::<jiff::civil::DateTime>().ok()?.to_zoned(jiff::tz::TimeZone::system()).ok()?.timestamp());
    let at = ago.or_else(|| text.parse::<Timestamp>().ok().or_else(local).map(Timestamp::as_nanosecond));
    let at = at.ok_or_else(|| format!("{text:?} is not a time; write one such as 30m, 2d or \"2026-03-01 22:00\""))?;
    Ok(at.clamp(0, i64::MAX.into()) as i64)
}

fn now() -> i64 {
    clock::unix_millis() as i64 * 1_000_000
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: LogsArgs,
    }

    #[test]
    fn arguments_become_a_query_in_which_text_stays_text() {
        for (line, want) in [
            (
                "deployments/web -c app",
                r#"{job="pods", namespace="own", workload_kind="Deployment", workload="web", container="app"}"#,
            ),
            ("p\"} -A -g a.b", r#"{job="pods", pod="p\"}"} |~ "(?i)a\\.b""#),
            ("no w1 -p --timestamps", r#"{job="pods", node="w1"}"#),
            ("node/w1", r#"{job="pods", node="w1"}"#),
            ("--audit", r#"{job="audit"}"#),
            ("secret/s", r#""secret" has no logs; name a pod, a node or a workload, such as deploy/web"#),
        ] {
            let args = Line::parse_from(["logs"].into_iter().chain(line.split(' '))).args;
            assert_eq!(query(&args, "own", None).unwrap_or_else(|error| error), want);
        }
    }

    #[test]
    fn lines_that_two_answers_share_are_printed_once() {
        let mut printed = HashMap::new();
        let mut print = |values: &[(&str, &str)]| {
            let values = values.iter().map(|(at, line)| ((*at).to_owned(), (*line).to_owned())).collect();
            fresh(&[Stream { stream: Labels::new(), values }], &mut printed)
                .0
                .iter()
                .map(|line| line.2)
                .collect::<String>()
        };
        assert_eq!(print(&[("1", "a"), ("2", "b"), ("2", "b")]), "abb");
        assert_eq!(print(&[("2", "b"), ("2", "b"), ("2", "c"), ("3", "d")]), "cd");
    }

    #[test]
    fn a_time_is_some_time_ago_or_a_date() {
        assert_eq!(parse_time("2d", 3 * 86_400_000_000_000), Ok(86_400_000_000_000));
        assert_eq!([parse_time("1970-01-01T01:00:01+01:00", 0), parse_time("99y", 0)], [Ok(1_000_000_000), Ok(0)]);
        assert!(parse_time("2026-03-01 22:00", 0).is_ok() && parse_time("yesterday", 0).is_err());
    }
}
