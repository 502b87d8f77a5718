//! Upstream's KubeSchedulerConfiguration: the profiles and the plugins that run in each.
//!
//! Flow: text → [`Configuration::parse`] → [`Configuration::build`] → per profile, `selection` orders the plugins of
//! [`crate::plugins::registry`] and `profile` instantiates them.
//!
//! Invariants: a configuration that parses can be built, and neither errors nor `Debug` show the keys of extenders.

mod profile;
mod selection;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::extenders::Extenders;
use crate::field::Field;
use crate::framework::{Profile, Profiles, Sources};
use crate::limits::{BACKOFF_FIRST, BACKOFF_MAX};
use crate::plugins::registry::{PLUGINS, Row};

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";

/// Fields that configure kube-scheduler as a process of its own.
const IGNORED: [&str; 6] = [
    "parallelism",
    "leaderElection",
    "clientConnection",
    "enableProfiling",
    "enableContentionProfiling",
    "delayCacheUntilActive",
];

/// Maximum size of a file, also after its YAML aliases are expanded. One with every default and a few certificates has
/// 20 KiB.
pub const FILE_BYTES: usize = 1 << 20;
/// Values in a file: far more than all profiles can use, and few enough that aliases cannot fill the memory.
const FILE_VALUES: usize = 100_000;
/// Most profiles in a file. Each has its own plugin instances, and clusters use a handful.
const PROFILES: usize = 64;
/// The longest backoff, a day: times stay far from overflowing, and a pod is not forgotten.
const BACKOFF_SECONDS: i64 = 86_400;

/// A valid file. The default one is upstream's: one profile, `default-scheduler`.
#[derive(Clone)]
pub struct Configuration {
    /// The file without its extenders; has at least one profile.
    document: Value,
    /// A list, or null.
    extenders: Value,
}

/// The result of building a configuration.
pub struct Setup {
    /// At least one; all sort the queue alike.
    pub profiles: Vec<Arc<Profile>>,
    /// The initial and maximum backoff of an unschedulable pod.
    pub backoff: (Duration, Duration),
}

impl Default for Configuration {
    fn default() -> Self {
        Self { document: json!({"apiVersion": API_VERSION, "kind": KIND, "profiles": [{}]}), extenders: Value::Null }
    }
}

impl fmt::Debug for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Configuration({}, {} extenders)", self.document, self.extenders.as_array().map_or(0, Vec::len))
    }
}

impl Configuration {
    /// Parses YAML or JSON.
    ///
    /// # Errors
    /// The first problem, prefixed with the path of its field.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut document = decode(text)?;
        check_fields(Field::root(&document))?;
        if Field::root(&document).get("profiles").items()?.is_empty() {
            document["profiles"] = json!([{}]);
        }
        let extenders = document.as_object_mut().and_then(|fields| fields.remove("extenders")).unwrap_or_default();
        let mut configuration = Self { document, extenders };
        configuration.build(&Sources::default())?;
        configuration.leave_resources_to_extenders()?;
        if configuration.without_extenders().len() > FILE_BYTES {
            return Err(format!("the file is larger than {FILE_BYTES} bytes with its aliases written out"));
        }
        Ok(configuration)
    }

    /// This configuration, with another name for its first profile.
    #[must_use]
    pub fn named(mut self, scheduler_name: &str) -> Self {
        self.document["profiles"][0]["schedulerName"] = scheduler_name.into();
        self
    }

    /// A text for [`parse`](Self::parse) that has no secrets. Resources that extenders manage stay ignored.
    pub fn without_extenders(&self) -> String {
        self.document.to_string()
    }

    /// Makes the plugins of all profiles.
    ///
    /// # Errors
    /// As [`parse`](Self::parse): only if [`named`](Self::named) gave a wrong name, or a file of an extender has
    /// changed.
    pub fn build(&self, sources: &Sources) -> Result<Setup, String> {
        self.build_from(PLUGINS, sources, Extenders::read(&self.extenders, sources)?)
    }

    /// Builds the profiles, and returns them with the initial and maximum backoff.
    pub(crate) fn profiles(&self, sources: &Sources) -> Result<(Profiles, (Duration, Duration)), String> {
        for field in self.ignored_fields()? {
            tracing::warn!(field, "a field of the scheduler's configuration has no effect");
        }
        let setup = self.build(sources)?;
        Ok((Profiles::new(setup.profiles).ok_or("profiles: Required value")?, setup.backoff))
    }

    /// Returns the paths of the fields that the file sets and that have no effect.
    fn ignored_fields(&self) -> Result<Vec<String>, String> {
        let file = Field::root(&self.document);
        let mut fields: Vec<Field<'_>> = IGNORED.iter().map(|name| file.get(name)).collect();
        for profile in file.get("profiles").items()? {
            let configs = profile.get("pluginConfig").items()?;
            fields.extend(configs.iter().map(|config| config.get("args").get("bindTimeoutSeconds")));
        }
        Ok(fields.into_iter().filter(Field::is_given).map(|field| field.path).collect())
    }

    fn build_from(&self, rows: &[Row], sources: &Sources, extenders: Option<Arc<Extenders>>) -> Result<Setup, String> {
        let file = Field::root(&self.document);
        let percentage = percentage(&file)?;
        let fields = file.get("profiles").items()?;
        if fields.len() > PROFILES {
            return Err(format!("profiles: Too many: {}: must have at most {PROFILES} items", fields.len()));
        }
        let (mut profiles, mut first_order) = (Vec::<Arc<Profile>>::new(), None);
        for field in &fields {
            let (mut profile, order) = profile::build(field, fields.len() == 1, rows, sources)?;
            if profiles.iter().any(|other| other.scheduler_name == profile.scheduler_name) {
                return Err(field.get("schedulerName").duplicate());
            }
            if *first_order.get_or_insert_with(|| order.clone()) != order {
                let why =
                    format!("Invalid value: {:?}: must be the same for all profiles, with the same args", order.0);
                return Err(field.get("plugins").get("queueSort").error(why));
            }
            profile.percentage = profile.percentage.or(percentage);
            if let Some(extenders) = &extenders {
                profile.extender = Some(extenders.clone());
                profile.bind.insert(0, extenders.clone());
            }
            profiles.push(Arc::new(profile));
        }
        Ok(Setup { profiles, backoff: backoff(&file)? })
    }

    /// Replaces every profile's `ignoredResources` with the resources that extenders mark as `ignoredByScheduler`, as
    /// upstream does. The profiles must have been validated.
    fn leave_resources_to_extenders(&mut self) -> Result<(), String> {
        const FIT: &str = "NodeResourcesFit";
        let mut ignored = Vec::new();
        for extender in (Field { path: "extenders".to_owned(), value: &self.extenders }).items()? {
            for resource in extender.get("managedResources").items()? {
                if resource.get("ignoredByScheduler").typed("true or false", Value::as_bool)? == Some(true) {
                    ignored.push(resource.get("name").checked(pintle_api::names::qualified_name)?);
                }
            }
        }
        let profiles = self.document["profiles"].as_array_mut().filter(|_| !ignored.is_empty());
        for profile in profiles.into_iter().flatten() {
            let mut configs = profile["pluginConfig"].as_array().cloned().unwrap_or_default();
            let at = configs.iter().position(|config| config["name"] == FIT).unwrap_or_else(|| {
                configs.push(json!({"name": FIT}));
                configs.len() - 1
            });
            configs[at]["args"]["ignoredResources"] = json!(ignored);
            profile["pluginConfig"] = configs.into();
        }
        Ok(())
    }
}

/// Decodes a file, which must contain exactly one document.
fn decode(text: &str) -> Result<Value, String> {
    if text.len() > FILE_BYTES {
        return Err(format!("the file is larger than {FILE_BYTES} bytes"));
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_nodes: FILE_VALUES, max_total_scalar_bytes: FILE_BYTES },
        // The lines around an error may contain a private key.
        with_snippet: false,
    };
    let documents = serde_saphyr::from_multiple_with_options(text.trim_start_matches('\u{feff}'), options);
    let documents: Vec<Value> = documents.map_err(|error| format!("the file is neither YAML nor JSON: {error}"))?;
    match <[Value; 1]>::try_from(documents) {
        Ok([document]) if document.is_object() => Ok(document),
        Err(documents) if documents.len() > 1 => Err(format!("the file has {} documents, not one", documents.len())),
        _ => Err(format!("the file has no object of kind {KIND}")),
    }
}

/// Validates `kind`, `apiVersion`, and the fields that have no effect because the scheduler runs on one thread inside
/// the leading server.
fn check_fields(file: Field<'_>) -> Result<(), String> {
    const FLAGS: [&str; 3] = ["enableProfiling", "enableContentionProfiling", "delayCacheUntilActive"];
    const OTHERS: [&str; 10] = [
        "apiVersion",
        "kind",
        "profiles",
        "extenders",
        "percentageOfNodesToScore",
        "podInitialBackoffSeconds",
        "podMaxBackoffSeconds",
        "parallelism",
        "leaderElection",
        "clientConnection",
    ];
    const ELECTION: [&str; 7] = [
        "leaderElect",
        "leaseDuration",
        "renewDeadline",
        "retryPeriod",
        "resourceLock",
        "resourceName",
        "resourceNamespace",
    ];
    file.get("kind").one_of(&[(KIND, ())])?;
    file.get("apiVersion").one_of(&[(API_VERSION, ())])?;
    let file = file.only(&[&FLAGS[..], &OTHERS].concat())?;
    file.get("leaderElection").only(&ELECTION)?;
    file.get("clientConnection").only(&["kubeconfig", "acceptContentTypes", "contentType", "qps", "burst"])?;
    for flag in FLAGS {
        file.get(flag).typed("true or false", Value::as_bool)?;
    }
    let parallelism = file.get("parallelism");
    if parallelism.integer()?.is_some_and(|threads| threads <= 0) {
        return Err(parallelism.invalid("should be an integer value greater than zero"));
    }
    Ok(())
}

/// `percentageOfNodesToScore` of the file or of a profile.
fn percentage(parent: &Field<'_>) -> Result<Option<u8>, String> {
    let field = parent.get("percentageOfNodesToScore");
    let valid = |number| u8::try_from(number).ok().filter(|number| *number <= 100);
    field.integer()?.map(|number| valid(number).ok_or_else(|| field.invalid("not in valid range [0-100]"))).transpose()
}

fn backoff(file: &Field<'_>) -> Result<(Duration, Duration), String> {
    let read = |field: Field<'_>, default| match field.integer()? {
        None => Ok(default),
        Some(..=0) => Err(field.invalid("must be greater than 0")),
        Some(seconds @ ..=BACKOFF_SECONDS) => Ok(Duration::from_secs(seconds.unsigned_abs())),
        Some(_) => Err(field.invalid(format!("must be at most {BACKOFF_SECONDS}"))),
    };
    let first = read(file.get("podInitialBackoffSeconds"), BACKOFF_FIRST)?;
    let longest = read(file.get("podMaxBackoffSeconds"), BACKOFF_MAX)?;
    if longest < first {
        let why = "must be greater than or equal to PodInitialBackoffSeconds";
        return Err(format!("podMaxBackoffSeconds: Invalid value: {}: {why}", longest.as_secs()));
    }
    Ok((first, longest))
}

#[cfg(test)]
mod tests;
