//! Builds a container's environment: literals, references, downward API fields, Service variables, `$(NAME)` expansion.
//!
//! No I/O: referenced objects are loaded beforehand and passed in as [`Sources`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Container, EnvFromSource, EnvVar, EnvVarSource, FileKeySelector, Pod, Service};

use super::downward::{self, DownwardContext, DownwardError};

/// The keys of one ConfigMap or Secret.
pub type Data = BTreeMap<String, Bytes>;

/// The ConfigMaps and Secrets that an environment references. Missing objects are `None`.
pub trait Sources {
    fn config_map(&self, name: &str) -> Option<&Data>;
    fn secret(&self, name: &str) -> Option<&Data>;

    /// The value of a `fileKeyRef`. Whoever reads the files reports a missing value that is not optional.
    fn file_value(&self, _selector: &FileKeySelector) -> Option<Bytes> {
        None
    }
}

/// Names and values as a process gets them: values are bytes, and need not be text.
pub type Variables = Vec<(String, Bytes)>;

/// Why a container's environment cannot be built. The messages are the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvError {
    #[error("configmap \"{0}\" not found")]
    ConfigMap(String),
    #[error("secret \"{0}\" not found")]
    Secret(String),
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    Key { kind: &'static str, namespace: String, name: String, key: String },
    #[error(transparent)]
    Downward(#[from] DownwardError),
}

/// Makes the environment in the order the runtime is given it: the container's own first, then service variables.
pub fn environment(
    pod: &Pod,
    container: &Container,
    services: &BTreeMap<String, String>,
    sources: &dyn Sources,
    around: &DownwardContext,
) -> Result<Variables, EnvError> {
    let mut made = Ordered::default();
    for source in container.env_from.iter().flatten() {
        from_source(source, sources, &mut made)?;
    }
    for variable in container.env.iter().flatten() {
        if let Some(value) = value_of(pod, container, variable, sources, around, &made, services)? {
            made.set(&variable.name, value);
        }
    }
    for (name, value) in services {
        if made.get(name).is_none() {
            made.set(name, Bytes::from(value.clone()));
        }
    }
    Ok(made.entries)
}

/// Variables in the order they were first set.
#[derive(Default)]
struct Ordered {
    entries: Variables,
    places: BTreeMap<String, usize>,
}

impl Ordered {
    fn set(&mut self, name: &str, value: Bytes) {
        match self.places.get(name) {
            Some(index) => self.entries[*index].1 = value,
            None => {
                self.places.insert(name.to_owned(), self.entries.len());
                self.entries.push((name.to_owned(), value));
            }
        }
    }

    fn get(&self, name: &str) -> Option<&[u8]> {
        self.places.get(name).map(|index| self.entries[*index].1.as_ref())
    }
}

fn from_source(source: &EnvFromSource, sources: &dyn Sources, made: &mut Ordered) -> Result<(), EnvError> {
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let data = if let Some(reference) = &source.config_map_ref {
        match sources.config_map(&reference.name) {
            None if reference.optional == Some(true) => return Ok(()),
            None => return Err(EnvError::ConfigMap(reference.name.clone())),
            Some(data) => data,
        }
    } else if let Some(reference) = &source.secret_ref {
        match sources.secret(&reference.name) {
            None if reference.optional == Some(true) => return Ok(()),
            None => return Err(EnvError::Secret(reference.name.clone())),
            Some(data) => data,
        }
    } else {
        return Ok(());
    };
    for (key, value) in data {
        let name = format!("{prefix}{key}");
        // A name that no process could read is left out, as upstream does.
        if !name.is_empty() && !name.contains(['=', '\0']) {
            made.set(&name, value.clone());
        }
    }
    Ok(())
}

/// Returns the value, or `None` if an optional reference is missing.
fn value_of(
    pod: &Pod,
    container: &Container,
    variable: &EnvVar,
    sources: &dyn Sources,
    around: &DownwardContext,
    made: &Ordered,
    services: &BTreeMap<String, String>,
) -> Result<Option<Bytes>, EnvError> {
    let Some(from) = &variable.value_from else {
        let text = variable.value.as_deref().unwrap_or_default();
        let lookup = |name: &str| made.get(name).or_else(|| services.get(name).map(String::as_bytes));
        return Ok(Some(Bytes::from(expand(text, lookup))));
    };
    referenced(pod, container, from, sources, around)
}

/// Returns the value of a `valueFrom`, or `None` if an optional reference is missing.
pub(super) fn referenced(
    pod: &Pod,
    container: &Container,
    from: &EnvVarSource,
    sources: &dyn Sources,
    around: &DownwardContext,
) -> Result<Option<Bytes>, EnvError> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let missing = |kind, name: &str, key: &str| EnvError::Key {
        kind,
        namespace: namespace.clone(),
        name: name.to_owned(),
        key: key.to_owned(),
    };
    if let Some(reference) = &from.field_ref {
        Ok(Some(Bytes::from(downward::field(pod, &reference.field_path, around)?)))
    } else if let Some(reference) = &from.resource_field_ref {
        Ok(Some(Bytes::from(downward::resource(pod, Some(container), reference, around)?)))
    } else if let Some(reference) = &from.config_map_key_ref {
        let found = sources.config_map(&reference.name);
        if reference.optional == Some(true) {
            return Ok(found.and_then(|data| data.get(&reference.key)).cloned());
        }
        let data = found.ok_or_else(|| EnvError::ConfigMap(reference.name.clone()))?;
        data.get(&reference.key).cloned().map(Some).ok_or_else(|| missing("ConfigMap", &reference.name, &reference.key))
    } else if let Some(reference) = &from.secret_key_ref {
        let found = sources.secret(&reference.name);
        if reference.optional == Some(true) {
            return Ok(found.and_then(|data| data.get(&reference.key)).cloned());
        }
        let data = found.ok_or_else(|| EnvError::Secret(reference.name.clone()))?;
        data.get(&reference.key).cloned().map(Some).ok_or_else(|| missing("Secret", &reference.name, &reference.key))
    } else if let Some(selector) = &from.file_key_ref {
        Ok(sources.file_value(selector))
    } else {
        Ok(Some(Bytes::new()))
    }
}

/// Replaces `$(NAME)`; `$$` is a dollar sign; a name that is not known stays as it is written.
pub fn expand<'a>(input: &str, lookup: impl Fn(&str) -> Option<&'a [u8]>) -> Vec<u8> {
    let mut out = Vec::with_capacity(input.len());
    let mut rest = input;
    // After the last `)` no reference can end. Searching for one from each `$(` would take quadratic time.
    let unclosed = input.len() - input.rfind(')').map_or(0, |at| at + 1);
    while let Some(at) = rest.find('$') {
        out.extend_from_slice(&rest.as_bytes()[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push(b'$');
            rest = after;
        } else if let Some((name, after)) =
            rest.strip_prefix('(').filter(|inner| inner.len() > unclosed).and_then(|inner| inner.split_once(')'))
        {
            match lookup(name) {
                Some(value) => out.extend_from_slice(value),
                None => out.extend_from_slice(format!("$({name})").as_bytes()),
            }
            rest = after;
        } else {
            out.push(b'$');
        }
    }
    out.extend_from_slice(rest.as_bytes());
    out
}

/// Like [`expand`], for values that must be text: arguments and paths.
pub fn expand_text(input: &str, variables: &Variables) -> String {
    let lookup = |name: &str| variables.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_ref());
    String::from_utf8_lossy(&expand(input, lookup)).into_owned()
}

/// Like [`expand_text`], but an undefined or empty variable is an error, with the kubelet's message.
pub(crate) fn expand_required(input: &str, variables: &Variables) -> Result<String, String> {
    let missing = RefCell::new(BTreeSet::new());
    let expanded = expand(input, |name| {
        let value = variables.iter().find(|(other, _)| other == name).map(|(_, value)| &value[..]);
        if value.is_none_or(<[u8]>::is_empty) {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    });

    let missing = Vec::from_iter(missing.into_inner());
    if !missing.is_empty() {
        return Err(format!("missing value for {}", missing.join(", ")));
    }
    Ok(String::from_utf8_lossy(&expanded).into_owned())
}

/// Returns the Service variables of a pod, as its `enableServiceLinks` asks.
pub(crate) fn service_links<'a>(
    pod: &Pod,
    services: impl IntoIterator<Item = &'a Service>,
) -> BTreeMap<String, String> {
    let links = pod.spec.as_ref().and_then(|spec| spec.enable_service_links) != Some(false);
    service_variables(services, pod.metadata.namespace.as_deref().unwrap_or_default(), links)
}

/// Returns the variables for the Services in `namespace` and for the `kubernetes` Service. With `links` off, only the
/// latter.
pub fn service_variables<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    namespace: &str,
    links: bool,
) -> BTreeMap<String, String> {
    let mut chosen: BTreeMap<&str, &Service> = BTreeMap::new();
    for service in services {
        let (Some(name), Some(of)) = (service.metadata.name.as_deref(), service.metadata.namespace.as_deref()) else {
            continue;
        };
        let is_api = of == "default" && name == "kubernetes";
        if (links && of == namespace) || (is_api && !chosen.contains_key(name)) {
            chosen.insert(name, service);
        }
    }
    let mut variables = BTreeMap::new();
    for (name, service) in chosen {
        add_service(name, service, &mut variables);
    }
    variables
}

fn add_service(name: &str, service: &Service, out: &mut BTreeMap<String, String>) {
    let Some(spec) = &service.spec else { return };
    let ip = spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty() && *ip != "None");
    let ports = spec.ports.as_deref().unwrap_or_default();
    let (Some(ip), Some(first)) = (ip, ports.first()) else { return };
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    let name = name.to_uppercase().replace('-', "_");
    out.insert(format!("{name}_SERVICE_HOST"), ip.to_owned());
    out.insert(format!("{name}_SERVICE_PORT"), first.port.to_string());
    for port in ports {
        if let Some(port_name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            let port_name = port_name.to_uppercase().replace('-', "_");
            out.insert(format!("{name}_SERVICE_PORT_{port_name}"), port.port.to_string());
        }
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let (number, lower) = (port.port, protocol.to_lowercase());
        let url = format!("{lower}://{host}:{number}");
        let prefix = format!("{name}_PORT_{number}_{protocol}");
        out.entry(format!("{name}_PORT")).or_insert_with(|| url.clone());
        out.insert(format!("{prefix}_PROTO"), lower);
        out.insert(format!("{prefix}_PORT"), number.to_string());
        out.insert(format!("{prefix}_ADDR"), ip.to_owned());
        out.insert(prefix, url);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    struct Fixed(Data, Data);
    impl Sources for Fixed {
        fn config_map(&self, name: &str) -> Option<&Data> {
            (name == "config").then_some(&self.0)
        }
        fn secret(&self, name: &str) -> Option<&Data> {
            (name == "secret").then_some(&self.1)
        }
    }

    fn made(container: Value, services: &[(&str, &str)]) -> Result<String, EnvError> {
        let pod: Pod = serde_json::from_value(
            json!({ "metadata": { "name": "p", "namespace": "ns" }, "spec": { "containers": [] } }),
        )
        .expect("pod");
        let container: Container = serde_json::from_value(container).expect("container");
        let data = |entries: &[(&str, &'static str)]| {
            entries.iter().map(|(k, v)| ((*k).to_owned(), Bytes::from(*v))).collect()
        };
        let sources = Fixed(data(&[("color", "red"), ("a=b", "never")]), data(&[("password", "s3cret")]));
        let services = services.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let variables = environment(&pod, &container, &services, &sources, &DownwardContext::default())?;
        let text = |value: &Bytes| String::from_utf8_lossy(value).into_owned();
        Ok(variables.iter().map(|(name, value)| format!("{name}={}", text(value))).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn sources_in_order_and_later_ones_win() {
        let container = json!({ "name": "c",
            "envFrom": [{ "configMapRef": { "name": "config" }, "prefix": "C_" }, { "secretRef": { "name": "absent", "optional": true } }],
            "env": [
                { "name": "A", "value": "1" },
                { "name": "B", "value": "$(A)$(C_color)$(DB_SERVICE_HOST)$(NONE)$$(A)$" },
                { "name": "N", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } },
                { "name": "P", "valueFrom": { "secretKeyRef": { "name": "secret", "key": "password" } } },
                { "name": "Q", "valueFrom": { "configMapKeyRef": { "name": "config", "key": "no", "optional": true } } },
                { "name": "DB_SERVICE_PORT", "value": "mine" },
            ] });
        let services = [("DB_SERVICE_HOST", "10.96.0.7"), ("DB_SERVICE_PORT", "5432")];
        let want =
            "C_color=red A=1 B=1red10.96.0.7$(NONE)$(A)$ N=p P=s3cret DB_SERVICE_PORT=mine DB_SERVICE_HOST=10.96.0.7";
        assert_eq!(made(container, &services).as_deref(), Ok(want));
    }

    #[test]
    fn values_that_are_no_text_stay_as_they_are() {
        let key = Bytes::from_static(&[0xff, 0x00, 0x7f]);
        let sources = Fixed(Data::new(), Data::from([("key".to_owned(), key.clone())]));
        let container = json!({ "name": "c", "envFrom": [{ "secretRef": { "name": "secret" } }], "env": [
            { "name": "ONE", "valueFrom": { "secretKeyRef": { "name": "secret", "key": "key" } } },
            { "name": "TWO", "value": "<$(ONE)>" },
        ] });
        let container: Container = serde_json::from_value(container).expect("container");
        let around = DownwardContext::default();
        let made = environment(&Pod::default(), &container, &BTreeMap::new(), &sources, &around).expect("made");
        let joined = Bytes::from_static(&[b'<', 0xff, 0x00, 0x7f, b'>']);
        assert_eq!(made, [("key".into(), key.clone()), ("ONE".into(), key), ("TWO".into(), joined)]);
    }

    #[test]
    fn what_is_missing_is_named() {
        let from = |value: Value| made(json!({ "name": "c", "env": [{ "name": "X", "valueFrom": value }] }), &[]);
        let error = from(json!({ "configMapKeyRef": { "name": "gone", "key": "k" } })).expect_err("missing");
        assert_eq!(error.to_string(), "configmap \"gone\" not found");
        let error = from(json!({ "secretKeyRef": { "name": "secret", "key": "k" } })).expect_err("missing");
        assert_eq!(error.to_string(), "couldn't find key k in Secret ns/secret");
        assert!(made(json!({ "name": "c", "envFrom": [{ "secretRef": { "name": "gone" } }] }), &[]).is_err());
    }

    #[test]
    fn both_forms_of_service_variables() {
        let service = |namespace: &str, name: &str, ip: &str| -> Service {
            serde_json::from_value(
                json!({ "metadata": { "name": name, "namespace": namespace }, "spec": { "clusterIP": ip,
                "ports": [{ "name": "http-web", "port": 80 }, { "port": 53, "protocol": "UDP" }] } }),
            )
            .expect("service")
        };
        let services = [
            service("ns", "my-db", "10.96.0.7"),
            service("ns", "headless", "None"),
            service("other", "x", "10.96.0.8"),
            service("default", "kubernetes", "10.96.0.1"),
        ];
        let variables = service_variables(&services, "ns", true);
        for (name, value) in [
            ("MY_DB_SERVICE_HOST", "10.96.0.7"),
            ("MY_DB_SERVICE_PORT", "80"),
            ("MY_DB_SERVICE_PORT_HTTP_WEB", "80"),
            ("MY_DB_PORT", "tcp://10.96.0.7:80"),
            ("MY_DB_PORT_53_UDP", "udp://10.96.0.7:53"),
            ("MY_DB_PORT_53_UDP_PROTO", "udp"),
            ("MY_DB_PORT_80_TCP_ADDR", "10.96.0.7"),
            ("KUBERNETES_SERVICE_HOST", "10.96.0.1"),
        ] {
            assert_eq!(variables.get(name).map(String::as_str), Some(value), "{name}");
        }
        assert!(!variables.keys().any(|name| name.starts_with("HEADLESS") || name.starts_with('X')));
        let only_api = service_variables(&services, "ns", false);
        assert!(only_api.keys().all(|name| name.starts_with("KUBERNETES_")) && !only_api.is_empty());
        let linked = |enabled: Value| {
            let spec = json!({ "containers": [], "enableServiceLinks": enabled });
            let pod = serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("pod");
            service_links(&pod, &services)
        };
        assert_eq!((linked(Value::Null), linked(json!(false))), (variables, only_api));
    }

    #[test]
    fn expansion_survives_odd_text() {
        let none = |_: &str| None;
        for text in ["$", "$(", "$()", "$(A", "a$b", "é$(é)é"] {
            assert_eq!(expand(text, none), text.as_bytes());
        }
        assert_eq!(expand("$$$(A)$$", |_| Some(b"x")), b"$x$");
    }

    #[test]
    fn optional_references_may_be_missing() {
        let gone = json!({ "name": "gone", "key": "k", "optional": true });
        let container = json!({ "name": "c", "envFrom": [{ "configMapRef": gone }, { "secretRef": gone }], "env": [
            { "name": "A", "valueFrom": { "configMapKeyRef": gone } }, { "name": "B", "valueFrom": { "secretKeyRef": gone } },
        ] });
        assert_eq!(made(container, &[]).as_deref(), Ok(""));
    }
}
