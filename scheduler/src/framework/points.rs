//! Plugin constructors, and the extension points that a plugin implements. The configuration chooses among these.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    Bind, Filter, Permit, PostBind, PostFilter, PreBind, PreEnqueue, PreFilter, PreScore, Precedence, QueueSort,
    Rebalance, Reserve, Score, Sources,
};

/// Makes a plugin from its `args` of the configuration, which are null if there are none. The error names the field
/// that is wrong.
pub type Build = fn(args: &Value, sources: &Sources) -> Result<Points, String>;

/// One plugin, at each point that it implements.
#[derive(Clone, Default)]
pub struct Points {
    pub pre_enqueue: Option<Arc<dyn PreEnqueue>>,
    pub queue_sort: Option<Arc<dyn QueueSort>>,
    pub pre_filter: Option<Arc<dyn PreFilter>>,
    pub filter: Option<Arc<dyn Filter>>,
    pub post_filter: Option<Arc<dyn PostFilter>>,
    pub pre_score: Option<Arc<dyn PreScore>>,
    pub score: Option<Arc<dyn Score>>,
    pub reserve: Option<Arc<dyn Reserve>>,
    pub permit: Option<Arc<dyn Permit>>,
    pub pre_bind: Option<Arc<dyn PreBind>>,
    pub bind: Option<Arc<dyn Bind>>,
    pub post_bind: Option<Arc<dyn PostBind>>,
    /// Upstream's configuration has no names for these two points, so they apply whenever the plugin is enabled.
    pub precedence: Option<Arc<dyn Precedence>>,
    pub rebalance: Option<Arc<dyn Rebalance>>,
}

/// The `args` of a plugin that has none.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NoArguments {}

/// Parses a plugin's `args`, which may include their own `kind` and `apiVersion`.
///
/// # Errors
/// If they are invalid.
pub fn arguments<T: DeserializeOwned>(args: &Value) -> Result<T, String> {
    let mut fields = match args {
        Value::Null => serde_json::Map::new(),
        Value::Object(fields) => fields.clone(),
        _ => return Err("must be an object".to_owned()),
    };
    fields.retain(|name, value| !value.is_null() && name != "kind" && name != "apiVersion");
    serde_json::from_value(Value::Object(fields)).map_err(|error| error.to_string())
}
