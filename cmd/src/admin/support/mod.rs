//! `pintle support-bundle`: one archive with the state and the logs that a bug report needs.
//!
//! Invariant: only allowlisted items are collected, and [`redact`] removes the text that a workload can choose from
//! them. Items that cannot be collected are listed in `errors.txt`, since a broken cluster is the usual case.

mod redact;

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use pintle_cluster::data_dir::Scratch;
use pintle_common::admin_api;
use pintle_common::exit::{self, Exit};
use pintle_common::progress::{Output, Progress};
use pintle_local::state::{DEFAULT, Layout};
use regex::Regex;
use serde_json::json;

use crate::access::{Access, AccessArgs};
use crate::init::SERVICE_DIRECTORY;

const LOG_BYTES: u64 = 20 << 20;
const LOG_LINES: &str = "50000";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The API documents to collect, as file name and API path.
const DOCUMENTS: [(&str, &str); 8] = [
    ("cluster.json", admin_api::ROOT),
    ("alerts.json", "/pintle/v1/alerts"),
    ("version.json", "/version"),
    ("readyz.txt", "/readyz?verbose"),
    ("metrics.txt", "/metrics"),
    ("nodes.json", "/api/v1/nodes?limit=5000"),
    ("pods.json", "/api/v1/pods?limit=5000"),
    ("events.json", "/api/v1/events?limit=5000"),
];

/// Join tokens, bootstrap tokens, JWTs, backup secrets, private keys, and passwords in URLs.
static SECRETS: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [
        r"pintle1(-server)?\.[\w.]+",
        r"\b[a-z0-9]{6}\.[a-z0-9]{16}\b",
        r"\beyJ[\w-]+\.[\w-]+\.[\w-]+",
        r"pintle-backup-[0-9a-f]{64}",
        r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?-----END [A-Z ]*PRIVATE KEY-----",
        r#"[^/\s:@"]+:[^/\s@"]+@\b[a-zA-Z0-9.-]+[/:\s"]"#,
    ];
    Regex::new(&patterns.join("|")).expect("the patterns are valid")
});

#[derive(clap::Args)]
pub(crate) struct SupportArgs {
    /// The archive to create [default: pintle-support-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Local cluster whose logs are collected
    #[arg(long, default_value = DEFAULT)]
    name: String,
    #[command(flatten)]
    access: AccessArgs,
}

struct Collector {
    scratch: Scratch,
    errors: String,
    files: usize,
}

impl Collector {
    fn add(&mut self, name: &str, content: Result<String>) -> Result<()> {
        match content {
            Ok(content) => {
                self.files += 1;
                fs::write(self.scratch.join(name), SECRETS.replace_all(&content, "REDACTED").as_bytes())?;
            }
            Err(error) => self.errors += &format!("{name}: {error:#}\n"),
        }
        Ok(())
    }
}

pub(crate) async fn run(args: SupportArgs) -> Result<()> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let file = args.file.unwrap_or_else(|| format!("pintle-support-{time}.tar.gz").into());
    if file.exists() {
        return Err(exit::with(Exit::Conflict, format!("{} exists; choose another name", file.display())));
    }
    let progress = Progress::new(Output::Text);
    let mut collector = Collector { scratch: Scratch::temporary()?, errors: String::new(), files: 0 };

    let step = progress.begin("cluster");
    match Access::open(&args.access).await {
        Ok(access) => {
            let documents = futures::future::join_all(DOCUMENTS.map(|(_, path)| document(&access, path)));
            for ((name, _), content) in DOCUMENTS.iter().zip(progress.during(&step, documents).await) {
                collector.add(name, content)?;
            }
        }
        Err(error) => collector.add("API", Err(error))?,
    }
    progress.done(step, &format!("{} of {} documents", collector.files, DOCUMENTS.len()));

    let step = progress.begin("this machine");
    collect_machine(&mut collector, &Layout::of(args.access.local_cluster.as_ref().unwrap_or(&args.name))?)?;
    let errors = std::mem::take(&mut collector.errors);
    collector.add("errors.txt", Ok(errors.clone()))?;
    progress.done(step, &format!("{} files in all, {} missing", collector.files, errors.lines().count()));

    write_archive(&collector.scratch.join(""), &file).with_context(|| format!("write {}", file.display()))?;
    println!("{}", file.display());
    eprintln!(
        "It holds names, addresses and pintle's logs, and no Secrets, keys or output of pods. Read it before you share it."
    );
    Ok(())
}

/// Packs the content of `directory` into a new `.tar.gz` file that only its owner can read.
fn write_archive(directory: &Path, file: &Path) -> Result<()> {
    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(file)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    archive.append_dir_all(".", directory)?;
    archive.into_inner()?.finish()?;
    Ok(())
}

async fn document(access: &Access, path: &str) -> Result<String> {
    let (code, body) = access.get_within(path.to_owned(), REQUEST_TIMEOUT).await.map_err(super::refused)?;
    // A failing readiness check is what the reader wants to see.
    ensure!(code.is_success() || path.starts_with("/readyz"), "HTTP {code}");
    if path == "/metrics" || path.starts_with("/readyz") {
        return Ok(String::from_utf8_lossy(&body).into());
    }

    // What cannot be parsed cannot be redacted.
    let mut value = pintle_api::codec::parse_untrusted(&body).map_err(|_| anyhow!("the response cannot be parsed"))?;
    redact::list(&mut value);
    Ok(serde_json::to_string_pretty(&value)?)
}

fn collect_machine(collector: &mut Collector, layout: &Layout) -> Result<()> {
    collector.add("pintle.txt", Ok(format!("pintle {}\n", crate::VERSION)))?;
    for (name, path) in
        [("kernel.txt", "/proc/version"), ("os.txt", "/etc/os-release"), ("memory.txt", "/proc/meminfo")]
    {
        collector.add(name, fs::read_to_string(path).map_err(Into::into))?;
    }
    for role in ["server", "agent"] {
        let config = Path::new(SERVICE_DIRECTORY).join(format!("{role}.yaml"));
        if config.exists() {
            collector.add(&format!("{role}.yaml"), configuration(&config))?;
            let unit = format!("--unit=pintle-{role}");
            let journal =
                output(Command::new("journalctl").args([&unit, "--no-pager", "--output=cat", "--lines", LOG_LINES]));
            collector.add(&format!("{role}.log"), journal.map(|log| redact::log(&log)))?;
        }
    }
    let Some(state) = layout.load()? else { return Ok(()) };
    for name in state.servers.iter().map(|server| &server.name).chain(state.agents.iter().map(|agent| &agent.name)) {
        collector.add(&format!("{name}.yaml"), configuration(&layout.member(name).join("config.yaml")))?;
        collector.add(&format!("{name}.log"), tail(&layout.log(name)).map(|log| redact::log(&log)))?;
    }
    Ok(())
}

/// Reads a configuration file and redacts its secrets. Serializing it again also drops its comments.
fn configuration(path: &Path) -> Result<String> {
    // The parser's error would quote the file.
    let mut settings =
        pintle_common::yaml::document(&pintle_base::text::read(path)?).map_err(|_| anyhow!("not valid YAML"))?;
    for secret in ["/token", "/alerts/webhook", "/export/metrics/url", "/export/logs/url"] {
        if let Some(value) = settings.pointer_mut(secret) {
            *value = json!("REDACTED");
        }
    }
    Ok(serde_saphyr::to_string(&settings)?)
}

fn tail(path: &Path) -> Result<String> {
    let (mut file, mut bytes) = (fs::File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_BYTES)))?;
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("run {program}"))?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_holds_the_collected_files() -> Result<()> {
        let collected = Scratch::temporary()?;
        fs::write(collected.join("s1.log"), "ready")?;
        let target = Scratch::temporary()?;
        let file = target.join("bundle.tar.gz");

        write_archive(&collected.join(""), &file)?;

        tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(&file)?)).unpack(target.join("unpacked"))?;
        assert_eq!(fs::read_to_string(target.join("unpacked/s1.log"))?, "ready");
        Ok(())
    }

    #[test]
    fn credentials_are_redacted_and_ordinary_text_stays() {
        for text in [
            "token pintle1-server.ab12.abcdef.0123456789abcdef.hunter2",
            "abcdef.hunter2hunter2ab",
            "Bearer eyJhbGci.eyJzdWIi.hunter2",
            "https://me:hunter2@example.com/hook",
            "-----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY-----",
        ] {
            assert!(!SECRETS.replace_all(text, "").contains("hunter2"), "{text}");
        }
        assert!(
            !SECRETS.is_match(r#"{"peer":"10.0.0.1:2380","image":"pintle.local/busybox:1","user":"ann@example.com"}"#)
        );
    }
}
