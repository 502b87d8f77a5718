//! Finds alerting and recording rules in ConfigMaps, and has the databases evaluate them once per interval, with one
//! task per namespace. The rules of `kube-system` and the built-in ones see the whole cluster.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::ResourceExt;
use pintle_api::status::Status;
use pintle_client::SharedReflector;
use pintle_client::object::reference;
use pintle_client::reflector::Selection;
use pintle_metrics::series::Millis;
use tokio::sync::Semaphore;

use crate::link::Payload;
use crate::names::HOME;
use crate::namespaces::NamespaceId;
use crate::protocol::{self, Call, GroupReport, RuleFile, Scope};
use crate::scrape::{last_scrape, next_scrape};
use crate::storage::FailureLog;
use crate::warnings::Warnings;
use crate::{Cluster, Context, limits, targets};

/// Each value of a ConfigMap with this label is a rule file.
const LABEL: &str = "pintle.io/rules";
pub(crate) const BUILT_IN: &str = include_str!("built-in.yaml");
/// The scope of the built-in rules. No namespace has this name.
pub(crate) const BUILT_IN_SCOPE: &str = "(built-in)";

struct Runner {
    context: Context,
    config_maps: SharedReflector<ConfigMap>,
    /// For the namespaces; the scopes of the whole cluster do not wait for them.
    evaluations: Semaphore,
}

pub(crate) async fn run(context: Context) {
    let config_maps = context.1.reflectors.selected(Selection { labels: Some(LABEL.to_owned()), fields: None });
    let built_in = context.1.server.features().workload_alerts.then(|| BUILT_IN_SCOPE.to_owned());
    let runner = Arc::new(Runner { context, config_maps, evaluations: Semaphore::new(limits::RULE_EVALUATIONS) });
    let scopes = || {
        let namespaces = runner.config_maps.keys().into_iter().map(|key| key.namespace);
        namespaces.chain(built_in.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    };
    targets::each(scopes, |scope| Arc::clone(&runner).follow(scope)).await;
}

impl Runner {
    async fn follow(self: Arc<Self>, scope: String) {
        let records = &self.context.0;
        let (mut warnings, mut failures) = (Warnings::default(), FailureLog::default());
        loop {
            let at = next_scrape(&scope, records.options.interval).await;
            if !records.storage.has_free_space() {
                continue;
            }
            let config_maps = self.config_maps.in_namespace(&scope);
            let (files, oversized) = files_of(&scope, &config_maps);
            // Until the databases are back, the alerts stay as they are.
            let Some(mut groups) = failures.record(&scope, self.evaluate(&scope, &files).await) else { continue };
            groups.extend(oversized);
            let problems = groups.iter().flat_map(GroupReport::problems).filter_map(|(file, problem)| {
                let (name, key) = file.split_once('/')?.1.split_once('/')?;
                let config_map = config_maps.iter().find(|one| one.metadata.name.as_deref() == Some(name))?;
                Some((reference(&**config_map), format!("{key}: {problem}")))
            });
            warnings.report(&self.context, "FailedRule", problems);
            records.reports.lock().set_rules(&scope, at, Arc::new(groups));
            if config_maps.is_empty() && scope != BUILT_IN_SCOPE {
                return;
            }
        }
    }

    async fn evaluate(&self, name: &str, files: &[RuleFile]) -> Result<Vec<GroupReport>, Status> {
        let (records, cluster) = &self.context;
        let sees_all = [HOME, BUILT_IN_SCOPE].contains(&name);
        let _permit = if sees_all { None } else { Some(self.evaluations.acquire().await) };
        let budget = match cluster.server.features().namespace_series {
            _ if sees_all => limits::CLUSTER_RULE_SERIES,
            // Zero turns scraping off, not rules.
            0 => limits::NAMESPACE_SERIES,
            series => series,
        };
        // Whole intervals, so that a group with the same interval is due each time.
        let at = last_scrape(name, records.options.interval);
        let starts = if sees_all {
            starts_of_all(cluster, at + records.options.interval.as_millis() as Millis)
        } else {
            let start =
                cluster.namespace(name).map_or(Millis::MAX, |namespace| NamespaceId::of(&namespace).samples_since());
            HashMap::from([(name.to_owned(), start)])
        };
        let call = Call::EvaluateRules(Scope { name: name.to_owned(), sees_all, at, budget, starts });
        let files = protocol::encode(&files).map_err(|error| Status::internal(error.to_string()))?;
        records.link.get_with(call, Payload::One(&files)).await
    }
}

/// The start of each namespace's samples. Tenants read the results of the cluster's rules, so those must not look back
/// into an earlier namespace either.
fn starts_of_all(cluster: &Cluster, next_evaluation: Millis) -> HashMap<String, Millis> {
    let mut starts = HashMap::new();
    for namespace in cluster.reflectors.of::<Namespace>().list() {
        let start = NamespaceId::of(&namespace.metadata).samples_since();
        // A namespace from the future was created by a wrong clock, which must not silence its alerts.
        if start <= next_evaluation + 2 * limits::NAMESPACE_MARGIN.as_millis() as Millis {
            starts.insert(namespace.name_any(), start);
        }
    }
    starts
}

/// Returns the files of a scope, and a report for each that exceeds the scope's size limit.
fn files_of(scope: &str, config_maps: &[Arc<ConfigMap>]) -> (Vec<RuleFile>, Vec<GroupReport>) {
    if scope == BUILT_IN_SCOPE {
        return (vec![RuleFile { name: "built-in".to_owned(), text: BUILT_IN.to_owned() }], Vec::new());
    }
    let (mut files, mut oversized, mut bytes) = (Vec::new(), Vec::new(), 0);
    for config_map in config_maps {
        for (key, text) in config_map.data.iter().flatten() {
            let name = format!("{scope}/{}/{key}", config_map.name_any());
            bytes += name.len() + text.len();
            if bytes <= limits::RULE_FILES_BYTES {
                files.push(RuleFile { name, text: text.clone() });
            } else if oversized.len() < limits::WARNINGS {
                let error =
                    format!("the rule files of a namespace have at most {} KiB", limits::RULE_FILES_BYTES >> 10);
                oversized.push(GroupReport { file: name, error: Some(error), ..GroupReport::default() });
            }
        }
    }
    (files, oversized)
}
