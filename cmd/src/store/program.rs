//! Runs the store's programs: `pintle store`, and the binary under the names `etcd`, `etcdctl` and `etcdutl`.

use std::ffi::OsString;

use anyhow::Result;
use pintle_base::telemetry;
use pintle_common::{look_alikes, signals};
use pintle_etcdctl::grammar;

use super::{Etcd, StoreArgs, StoreCommand, etcdutl, migrate, restore, serve, verify};
use crate::{ExitCode, FAILURE, SUCCESS, exit_code, prepare, runtime};

/// Runs the program of etcd that is called `name`. Returns `None` for any other name.
pub fn run_by_name(name: &str, args: &[OsString]) -> Option<ExitCode> {
    let ran = match name {
        "etcd" => Ok(exit_code(etcd("etcd", args.get(1..).unwrap_or_default()))),
        "etcdctl" => parse(name, args).map(|cli: grammar::Etcdctl| client(cli.globals, cli.command, None)),
        "etcdutl" => parse(name, args).map(|cli| run_client(etcdutl::run(cli), None)),
        _ => return None,
    };
    Some(ran.unwrap_or_else(|code| code))
}

/// Runs `pintle store`.
pub fn run(args: StoreArgs, log_level: Option<String>) -> ExitCode {
    match args.command {
        StoreCommand::Serve { flags } => {
            let flags: Vec<OsString> = flags.into_iter().map(OsString::from).collect();
            exit_code(etcd("pintle store serve", &flags))
        }
        StoreCommand::Client(command) => client(args.globals, *command, log_level),
        StoreCommand::Migrate(migrate) => run_client(migrate::run(args.globals, *migrate), log_level),
        StoreCommand::Verify(verify) => run_client(verify::run(args.globals, verify), log_level),
    }
}

/// Parses a command line by etcdctl's rules.
fn parse<T: clap::Parser>(program: &str, args: &[OsString]) -> Result<T, ExitCode> {
    let command = pintle_etcdctl::with_etcdctl_rules(T::command());
    let args = pintle_etcdctl::plain_switches(&command, args.to_vec());
    let parsed = command.try_get_matches_from(args).and_then(|matches| T::from_arg_matches(&matches));
    parsed.map_err(|error| refuse(&error, program))
}

/// Prints requested help to standard output, or a usage error in one line.
pub fn refuse(error: &clap::Error, program: &str) -> ExitCode {
    match pintle_etcdctl::refused(error, program) {
        Some(failure) => {
            eprintln!("Error: {}\nRun '{program} --help' for usage.", failure.text);
            failure.code
        }
        None => {
            signals::exit_on_closed_output();
            print!("{}", error.render());
            SUCCESS
        }
    }
}

/// Runs one command of the store's client.
fn client(globals: grammar::Globals, command: grammar::Command, log_level: Option<String>) -> ExitCode {
    run_client(pintle_etcdctl::run(globals, command, restore::run), log_level)
}

/// Runs a store client to completion and returns etcdctl's exit code.
fn run_client(run: impl Future<Output = pintle_etcdctl::Done>, log_level: Option<String>) -> ExitCode {
    // SIGPIPE stays ignored: the client's printer notices a closed output.
    if let Err(error) = prepare(log_level.as_deref().unwrap_or("warn"), telemetry::Format::Text, &[]) {
        eprintln!("Error: {error:#}");
        return FAILURE;
    }
    let mut outcome = Ok(());
    let ran = runtime::block_on(async {
        outcome = run.await;
        Ok(())
    });
    let failure = match (ran, outcome) {
        (Ok(()), Ok(())) => return SUCCESS,
        (Ok(()), Err(failure)) => failure,
        (Err(error), _) => pintle_etcdctl::Failure::error(format!("{error:#}")),
    };
    if !failure.text.is_empty() {
        eprintln!("Error: {}", failure.text);
    }
    failure.code
}

/// Runs one member of a standalone store.
fn etcd(program: &str, flags: &[OsString]) -> Result<()> {
    look_alikes::check(flags, "ETCD_", std::env::vars_os())?;
    let flags: Vec<String> = flags.iter().map(|flag| flag.to_string_lossy().into_owned()).collect();
    match super::read(program, &flags)? {
        Etcd::Print(text) => {
            signals::exit_on_closed_output();
            print!("{text}");
            Ok(())
        }
        Etcd::Serve { settings, backup, log } => {
            prepare(&log.level, log.format, &log.outputs)?;
            runtime::block_on(serve::run(*settings, backup.map(|backup| *backup)))
        }
    }
}
