//! `pintle alerts`: lists the active alerts, and the rules and scrapes that fail.

use anyhow::Result;
use http::Method;
use jiff::Timestamp;
use pintle_common::admin_client::refused;
use pintle_common::exit::Exit;
use pintle_common::output::{Format, plain};
use pintle_common::progress::periodic::during;
use pintle_diagnose::Refusal;
use serde::Serialize;
use serde_json::Value;

use crate::access::{Access, AccessArgs};
use crate::admin::{ago, print_table};
use crate::manifests::text;

const PROMETHEUS: &str = "/pintle/v1/prometheus/api/v1";

#[derive(clap::Args)]
#[command(after_help = "Exit code 0 if no alert fires, 5 if one does.")]
pub struct AlertsArgs {
    /// Only this namespace; default: everything that you may see
    #[arg(short, long)]
    namespace: Option<String>,
    /// All namespaces, which is the default
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Send a test alert to the webhook instead; for administrators
    #[arg(long, conflicts_with_all = ["namespace", "output"])]
    test: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Default, Serialize)]
struct Report {
    alerts: Vec<Alert>,
    /// The rules and scrapes that fail.
    problems: Vec<String>,
    unread: Vec<String>,
}

#[derive(Serialize)]
struct Alert {
    name: String,
    namespace: String,
    state: String,
    severity: String,
    since: Timestamp,
    summary: String,
    description: String,
}

pub async fn run(args: AlertsArgs) -> Result<()> {
    let access = Access::open(&args.access).await?;
    if args.test {
        let sent = access.send(Method::POST, "/pintle/v1/alerts/test".to_owned(), &Value::Null);
        during("notifying the webhook", sent).await.map_err(refused)?;
        println!("The webhook has accepted the alert Test, and its resolution.");
        return Ok(());
    }
    let report = during("reading the alerts", read(&access, args.namespace.as_deref())).await.map_err(refused)?;
    args.output.print(&report, || print(&report))?;
    if report.alerts.iter().any(|alert| alert.state == "firing") {
        // The list is printed already, so exit without an error message.
        std::process::exit(Exit::Unhealthy as i32);
    }
    Ok(())
}

async fn read(access: &Access, namespace: Option<&str>) -> Result<Report, Refusal> {
    let mut report = Report::default();
    let mut get = async |what: &str, path: String| match access.json(path).await {
        Err(refusal) if matches!(refusal.code, 403 | 404) => {
            report.unread.push(format!("{what}: {}", refusal.message));
            Ok(Value::Null)
        }
        other => other,
    };
    let cluster = match namespace {
        None => get("the cluster's alerts", "/pintle/v1/alerts".to_owned()).await?,
        Some(_) => Value::Null,
    };
    let of_rules = get("the alerts of rules", format!("{PROMETHEUS}/alerts")).await?;
    let [rules, targets] = match of_rules.is_null() {
        true => [Value::Null, Value::Null],
        false => {
            [get("rules", format!("{PROMETHEUS}/rules")).await?, get("scrapes", format!("{PROMETHEUS}/targets")).await?]
        }
    };
    let is_wanted = |own: &str| namespace.is_none_or(|wanted| own == wanted);
    report.alerts.extend(items(&cluster, "/alerts").iter().map(of_cluster));
    report
        .alerts
        .extend(items(&of_rules, "/data/alerts").iter().map(of_rule).filter(|alert| is_wanted(&alert.namespace)));
    report.alerts.sort_by_key(|alert| (alert.state != "firing", alert.severity != "critical"));
    for group in items(&rules, "/data/groups")
        .iter()
        .filter(|group| text(group, "/file").split('/').next().is_some_and(is_wanted))
    {
        let of_rules = items(group, "/rules")
            .iter()
            .flat_map(|rule| ["/lastError", "/warning"].map(|field| (text(rule, "/name"), text(rule, field))));
        let errors = of_rules.chain([("", text(group, "/lastError"))]).filter(|(_, error)| !error.is_empty());
        report.problems.extend(
            errors.map(|(rule, error)| {
                format!("{}: {error}", format!("rules {} {rule}", text(group, "/file")).trim_end())
            }),
        );
    }
    let down = items(&targets, "/data/activeTargets").iter().filter(|target| target["health"] == "down");
    report.problems.extend(down.filter(|target| is_wanted(text(target, "/labels/namespace"))).map(|target| {
        let [namespace, pod, url, error] =
            ["/labels/namespace", "/labels/pod", "/scrapeUrl", "/lastError"].map(|field| text(target, field));
        format!("scrape of {namespace}/{pod} at {url}: {error}")
    }));
    Ok(report)
}

fn items<'v>(object: &'v Value, pointer: &str) -> &'v [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn of_cluster(alert: &Value) -> Alert {
    let [name, severity, summary, description] =
        ["/name", "/severity", "/message", "/next"].map(|field| text(alert, field).to_owned());
    let since = Timestamp::from_millisecond(alert["since"].as_i64().unwrap_or(0)).unwrap_or_default();
    Alert { name, namespace: String::new(), state: "firing".to_owned(), severity, since, summary, description }
}

fn of_rule(alert: &Value) -> Alert {
    let fields = [
        "/labels/alertname",
        "/labels/namespace",
        "/state",
        "/labels/severity",
        "/annotations/summary",
        "/annotations/description",
    ];
    let [name, namespace, state, severity, summary, description] = fields.map(|field| text(alert, field).to_owned());
    Alert {
        name,
        namespace,
        state,
        severity,
        since: text(alert, "/activeAt").parse().unwrap_or_default(),
        summary,
        description,
    }
}

fn print(report: &Report) {
    let row = |alert: &Alert| {
        let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
        let message =
            format!("{} {}", alert.summary, alert.description).split_whitespace().collect::<Vec<_>>().join(" ");
        [
            alert.name.clone(),
            or_dash(&alert.namespace),
            alert.state.clone(),
            or_dash(&alert.severity),
            ago(alert.since),
            message,
        ]
    };
    match (report.alerts.is_empty(), report.unread.is_empty()) {
        (true, true) => println!("No alert is active."),
        (true, false) => println!("No alert that you may see is active."),
        _ => {
            print_table(["ALERT", "NAMESPACE", "STATE", "SEVERITY", "SINCE", "MESSAGE"], report.alerts.iter().map(row))
        }
    }
    report.problems.iter().for_each(|problem| println!("Failing: {}", plain(problem)));
    report.unread.iter().for_each(|unread| eprintln!("Not read: {}", plain(unread)));
}
