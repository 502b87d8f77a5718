//! Restores a namespace's deleted objects and volumes into the running cluster, as they were at a point in time.
//!
//! Flow: backup and changes → [`moment`] → [`survey`], which only reads, and is all of a dry run → [`writer`] → the API,
//! as the caller. [`marker`] pauses the namespace's controllers, and shows that the restore is unfinished.
//!
//! Invariants:
//! - Only missing objects are created. Nothing that a user made is deleted or overwritten.
//! - No workload is created while a Secret, a volume or other configuration is missing.
//! - All progress is in the API, so any server can continue an interrupted restore.

mod api;
mod marker;
mod metadata;
mod moment;
pub mod plan;
mod services;
mod survey;
mod volumes;
mod writer;

use anyhow::Result;
use jiff::Timestamp;
use pintle_apiserver::UserInfo;
use pintle_common::admin_api::RestoredObject;
use serde::{Deserialize, Serialize};

use self::api::Api;
use self::marker::Unfinished;
use self::moment::Moment;
use self::survey::Survey;
use crate::coordinator::Coordinator;

/// The body of a request for a restore. It extends [`pintle_common::admin_api::NamespaceRestore`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    pub namespace: String,
    pub time: Timestamp,
    pub dry_run: bool,
    /// Overrides `dry_run`. A server of an earlier release would ignore the options below, so a command sets both, and
    /// that server changes nothing.
    #[serde(default)]
    pub apply: bool,
    /// Whether a PVC whose data is gone gets a new volume.
    #[serde(default)]
    pub allow_empty_volumes: bool,
    /// The objects to leave out, each as `KIND` or `KIND/NAME`.
    #[serde(default)]
    pub skip: Vec<String>,
}

/// The result of a restore. It extends [`pintle_common::admin_api::RestoreReport`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub objects: Vec<RestoredObject>,
    pub warnings: Vec<String>,
    /// `None` from a server of an earlier release.
    pub outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    Complete,
    /// Nothing is changed, because the data of a volume is gone or out of reach.
    Refused,
    /// Objects have failed.
    Incomplete,
    /// Objects have failed, and the namespace's controllers stay paused.
    Paused,
}

impl Coordinator {
    /// Unpacks a whole backup into one directory, so the caller runs one restore at a time.
    pub async fn restore_namespace(&self, user: UserInfo, mut request: Request) -> Result<Report> {
        let api = Api::new(self, user);
        let Unfinished { skips: mut earlier_skips, allows_empty_volumes } =
            marker::check(&api, &request.namespace, request.time).await?;

        let mut moment = Moment::read(&self.parts, &request.namespace, request.time).await?;
        survey::check_patterns(&moment, &request.skip)?;

        // The command that the Namespace's condition suggests has no options.
        earlier_skips.retain(|pattern| !request.skip.contains(pattern));
        if !earlier_skips.is_empty() {
            moment.warnings.push(format!("as in the unfinished restore, this skips {}", earlier_skips.join(", ")));
            request.skip.extend(earlier_skips);
        }
        if allows_empty_volumes && !request.allow_empty_volumes {
            moment.warnings.push("as in the unfinished restore, this allows empty volumes".to_owned());
            request.allow_empty_volumes = true;
        }

        let survey = Survey::take(&api, moment, &request).await?;
        if request.dry_run && !request.apply {
            return Ok(survey.forecast());
        }
        if survey.lacks_volumes {
            return Ok(survey.refusal());
        }
        writer::write(&api, survey, &request).await
    }
}
