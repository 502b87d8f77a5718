//! Logging setup: readable lines on a terminal and JSON lines elsewhere, written to standard error unless other outputs
//! are configured.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::writer::{BoxMakeWriter, MakeWriterExt};
use tracing_subscriber::prelude::*;

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Text on a terminal, JSON otherwise.
    #[default]
    Auto,
    Text,
    Json,
}

/// Destination of log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Stderr,
    Stdout,
    /// Appended to, and created if missing.
    File(PathBuf),
}

impl Output {
    fn is_terminal(&self) -> bool {
        match self {
            Self::Stderr => io::stderr().is_terminal(),
            Self::Stdout => io::stdout().is_terminal(),
            Self::File(_) => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    #[error("log filter {filter:?} is not valid: {reason}")]
    Filter { filter: String, reason: String },
    #[error("write the log to {}", .file.display())]
    Output {
        file: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Installs the process-wide subscriber. Call once; a second call changes nothing.
///
/// `filter` is a level (`info`) or directives (`info,pintle_raft=debug`). Lines go to each of `outputs`; if there is
/// none, to standard error.
///
/// # Errors
/// [`TelemetryError`] if `filter` cannot be parsed, or a file not be opened.
pub fn init(filter: &str, format: Format, outputs: &[Output]) -> Result<(), TelemetryError> {
    // A plain level applies to pintle's own logs. openraft warns several times a second about things like a peer that
    // is down, which pintle logs once. The modules that are off report each request or heartbeat that a
    // shutdown interrupts. If Raft stops because it has failed, pintle logs the cause.
    const QUIET: &str = "openraft=error,openraft::raft::raft_inner=off,openraft::raft::stream_append=off,\
                         openraft::core::heartbeat::worker=off";
    let filter = if filter.contains(['=', ',']) { filter.to_owned() } else { format!("{filter},{QUIET}") };
    let directives = EnvFilter::try_new(&filter)
        .map_err(|error| TelemetryError::Filter { filter: filter.clone(), reason: error.to_string() })?;
    let mut writer = BoxMakeWriter::new(io::stderr);
    for (at, output) in outputs.iter().enumerate() {
        let this = open(output)?;
        writer = if at == 0 { this } else { BoxMakeWriter::new(writer.and(this)) };
    }
    let is_terminal = outputs.iter().all(Output::is_terminal) && (!outputs.is_empty() || io::stderr().is_terminal());
    let json = match format {
        Format::Auto => !is_terminal,
        Format::Text => false,
        Format::Json => true,
    };
    let colours = is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let registry = tracing_subscriber::registry().with(directives);
    let installed = if json {
        registry.with(fmt::layer().json().flatten_event(true).with_writer(writer)).try_init()
    } else {
        registry.with(fmt::layer().with_ansi(colours).with_writer(writer)).try_init()
    };
    if installed.is_err() {
        tracing::debug!("log output was already set up");
    }
    Ok(())
}

fn open(output: &Output) -> Result<BoxMakeWriter, TelemetryError> {
    Ok(match output {
        Output::Stderr => BoxMakeWriter::new(io::stderr),
        Output::Stdout => BoxMakeWriter::new(io::stdout),
        Output::File(path) => {
            let file = File::options().create(true).append(true).open(path);
            BoxMakeWriter::new(Arc::new(file.map_err(|source| TelemetryError::Output { file: path.clone(), source })?))
        }
    })
}
