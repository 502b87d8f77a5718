//! The annotations of a Namespace that show an unfinished restore, and pause its controllers.
//!
//! The controllers read them in `runtime::pause`, and confirm them with the condition `RestoreIncomplete`.
//!
//! Invariant: only a namespace that the restore has created is paused, so no running workload loses its controller.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use pintle_base::clock::{self, Instant};
use serde_json::{Value, json};

use super::api::Api;
use super::plan::{PAUSED_UNTIL, RESTORE_SKIPS, RESTORING_TO, is_terminating, items, text};
use crate::limits;

/// The field manager of the writes that are no part of a restored object.
pub(super) const MANAGER: &str = "pintle";

/// Refuses a namespace that cannot be restored to `time` now. Returns what an unfinished restore was told to skip.
pub(super) async fn check(api: &Api<'_>, namespace: &str, time: Timestamp) -> Result<Vec<String>> {
    let Some(live) = api.get(&path(namespace)).await? else { return Ok(Vec::new()) };
    ensure!(
        !is_terminating(&live),
        "namespace {namespace} is still being deleted; run this command again when it is gone"
    );

    // A repeated `--to 10m` means a later time. It could lie within the unfinished restore, and so lack objects.
    if let Some(unfinished) = annotation(&live, RESTORING_TO) {
        ensure!(
            time <= unfinished,
            "a restore of namespace {namespace} has not finished; continue it with --to {unfinished}, or give it up \
             with: kubectl annotate namespace {namespace} {RESTORING_TO}- {PAUSED_UNTIL}-"
        );
    }

    match live["metadata"]["annotations"][RESTORE_SKIPS].as_str() {
        Some(skips) if is_marked(&live) => {
            serde_json::from_str(skips).with_context(|| format!("read the annotation {RESTORE_SKIPS} of {namespace}"))
        }
        _ => Ok(Vec::new()),
    }
}

pub(super) fn is_paused(namespace: &Value) -> bool {
    annotation(namespace, PAUSED_UNTIL).is_some_and(|until| until > Timestamp::now())
}

pub(super) fn is_marked(namespace: &Value) -> bool {
    annotation(namespace, RESTORING_TO).is_some()
}

/// The annotations of one restore.
pub(super) struct Marker<'a> {
    api: &'a Api<'a>,
    path: String,
    time: Timestamp,
    /// The value of [`RESTORE_SKIPS`].
    skips: Option<String>,
    is_set: bool,
    /// When the pause was last extended, while there is one.
    renewed: Option<Instant>,
}

impl<'a> Marker<'a> {
    pub fn new(api: &'a Api<'a>, namespace: &str, time: Timestamp, skips: &[String]) -> Self {
        let skips = (!skips.is_empty()).then(|| json!(skips).to_string());
        Self { api, path: path(namespace), time, skips, is_set: false, renewed: None }
    }

    pub fn is_paused(&self) -> bool {
        self.renewed.is_some()
    }

    /// Adds the annotations to a Namespace that is about to be created.
    pub fn add_to(&self, namespace: &mut Value) {
        let annotations = &mut namespace["metadata"]["annotations"];
        annotations[RESTORING_TO] = json!(self.time);
        annotations[PAUSED_UNTIL] = json!(pause_end());
        if let Some(skips) = &self.skips {
            annotations[RESTORE_SKIPS] = json!(skips);
        }
    }

    /// Marks the Namespace, which exists, and extends its pause if it has one.
    pub async fn set(&mut self) -> Result<()> {
        let live = self.api.get(&self.path).await?.context("the namespace was deleted during the restore")?;
        let is_paused = is_paused(&live);

        let annotations =
            json!({RESTORING_TO: self.time, RESTORE_SKIPS: self.skips, PAUSED_UNTIL: is_paused.then(pause_end)});
        match self.api.patch(&self.path, MANAGER, &json!({"metadata": {"annotations": annotations}})).await {
            // Restoring objects into a namespace needs no permission to change the Namespace.
            Err(status) if status.code == 403 && !is_marked(&live) => return Ok(()),
            marked => marked.context("mark the namespace as being restored")?,
        };

        self.is_set = true;
        self.renewed = is_paused.then(clock::now);
        Ok(())
    }

    /// Waits until the leader's controllers know of the pause. Returns false if they do not say so in time.
    pub async fn is_confirmed(&self) -> Result<bool> {
        let began = clock::now();
        while began.elapsed() < limits::RESTORE_CONTROLLER_WAIT {
            let live = self.api.get(&self.path).await?.unwrap_or_default();
            if items(&live["status"]["conditions"]).iter().any(|condition| condition["reason"] == "ControllersPaused") {
                return Ok(true);
            }
            clock::sleep(limits::RESTORE_POLL).await;
        }
        Ok(false)
    }

    /// Keeps the pause from expiring during a long restore.
    pub async fn renew(&mut self) -> Result<()> {
        if self.renewed.is_some_and(|at| at.elapsed() > limits::RESTORE_PAUSE / 10) {
            self.set().await?;
        }
        Ok(())
    }

    /// Lets the controllers work.
    pub async fn end_pause(&mut self) -> Result<()> {
        if self.renewed.take().is_some() {
            self.annotate(json!({PAUSED_UNTIL: null})).await.context("resume the namespace's controllers")?;
        }
        Ok(())
    }

    pub async fn clear(self) -> Result<()> {
        if self.is_set {
            self.annotate(json!({RESTORING_TO: null, RESTORE_SKIPS: null}))
                .await
                .context("mark the restore as finished")?;
        }
        Ok(())
    }

    async fn annotate(&self, annotations: Value) -> Result<()> {
        self.api.patch(&self.path, MANAGER, &json!({"metadata": {"annotations": annotations}})).await?;
        Ok(())
    }
}

fn pause_end() -> String {
    format!("{:.0}", Timestamp::now().checked_add(limits::RESTORE_PAUSE).unwrap_or(Timestamp::MAX))
}

fn annotation(namespace: &Value, name: &str) -> Option<Timestamp> {
    text(&namespace["metadata"]["annotations"][name]).parse().ok()
}

fn path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}")
}
