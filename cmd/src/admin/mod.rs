//! The client of the servers' administration API, for commands that reach a running cluster through a kubeconfig.
//! `server/admin` has the routes.

pub(crate) mod any_server;
pub(crate) mod fencing;
pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod node_health;
pub(crate) mod report;
pub(crate) mod rotate;
pub(crate) mod support;
pub(crate) mod upgrade;
pub(crate) mod user;

use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use http::Method;
use http_body_util::BodyExt;
use jiff::Timestamp;
use pintle_base::clock;
use pintle_common::admin_api::{self, JobOutcome};
use pintle_common::admin_client::refused;
use pintle_common::durations::parse as duration;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_diagnose::Refusal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt;

use crate::access::{Access, AccessArgs};

/// A running job sends a blank line more often than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Admin(pub(crate) Access);

impl Admin {
    pub(crate) async fn open(args: &AccessArgs) -> Result<Self> {
        Access::open(args).await.map(Self)
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let body = self.0.json(format!("{}{path}", admin_api::ROOT)).await.map_err(refused)?;
        serde_json::from_value(body).context("decode the server's response")
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        let response = self.0.send(method, format!("{}{path}", admin_api::ROOT), &serde_json::to_value(body)?).await;
        serde_json::from_value(response.map_err(refused)?).context("decode the server's response")
    }

    /// Starts a job, and waits for its result.
    pub(crate) async fn job<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        let mut response = Vec::new();
        self.stream(Method::POST, path, serde_json::to_vec(body)?, &mut response).await?;
        match serde_json::from_slice(&response)
            .context("the server stopped before the job ended; run this command again")?
        {
            JobOutcome::Result(result) => Ok(result),
            JobOutcome::Error(text) => Err(anyhow!("{}", plain(&text))),
        }
    }

    /// Creates `file`, complete or not at all.
    pub(crate) async fn download(&self, path: &str, file: &Path, bytes: u64) -> Result<()> {
        let partial = file.with_added_extension("partial");
        let mut options = std::fs::OpenOptions::new();
        let opened =
            options.write(true).create(true).truncate(true).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&partial);
        let mut sink = tokio::fs::File::from_std(opened.with_context(|| format!("create {}", partial.display()))?);
        let downloaded = async {
            self.stream(Method::GET, path, Vec::new(), &mut sink).await?;
            sink.sync_all().await?;
            ensure!(sink.metadata().await?.len() == bytes, "the download is incomplete");
            Ok(tokio::fs::rename(&partial, file).await?)
        };
        let downloaded = downloaded.await.with_context(|| format!("download to {}", file.display()));
        if downloaded.is_err() {
            tokio::fs::remove_file(&partial).await.with_context(|| format!("remove {}", partial.display()))?;
        }
        downloaded
    }

    async fn stream(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        sink: &mut (dyn tokio::io::AsyncWrite + Unpin),
    ) -> Result<()> {
        let request =
            http::Request::builder().method(method).uri(format!("{}{path}", admin_api::ROOT)).body(body.into())?;
        let silent = || exit::with(Exit::Unhealthy, format!("{} does not respond; see: pintle status", self.0.server));
        let response = clock::timeout(IDLE_TIMEOUT, self.0.client.send(request)).await.map_err(|_| silent())?;
        let (head, mut body) = response.map_err(|error| anyhow::Error::new(error).context(silent()))?.into_parts();
        if !head.status.is_success() {
            return Err(refused(Refusal::of(head.status.as_u16(), &body.collect_bytes().await?)));
        }
        while let Some(frame) = clock::timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| silent())? {
            sink.write_all(&frame?.into_data().unwrap_or_default()).await?;
        }
        Ok(sink.flush().await?)
    }
}

/// Names the servers that have not confirmed a revocation.
pub(crate) fn warn_of_unconfirmed(servers: &[String]) {
    for server in servers {
        eprintln!(
            "warning: server {} has not confirmed the revocation, and may accept the credential; stop it if it is cut \
             off from the others, or upgrade it if it runs an earlier release",
            plain(server)
        );
    }
}

/// Columns as wide as their content. Cells may come from a server, so they are escaped.
pub(crate) fn print_table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) {
    let rows: Vec<[String; N]> =
        [header.map(str::to_owned)].into_iter().chain(rows.map(|row| row.map(|cell| plain(&cell)))).collect();
    let widths: [usize; N] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0));
    for row in rows {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        println!("{}", cells.join("   ").trim_end());
    }
}

/// Formats a time as an age, such as `5m ago`.
pub(crate) fn ago(time: Timestamp) -> String {
    match Timestamp::now().duration_since(time).as_secs() {
        ..-60 => "in the future".to_owned(),
        seconds @ ..120 => format!("{}s ago", seconds.max(0)),
        seconds @ ..7200 => format!("{}m ago", seconds / 60),
        seconds @ ..172_800 => format!("{}h ago", seconds / 3600),
        seconds => format!("{}d ago", seconds / 86_400),
    }
}
