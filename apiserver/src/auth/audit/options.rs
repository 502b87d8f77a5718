//! Audit options: kube-apiserver's flags with their defaults.

use std::path::PathBuf;
use std::time::Duration;

use pintle_api::codec::parse_duration;
use serde::Deserialize;

/// The audit flags. Unset ones have upstream's defaults.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Options {
    pub(super) audit_policy_file: Option<PathBuf>,

    pub(super) audit_log_path: Option<PathBuf>,
    /// Days.
    pub(super) audit_log_maxage: u32,
    pub(super) audit_log_maxbackup: u32,
    /// Megabytes.
    pub(super) audit_log_maxsize: u32,
    pub(super) audit_log_compress: bool,
    audit_log_format: String,
    audit_log_mode: String,
    audit_log_batch_buffer_size: usize,
    audit_log_truncate_enabled: bool,
    audit_log_truncate_max_event_size: usize,

    pub(super) audit_webhook_config_file: Option<PathBuf>,
    audit_webhook_initial_backoff: String,
    audit_webhook_mode: String,
    audit_webhook_batch_buffer_size: usize,
    audit_webhook_batch_max_size: usize,
    audit_webhook_batch_max_wait: String,
    audit_webhook_batch_throttle_enable: bool,
    audit_webhook_batch_throttle_qps: f64,
    audit_webhook_batch_throttle_burst: usize,
    audit_webhook_truncate_enabled: bool,
    audit_webhook_truncate_max_batch_size: usize,
    audit_webhook_truncate_max_event_size: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            audit_policy_file: None,
            audit_log_path: None,
            audit_log_maxage: 366,
            audit_log_maxbackup: 100,
            audit_log_maxsize: 100,
            audit_log_compress: false,
            audit_log_format: "json".into(),
            audit_log_mode: "blocking".into(),
            audit_log_batch_buffer_size: 10_000,
            audit_log_truncate_enabled: false,
            audit_log_truncate_max_event_size: 100 * 1024,
            audit_webhook_config_file: None,
            audit_webhook_initial_backoff: "10s".into(),
            audit_webhook_mode: "batch".into(),
            audit_webhook_batch_buffer_size: 10_000,
            audit_webhook_batch_max_size: 400,
            audit_webhook_batch_max_wait: "30s".into(),
            audit_webhook_batch_throttle_enable: true,
            audit_webhook_batch_throttle_qps: 10.0,
            audit_webhook_batch_throttle_burst: 15,
            audit_webhook_truncate_enabled: false,
            audit_webhook_truncate_max_batch_size: 10 * 1024 * 1024,
            audit_webhook_truncate_max_event_size: 100 * 1024,
        }
    }
}

/// The mode of an audit backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Requests do not wait for their events.
    Batch,
    /// Requests wait until their events are stored.
    Blocking,
    /// Like `Blocking`, and a request fails if its `RequestReceived` event is not stored.
    Strict,
}

/// The queuing and format options of one backend.
#[derive(Clone, Debug)]
pub(super) struct QueueOptions {
    pub mode: Mode,
    /// Capacity of the queue, in events.
    pub buffer: usize,
    /// Bytes of the largest event, if there is a limit.
    pub most: Option<usize>,
    /// One line of text for each event instead of JSON.
    pub legacy: bool,
}

/// The batching and retry options of the webhook backend.
#[derive(Clone, Debug)]
pub(super) struct BatchOptions {
    pub backoff: Duration,
    pub events: usize,
    pub wait: Duration,
    /// Batches per second, and the burst size.
    pub throttle: Option<(f64, usize)>,
    /// Bytes of the largest batch.
    pub most: usize,
}

impl Options {
    /// Refuses a backend without a policy: it would record nothing, and nobody would notice until the record is needed.
    pub(super) fn check_policy_is_set(&self) -> Result<(), String> {
        let flag = match (&self.audit_policy_file, &self.audit_log_path, &self.audit_webhook_config_file) {
            (None, Some(_), _) => "audit-log-path",
            (None, _, Some(_)) => "audit-webhook-config-file",
            _ => return Ok(()),
        };
        Err(format!("{flag} needs audit-policy-file: without a policy, no request is recorded"))
    }

    /// # Errors
    /// For an invalid flag, with upstream's message where there is one.
    pub(super) fn log(&self) -> Result<QueueOptions, String> {
        let legacy = match self.audit_log_format.as_str() {
            "json" => false,
            "legacy" => true,
            other => return Err(format!("invalid audit log format {other}, allowed formats are \"legacy,json\"")),
        };
        let most = self.audit_log_truncate_enabled.then_some(self.audit_log_truncate_max_event_size);
        queue_options("log", &self.audit_log_mode, self.audit_log_batch_buffer_size, most)
            .map(|one| QueueOptions { legacy, ..one })
    }

    /// # Errors
    /// As [`Options::log`].
    pub(super) fn webhook(&self) -> Result<(QueueOptions, BatchOptions), String> {
        let truncate = self.audit_webhook_truncate_enabled;
        let most = truncate.then_some(self.audit_webhook_truncate_max_event_size);
        let queue_options =
            queue_options("webhook", &self.audit_webhook_mode, self.audit_webhook_batch_buffer_size, most)?;
        let positive = |what: &str, value: f64| match value > 0.0 {
            true => Ok(()),
            false => Err(format!("invalid audit batch webhook {what} {value}, must be a positive number")),
        };
        let (qps, burst) = (self.audit_webhook_batch_throttle_qps, self.audit_webhook_batch_throttle_burst);
        positive("max batch size", self.audit_webhook_batch_max_size as f64)?;
        if self.audit_webhook_batch_throttle_enable {
            positive("throttle QPS", qps)?;
            positive("throttle burst", burst as f64)?;
        }
        let (batch, event) = (self.audit_webhook_truncate_max_batch_size, self.audit_webhook_truncate_max_event_size);
        if truncate && batch < event {
            return Err(format!(
                "invalid audit truncate webhook max batch size {batch}, must be greater than max event size ({event})"
            ));
        }
        let sending = BatchOptions {
            backoff: duration(&self.audit_webhook_initial_backoff)?,
            events: self.audit_webhook_batch_max_size,
            wait: duration(&self.audit_webhook_batch_max_wait)?,
            throttle: self.audit_webhook_batch_throttle_enable.then_some((qps, burst)),
            most: if truncate { batch } else { usize::MAX },
        };
        Ok((queue_options, sending))
    }
}

fn queue_options(backend: &str, mode: &str, buffer: usize, most: Option<usize>) -> Result<QueueOptions, String> {
    let mode = match mode {
        "batch" => Mode::Batch,
        "blocking" => Mode::Blocking,
        "blocking-strict" => Mode::Strict,
        other => {
            let known = "batch,blocking,blocking-strict";
            return Err(format!("invalid audit {backend} mode {other}, allowed modes are {known:?}"));
        }
    };
    if buffer == 0 {
        return Err(format!("invalid audit batch {backend} buffer size 0, must be a positive number"));
    }
    if most == Some(0) {
        return Err(format!("invalid audit truncate {backend} max event size 0, must be a positive number"));
    }
    Ok(QueueOptions { mode, buffer, most, legacy: false })
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).map(|nanos| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn backend_requires_policy() {
        for flag in ["audit-log-path", "audit-webhook-config-file"] {
            let mut options: Options = serde_json::from_value(json!({flag: "a"})).expect("options");
            assert!(options.check_policy_is_set().expect_err(flag).starts_with(flag));
            options.audit_policy_file = Some("policy.yaml".into());
            assert_eq!(options.check_policy_is_set(), Ok(()));
        }
        assert_eq!(Options::default().check_policy_is_set(), Ok(()));
    }
}
