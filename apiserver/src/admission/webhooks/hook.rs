//! One webhook of a configuration, in a form that is quick to match.

use std::time::Duration;

use pintle_api::tree;
use serde_json::Value;

use crate::admission::expressions::{BOOL, Expression, OF_WEBHOOKS};
use crate::admission::matching::Selection;
use crate::storage::lister::{GroupResource, Lister, name_of, text};

/// Maximum and default timeout of a webhook, in seconds.
const TIMEOUT_MAX: i64 = 30;

pub(super) struct Hook {
    pub name: String,
    pub configuration: String,
    pub client_config: Value,
    pub selection: Selection,
    pub conditions: Vec<Expression>,
    pub ignores_failures: bool,
    pub reinvoked: bool,
    /// True if `sideEffects` allows calls for dry-run requests.
    pub dry_run: bool,
    /// The AdmissionReview version; `None` if the webhook accepts no supported one.
    pub version: Option<&'static str>,
    pub timeout: Duration,
}

impl Hook {
    /// Returns all webhooks of one kind of configuration, ordered by configuration name.
    pub fn all(lister: &dyn Lister, res: GroupResource) -> Vec<Self> {
        let mut configurations = lister.list(res, None);
        configurations.sort_by(|left, right| name_of(left).cmp(name_of(right)));
        let hooks = |configuration: &Value| -> Vec<Self> {
            tree::list(configuration, "/webhooks").iter().map(|hook| Self::read(configuration, hook)).collect()
        };
        configurations.iter().flat_map(|configuration| hooks(configuration)).collect()
    }

    fn read(configuration: &Value, hook: &Value) -> Self {
        let conditions = tree::list(hook, "/matchConditions").iter();
        let versions = tree::list(hook, "/admissionReviewVersions").iter().filter_map(Value::as_str);
        let seconds = tree::int(hook, "/timeoutSeconds").unwrap_or(TIMEOUT_MAX).clamp(1, TIMEOUT_MAX);
        Self {
            name: text(hook, "/name").to_owned(),
            configuration: name_of(configuration).to_owned(),
            client_config: hook["clientConfig"].clone(),
            selection: Selection::of_webhook(hook),
            conditions: conditions.map(|one| Expression::new(&OF_WEBHOOKS, text(one, "/expression"), BOOL)).collect(),
            ignores_failures: text(hook, "/failurePolicy") == "Ignore",
            reinvoked: text(hook, "/reinvocationPolicy") == "IfNeeded",
            dry_run: matches!(text(hook, "/sideEffects"), "None" | "NoneOnDryRun"),
            version: versions.filter_map(|one| ["v1", "v1beta1"].into_iter().find(|known| *known == one)).next(),
            timeout: Duration::from_secs(seconds.unsigned_abs()),
        }
    }

    /// Returns a key that identifies this webhook.
    pub fn key(&self) -> String {
        format!("{}/{}", self.configuration, self.name)
    }
}
