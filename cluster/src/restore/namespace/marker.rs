//! The annotations of a Namespace that show an unfinished restore, and pause its controllers.
//!
//! The controllers read them in `runtime::pause`, and confirm them with the condition `RestoreIncomplete`.
//!
//! Invariant: only a namespace that the restore has created is paused, so no running workload loses its controller.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use pintle_base::clock::{self, Instant};
use serde_json::{Value, json};

use super::Request;
use super::api::Api;
use super::plan::{PAUSED_UNTIL, RESTORE_ALLOWS_EMPTY, RESTORE_SKIPS, RESTORING_TO, is_terminating, items, text};
use crate::limits;

/// The field manager of the writes that are no part of a restored object.
pub(super) const MANAGER: &str = "pintle";

/// The options of an unfinished restore.
#[derive(Default)]
pub(super) struct Unfinished {
    pub skips: Vec<String>,
    pub allows_empty_volumes: bool,
}

/// Refuses a namespace that cannot be restored to `time` now.
pub(super) async fn check(api: &Api<'_>, namespace: &str, time: Timestamp) -> Result<Unfinished> {
    let Some(live) = api.get(&path(namespace)).await? else { return Ok(Unfinished::default()) };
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

    if !is_marked(&live) {
        return Ok(Unfinished::default());
    }
    let annotations = &live["metadata"]["annotations"];
    let skips = serde_json::from_str(annotations[RESTORE_SKIPS].as_str().unwrap_or("[]"));
    Ok(Unfinished {
        skips: skips.with_context(|| format!("read the annotation {RESTORE_SKIPS} of {namespace}"))?,
        // A restore to another moment may lose other volumes than those that the operator has given up.
        allows_empty_volumes: annotations[RESTORE_ALLOWS_EMPTY] == "true"
            && annotation(&live, RESTORING_TO) == Some(time),
    })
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
    allows_empty_volumes: bool,
    is_set: bool,
    /// When the pause was last extended, while there is one.
    renewed: Option<Instant>,
}

impl<'a> Marker<'a> {
    pub fn new(api: &'a Api<'a>, request: &Request) -> Self {
        Self {
            api,
            path: path(&request.namespace),
            time: request.time,
            skips: (!request.skip.is_empty()).then(|| json!(request.skip).to_string()),
            allows_empty_volumes: request.allow_empty_volumes,
            is_set: false,
            renewed: None,
        }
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
        if self.allows_empty_volumes {
            annotations[RESTORE_ALLOWS_EMPTY] = json!("true");
        }
    }

    /// Marks the Namespace, which exists, and extends its pause if it has one.
    pub async fn set(&mut self) -> Result<()> {
        let live = self.api.get(&self.path).await?.context("the namespace was deleted during the restore")?;
        let is_paused = is_paused(&live);

        let annotations = json!({
            RESTORING_TO: self.time,
            RESTORE_SKIPS: self.skips,
            RESTORE_ALLOWS_EMPTY: self.allows_empty_volumes.then_some("true"),
            PAUSED_UNTIL: is_paused.then(pause_end),
        });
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
            self.annotate(json!({RESTORING_TO: null, RESTORE_SKIPS: null, RESTORE_ALLOWS_EMPTY: null}))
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
