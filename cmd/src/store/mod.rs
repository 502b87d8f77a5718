//! `pintle store`: the store as a standalone etcd replacement, with its server and its client commands.

mod backup;
mod config;
mod data_dir;
mod discovery;
mod flags;
mod join;
mod listen;
pub mod migrate;
pub mod restore;
mod serve;
mod tls;
mod url;
pub mod verify;

use anyhow::{Result, bail};
use pintle_base::telemetry;
use pintle_etcdctl::grammar;

/// The start of the version line that etcd's wrappers look for. The emulated etcd version follows it.
const VERSION_LINE: &str = "etcd Version: ";

#[derive(clap::Args)]
#[command(after_help = grammar::EXAMPLES)]
pub struct StoreArgs {
    #[command(flatten)]
    pub globals: grammar::Globals,
    #[command(subcommand)]
    pub command: StoreCommand,
}

#[derive(clap::Subcommand)]
pub enum StoreCommand {
    /// Run one member of a standalone store, with etcd's flags; see pintle store serve --help
    #[command(disable_help_flag = true)]
    Serve {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAGS")]
        flags: Vec<String>,
    },
    /// Move the data of a running etcd, or of its snapshot, into a store
    #[command(after_help = migrate::HELP)]
    Migrate(Box<migrate::MigrateArgs>),
    /// Check a stopped member's data (checksums, history, invariants) and print its hash
    #[command(after_help = verify::HELP)]
    Verify(verify::VerifyArgs),
    #[command(flatten)]
    Client(Box<grammar::Command>),
}

/// The action that an etcd command line requests.
pub enum Etcd {
    /// Print this text and exit.
    Print(String),
    Serve {
        config: Box<config::Config>,
        log: Log,
        no_effect: Vec<(String, &'static str)>,
    },
}

/// The log level, format and outputs.
pub struct Log {
    pub level: String,
    pub format: telemetry::Format,
    pub outputs: Vec<telemetry::Output>,
}

impl Log {
    fn from_flags(given: &flags::FlagValues) -> Result<Self> {
        let format = match given.text("log-format") {
            "json" => telemetry::Format::Json,
            "console" => telemetry::Format::Text,
            other => bail!("--log-format={other} is not known; `json` and `console` are"),
        };
        let output = |name: String| match name.as_str() {
            // A service's standard error goes to the journal.
            "default" | "stderr" | "systemd/journal" => telemetry::Output::Stderr,
            "stdout" => telemetry::Output::Stdout,
            _ => telemetry::Output::File(name.into()),
        };
        let outputs = config::words(given.text("log-outputs")).into_iter().map(output).collect();
        Ok(Self { level: given.text("log-level").to_owned(), format, outputs })
    }
}

/// Reads the flags, the environment and the configuration file. `program` is the name that the user invoked.
pub fn read(program: &str, args: &[String]) -> Result<Etcd> {
    let given = flags::FlagValues::read(
        args,
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
    )?;
    if given.switch("help")? {
        return Ok(Etcd::Print(flags::help(program)));
    }
    if given.switch("version")? {
        let (pintle, etcd) = (crate::VERSION, pintle_store::etcd::VERSION);
        return Ok(Etcd::Print(format!("{VERSION_LINE}{etcd}\npintle Version: {pintle}\n")));
    }
    let config = Box::new(config::Config::from_flags(&given)?);
    Ok(Etcd::Serve { config, log: Log::from_flags(&given)?, no_effect: given.no_effect().collect() })
}

pub async fn serve(config: config::Config, no_effect: Vec<(String, &'static str)>) -> Result<()> {
    for (flag, why) in no_effect {
        tracing::warn!(flag, why, "this setting changes nothing");
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!(
        reference = "etcd 3.7",
        list = "docs/reference/compatibility.md#differences-from-etcd",
        "this is pintle, not etcd: it has its own data directory and peer protocol, and no v2 API, discovery service, \
         downgrade or feature gates"
    );
    serve::run(config).await
}
