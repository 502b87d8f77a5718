//! The `pintle` binary: the command line, and the composition root that wires all components together.
//!
//! Data goes to standard output, progress and messages to standard error. Exit codes: `pintle help-exit-codes`.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod access;
mod address;
mod admin;
mod agent;
mod alerts;
mod allocator;
mod backup;
mod bundle;
mod cipher_suites;
mod dashboard;
mod help;
mod images;
mod init;
mod install;
mod join;
mod kubeconfig;
mod leading_flags;
mod logs;
mod man_pages;
mod manifests;
mod member;
mod networks;
mod node_network;
mod plan;
mod restart;
mod restore;
mod runtime;
mod server;
mod status;
mod store;
mod systemd_notify;
mod templates;
mod token;
mod units;
mod why;

use std::ffi::OsString;
use std::io::Write;
use std::mem::ManuallyDrop;
use std::path::Path;

use anyhow::{Context, Result};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use pintle_base::telemetry;
use pintle_bench::BenchCommand;
use pintle_common::{exit, look_alikes, output, signals};
use pintle_local::LocalCommand;

/// Differs between any two builds with different sources; see `build.rs`.
const VERSION: &str = env!("PINTLE_VERSION");

/// A Kubernetes-compatible control plane in one binary, with its own replicated store.
///
/// Start a local cluster of three servers and two nodes:  pintle cluster up
/// Show its status:                                       pintle status
/// Install a real cluster on this machine:                pintle install
#[derive(Parser)]
#[command(
    name = "pintle",
    version = VERSION,
    verbatim_doc_comment,
    after_help = "Every command takes --log-level and --log-format for its own messages. Exit codes: pintle help-exit-codes",
    max_term_width = help::WIDTH
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Log filter for standard error: a level, or directives such as info,pintle_raft=debug
    #[arg(long, global = true, hide = true, env = "PINTLE_LOG_LEVEL", value_name = "FILTER")]
    log_level: Option<String>,
    /// Log format; `auto` is text on a terminal and JSON elsewhere
    #[arg(long, global = true, hide = true, env = "PINTLE_LOG_FORMAT", value_enum, default_value_t = LogFormat::Auto)]
    log_format: LogFormat,
}

/// The grammar, with the log flags in the help of daemons only. In that of `pintle logs` they would look like filters.
fn grammar() -> clap::Command {
    let command = help::groups::grouped(Cli::command());
    let shown: Vec<_> =
        command.get_arguments().filter(|flag| flag.is_global_set()).map(|flag| flag.clone().hide(false)).collect();
    ["server", "agent", "node-network"]
        .iter()
        .fold(command, |command, name| command.mut_subcommand(name, |daemon| daemon.args(&shown)))
}

#[derive(Clone, Copy, ValueEnum)]
enum LogFormat {
    Auto,
    Text,
    Json,
}

#[derive(Subcommand)]
enum Command {
    /// Install this machine as server and node, or join it to a cluster
    Install(Box<install::InstallArgs>),
    /// Check whether this machine can run pintle, and change nothing
    Check(Box<install::check::CheckArgs>),
    /// Stop pintle on this machine and remove its containers, mounts and network; keeps the data
    Uninstall(install::uninstall::UninstallArgs),
    /// Run a server (control plane): store, API server, scheduler and controllers
    Server(Box<server::ServerArgs>),
    /// Write a server's certificates, configuration and kubeconfig, and start nothing
    Init(init::InitArgs),
    /// Add this machine to a running cluster as a server: writes its files, and starts nothing
    Join(join::JoinArgs),
    /// List and remove the servers of a cluster
    #[command(subcommand)]
    Member(admin::member::MemberCommand),
    /// Remove nodes from a cluster
    #[command(subcommand)]
    Node(admin::node::NodeCommand),
    /// Take, list and verify backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore a cluster from a backup or from its last server, or a namespace to a point in time
    Restore(Box<restore::RestoreArgs>),
    /// Create a cluster from the etcd snapshot and the keys of a kubeadm or k3s cluster
    Import(Box<restore::import::ImportArgs>),
    /// Issue and revoke kubeconfigs of users
    #[command(subcommand)]
    User(admin::user::UserCommand),
    /// Renew admin.kubeconfig and let nodes renew expired certificates, after a long shutdown
    Renew(admin::user::RenewArgs),
    /// Replace the CA, the service account key, the encryption key or the backup secret while the cluster runs
    Rotate(admin::rotate::RotateArgs),
    /// Install a package on all servers and nodes, or confirm an upgrade
    #[command(subcommand)]
    Upgrade(admin::upgrade::UpgradeCommand),
    /// Collect logs and state for a bug report, without secrets
    SupportBundle(admin::support::SupportArgs),
    /// Run a node agent, which joins a cluster and runs its pods
    Agent(agent::AgentArgs),
    /// Provide the pod network on a node that a kubelet runs
    NodeNetwork(node_network::NodeNetworkArgs),
    /// Run the store as a standalone etcd, or use one with etcdctl's commands
    Store(Box<store::StoreArgs>),
    /// Start, change and remove local clusters on this machine
    #[command(subcommand)]
    Cluster(LocalCommand),
    /// Show a cluster's health and what to do next; exit code 5 if it is not healthy
    Status(status::StatusArgs),
    /// Open the cluster's dashboard in a browser
    Dashboard(dashboard::DashboardArgs),
    /// List what is broken, or explain why one object does not work and what to do next
    Why(why::WhyArgs),
    /// List the active alerts, or test their webhook
    Alerts(alerts::AlertsArgs),
    /// Search the logs that the servers retain: container logs (including deleted pods), the audit log and events
    Logs(logs::LogsArgs),
    /// Preview applying manifests: what is rejected, where pods are scheduled, which are evicted. Changes nothing
    Plan(plan::PlanArgs),
    /// Print or merge a kubeconfig for a local or an installed cluster
    Kubeconfig(kubeconfig::KubeconfigArgs),
    /// Manage the tokens that nodes and servers join with
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage the container images of this node, or of the nodes of a local cluster
    #[command(subcommand)]
    Images(images::ImagesCommand),
    /// Run benchmarks: pods at scale, pod startup, idle cost, and the store against etcd
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Print a completion script for a shell
    Completion {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory
    #[command(hide = true)]
    ManPages { directory: std::path::PathBuf },
    /// Store and query metrics and logs for the server that has started this process
    #[command(hide = true)]
    Collector,
    /// Serve Ingresses and cluster DNS for the agent that has started this process, and for its successors
    #[command(hide = true)]
    Dataplane { socket: std::path::PathBuf },
    /// Print the version
    Version {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = output::Format::Table)]
        output: output::Format,
    },
    /// Print what the exit codes mean
    HelpExitCodes,
}

#[derive(clap::Subcommand)]
enum BackupCommand {
    #[command(flatten)]
    Other(backup::command::BackupCommand),
    /// Write the store's data at a point in time to a plain snapshot, for `pintle store snapshot restore`
    Export(restore::export::ExportArgs),
}

type ExitCode = u8;
const SUCCESS: ExitCode = 0;
const FAILURE: ExitCode = 1;

fn main() {
    pintle_base::build::set_version(VERSION);
    if let Err(error) = allocator::release_large_buffers_at_once() {
        eprintln!("warning: cannot configure the allocator, so memory use may be higher: {error}");
    }
    pintle_base::process::exit(run_program().into());
}

/// Runs `pintle`, or `etcd`, `etcdctl` or `etcdutl` if the binary is invoked by that name.
fn run_program() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let name = args.first().and_then(|program| Path::new(program).file_name()).unwrap_or_default();
    if let Some(code) = store::program::run_by_name(&name.to_string_lossy(), &args) {
        return code;
    }
    match parse(args) {
        Ok(Cli { command: Command::Store(args), log_level, .. }) => store::program::run(*args, log_level),
        Ok(cli) => exit_code(run(cli)),
        Err(code) => code,
    }
}

fn exit_code(result: Result<()>) -> ExitCode {
    restart::if_requested(result.as_ref().err());
    match result {
        Ok(()) => SUCCESS,
        Err(error) => {
            // Keep stderr locked until the process exits, so that threads that are still running cannot log after the
            // final error.
            let mut stderr = ManuallyDrop::new(std::io::stderr().lock());
            let _ = writeln!(stderr, "pintle: {error:#}"); // there is nowhere else to report this
            u8::try_from(member::exit_code(&error)).unwrap_or(FAILURE)
        }
    }
}

/// Parses the command line. Invalid commands of the store's client are rejected the way etcdctl rejects them.
fn parse(args: Vec<OsString>) -> Result<Cli, ExitCode> {
    let args = leading_flags::moved(args);
    let command = grammar().mut_subcommand("store", pintle_etcdctl::with_etcdctl_rules);
    let mut words = args.iter().skip(1).filter(|arg| !arg.to_string_lossy().starts_with('-'));
    let of_store = words.next().is_some_and(|word| word == "store");
    if !of_store {
        let changed = look_alikes::check(args.get(1..).unwrap_or_default(), "PINTLE_", std::env::vars_os());
        changed.map_err(|error| exit_code(Err(error)))?;
    }
    let of_client = of_store && words.next().is_none_or(|word| word != "serve");
    let args = match command.find_subcommand("store").filter(|_| of_client) {
        Some(store) => pintle_etcdctl::plain_switches(store, args),
        None => args,
    };
    let parsed = command.try_get_matches_from(&args).and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.map_err(|error| match of_client {
        true => store::program::refuse(&error, "pintle store"),
        false => help::tips::add(error, &args).exit(),
    })
}

fn run(cli: Cli) -> Result<()> {
    let daemon = matches!(
        cli.command,
        Command::Server(_)
            | Command::Agent(_)
            | Command::NodeNetwork(_)
            | Command::Collector
            | Command::Dataplane { .. }
    );
    let balancer = matches!(&cli.command, Command::Cluster(command) if command.is_proxy());
    // A benchmark must stop its processes and remove its data even if its output pipe closes.
    let bench = matches!(cli.command, Command::Bench(_));
    // The relay serves browsers, whether or not its output is read.
    let relay = matches!(cli.command, Command::Dashboard(_));
    // These commands must not die halfway because nobody reads their progress.
    let installer = matches!(
        cli.command,
        Command::Install(_)
            | Command::Uninstall(_)
            | Command::Join(_)
            | Command::Restore(_)
            | Command::Rotate(_)
            | Command::Upgrade(_)
    );
    // These commands must first remove the files that they decrypt.
    let decrypts = matches!(
        cli.command,
        Command::Backup(BackupCommand::Export(_) | BackupCommand::Other(backup::command::BackupCommand::Verify(_)))
    );
    if !daemon && !balancer && !bench && !relay && !installer && !decrypts {
        signals::exit_on_closed_output();
    }
    // These commands expect servers to be down, and report that themselves.
    let probes_servers = installer || matches!(cli.command, Command::Status(_));
    let default_filter = match (daemon, probes_servers) {
        (true, _) => "info",
        (_, true) => "warn,pintle_client=off,kube_client=off,openraft=off,pintle_raft::offline=off",
        _ => "warn",
    };
    let filter = cli.log_level.unwrap_or_else(|| default_filter.to_owned());
    let format = match cli.log_format {
        LogFormat::Auto => telemetry::Format::Auto,
        LogFormat::Text => telemetry::Format::Text,
        LogFormat::Json => telemetry::Format::Json,
    };
    prepare(&filter, format, &[])?;

    // Child processes log like their parent.
    let format_flag = cli.log_format.to_possible_value().map(|format| format!("--log-format={}", format.get_name()));
    let log_flags: Vec<String> = format_flag.into_iter().chain([format!("--log-level={filter}")]).collect();
    match cli.command {
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut grammar(), "pintle", &mut std::io::stdout());
            Ok(())
        }
        Command::ManPages { directory } => man_pages::write(grammar(), &directory),
        Command::Init(args) => init::run(args),
        Command::Server(args) => runtime::block_on_server(server::run(*args, log_flags)),
        Command::Agent(args) => runtime::block_on(agent::run(args, log_flags)),
        Command::Dataplane { socket } => {
            pintle_node::dataplane::raise_priority();
            runtime::block_on_server(agent::run_dataplane(&socket))
        }
        Command::Collector => pintle_collector::run_child().context("the process for metrics and logs"),
        Command::Version { output } => version(output),
        Command::HelpExitCodes => {
            println!("{}", exit::TABLE);
            Ok(())
        }
        command => runtime::block_on(dispatch(command)),
    }
}

fn prepare(filter: &str, format: telemetry::Format, outputs: &[telemetry::Output]) -> Result<()> {
    telemetry::init(filter, format, outputs)?;
    restart::reap_inherited_children();
    if pintle_wire::tls::crypto_provider().install_default().is_err() {
        tracing::debug!("the TLS provider was already chosen");
    }
    Ok(())
}

async fn dispatch(command: Command) -> Result<()> {
    match command {
        Command::Install(args) => install::run(*args).await,
        Command::Check(args) => install::check::run(*args).await,
        Command::Uninstall(args) => install::uninstall::run(args).await,
        Command::Join(args) => join::run(args).await,
        Command::NodeNetwork(args) => node_network::run(args).await,
        Command::Member(command) => admin::member::run(command).await,
        Command::Backup(BackupCommand::Other(command)) => backup::command::run(command).await,
        Command::Backup(BackupCommand::Export(args)) => restore::export::run(args).await,
        Command::Restore(args) => restore::run(*args).await,
        Command::Import(args) => restore::import::run(*args).await,
        Command::Node(command) => admin::node::run(command).await,
        Command::User(command) => admin::user::run(command).await,
        Command::Renew(args) => admin::user::renew(args).await,
        Command::Rotate(args) => admin::rotate::run(args).await,
        Command::Upgrade(command) => admin::upgrade::run(command).await,
        Command::SupportBundle(args) => admin::support::run(args).await,
        Command::Cluster(command) => command.run(templates::TEMPLATES).await,
        Command::Status(args) => status::run(args).await,
        Command::Dashboard(args) => dashboard::run(args).await,
        Command::Why(args) => why::run(args).await,
        Command::Alerts(args) => alerts::run(args).await,
        Command::Logs(args) => logs::run(args).await,
        Command::Plan(args) => plan::run(args).await,
        Command::Kubeconfig(args) => kubeconfig::run(args),
        Command::Token(command) => token::run(command).await,
        Command::Images(command) => images::run(command).await,
        Command::Bench(command) => pintle_bench::run(command, templates::TEMPLATES).await,
        Command::Store(_)
        | Command::Server(_)
        | Command::Collector
        | Command::Agent(_)
        | Command::Dataplane { .. }
        | Command::Init(_)
        | Command::Completion { .. }
        | Command::ManPages { .. }
        | Command::Version { .. }
        | Command::HelpExitCodes => Ok(()),
    }
}

fn version(output: output::Format) -> Result<()> {
    let versions = serde_json::json!({
        "version": VERSION,
        "kubernetes": pintle_api::KUBERNETES_VERSION,
        "etcdApi": "3.5",
        "commit": pintle_base::build::commit(),
    });
    match output {
        // On one line, as releases have printed it.
        output::Format::Json => println!("{versions}"),
        _ => output.print(&versions, || {
            println!("pintle {VERSION} (kubernetes v1.{}, etcd api 3.5)", pintle_api::KUBERNETES_MINOR)
        })?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::{Arg, FromArgMatches};

    /// Returns the words that set `arg` to some value that its parser accepts.
    fn example(arg: &Arg) -> Option<String> {
        let flag = arg.get_long().map(|name| format!("--{name}=")).unwrap_or_default();
        let probe = clap::Command::new("probe").arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
        let listed = arg.get_possible_values().into_iter().map(|value| value.get_name().to_owned());
        let guessed = ["1", "1s", "a=b", "127.0.0.1", "127.0.0.1:1", "10.0.0.0/16"].map(str::to_owned);
        let value = listed.chain(guessed).find(|value| probe.clone().try_get_matches_from(["probe", value]).is_ok())?;
        Some(flag + &value)
    }

    /// Returns a command line for each argument of `command` and its subcommands.
    fn command_lines(command: &clap::Command, before: &[String]) -> Vec<Vec<String>> {
        let words = [before, &[command.get_name().to_owned()]].concat();
        let valued = || command.get_arguments().filter(|arg| arg.get_action().takes_values());
        let own = valued().map(|tried| {
            let chosen = valued().filter(|arg| arg.is_required_set() || arg.get_id() == tried.get_id());
            words.iter().cloned().chain(chosen.filter_map(example)).collect()
        });
        own.chain(command.get_subcommands().flat_map(|inner| command_lines(inner, &words))).collect()
    }

    /// clap panics at run time if the type of a field differs from that of its parser.
    #[test]
    fn every_argument_has_the_type_of_its_parser() {
        let mut grammar = super::grammar();
        let lines = command_lines(&grammar, &[]);
        let parsed: Vec<String> = (lines.iter())
            .filter(|line| {
                grammar.try_get_matches_from_mut(*line).and_then(|found| super::Cli::from_arg_matches(&found)).is_ok()
            })
            .map(|line| line.join(" "))
            .collect();
        assert!(parsed.contains(&"pintle install --wait=1".to_owned()));
        assert!(parsed.len() > lines.len() * 3 / 4, "only {} of {} command lines parse", parsed.len(), lines.len());
    }
}
