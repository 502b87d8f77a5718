//! The scheduler's section of the server's configuration.

use crate::config::Configuration;

/// Settings of the scheduler.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Options {
    /// Name of this server, as the published Lease shows it.
    #[serde(skip)]
    pub server: String,
    /// Pods with this `spec.schedulerName` are scheduled.
    pub scheduler_name: String,
    /// The percentage of nodes to find feasible before the search stops; 0 adapts it to the size of the cluster.
    pub percentage_of_nodes_to_score: u8,
    /// Profiles and extenders that replace the default profile. Its scheduler names, and any percentages that it sets,
    /// override the fields above.
    #[serde(skip)]
    pub configuration: Option<Configuration>,
}

impl Default for Options {
    fn default() -> Self {
        let (server, scheduler_name) = (String::new(), "default-scheduler".to_owned());
        Self { server, scheduler_name, percentage_of_nodes_to_score: 0, configuration: None }
    }
}
