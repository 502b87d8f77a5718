//! `pintle why`: prints the diagnosis of `pintle-why`, as text or JSON.
//!
//! Invariant: control characters in text from the cluster never reach the terminal.

mod nodes;

use std::fmt::Write as _;

use anyhow::Result;
use pintle_common::exit::{self, Exit};
use pintle_common::output::{Format, plain};
use pintle_common::progress::periodic::during;
use pintle_why::{Explanation, Kind, Subject, Verdict};

use crate::access::{Access, AccessArgs};

#[derive(clap::Args)]
#[command(
    after_help = "Examples:  pintle why pod/web-0    pintle why deploy web -n shop    pintle why namespace/shop\n\
                        Exit code 0 if all is well, 5 if not or not yet, 3 if there is no such object."
)]
pub struct WhyArgs {
    /// KIND/NAME, or KIND: pod, deployment, statefulset, daemonset, replicaset, job, service, pvc, namespace, node
    object: String,
    /// Name of the object, if not given as KIND/NAME
    name: Option<String>,
    /// Namespace; default: that of the context
    #[arg(short, long)]
    namespace: Option<String>,
    /// For a pod: show how the scheduler currently filters and scores each node
    #[arg(long)]
    nodes: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(flatten)]
    access: AccessArgs,
}

pub async fn run(args: WhyArgs) -> Result<()> {
    let (kind, name) = match (args.object.split_once('/'), &args.name) {
        (Some(both), None) => both,
        (None, Some(name)) => (args.object.as_str(), name.as_str()),
        _ => return Err(exit::with(Exit::Usage, "name one object, such as: pintle why pod/web-0".to_owned())),
    };
    let access = Access::open(&args.access).await?;
    let namespace = args.namespace.as_deref().unwrap_or(access.client.default_namespace());
    let subject = Subject::new(kind, namespace, name).map_err(|text| exit::with(Exit::Usage, text))?;
    if args.nodes && subject.kind != Kind::Pod {
        return Err(exit::with(Exit::Usage, "--nodes is for a pod, such as: pintle why pod/web-0 --nodes".to_owned()));
    }
    let explained = during("reading the cluster", pintle_why::explain(&access, &subject)).await;
    let explanation = explained.map_err(|refusal| match refusal.code {
        404 if !subject.namespace.is_empty() => {
            exit::with(Exit::NotFound, format!("the namespace {namespace} has no {subject}; name another with -n"))
        }
        404 => exit::with(Exit::NotFound, format!("there is no {subject}")),
        _ => exit::with(Exit::Failure, plain(&refusal.message)),
    })?;
    if args.nodes {
        return nodes::run(&access, access.json(subject.path()).await?, args.output).await;
    }
    match args.output {
        Format::Table => print!("{}", render(&explanation)),
        Format::Json => println!("{}", serde_json::to_string_pretty(&explanation)?),
    }
    if explanation.finding.verdict != Verdict::Fine {
        // The explanation is printed already, so exit without an error message.
        std::process::exit(Exit::Unhealthy as i32);
    }
    Ok(())
}

fn render(explanation: &Explanation) -> String {
    let (mut text, mut about, mut depth) = (String::new(), None, 0);
    for step in &explanation.steps {
        // Writing to a String cannot fail.
        let _ = match about.replace(&step.about) {
            Some(before) if *before == step.about => writeln!(text, "{:depth$}  {}", "", plain(&step.text)),
            before => {
                depth += if before.is_some() { 2 } else { 0 };
                writeln!(text, "{:depth$}{} {}", "", plain(&step.about.to_string()), plain(&step.text))
            }
        };
    }
    let finding = &explanation.finding;
    let title = match finding.verdict {
        Verdict::Fine => "Fine:",
        Verdict::Waiting => "Waiting:",
        Verdict::Broken => "Cause:",
    };
    let unread = explanation.unread.iter().map(|message| ("Not read:", message));
    text.push('\n');
    for (title, line) in
        unread.chain([(title, &finding.sentence), ("Next:", &finding.next)]).filter(|(_, line)| !line.is_empty())
    {
        let _ = writeln!(text, "{title:<6} {}", plain(line));
    }
    text
}
