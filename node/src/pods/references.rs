//! Caches the ConfigMaps, Secrets, RuntimeClasses and PVCs that this node's pods reference, so that a container restart
//! needs no server (I10).
//!
//! Objects are fetched by name and never listed, because the agent may read only what its pods reference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Volume};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use kube::Api;
use parking_lot::Mutex;
use pintle_api::names::dns_subdomain;
use pintle_base::clock::{self, Instant};
use pintle_client::object::controller_of;
use pintle_rules::claims;
use tokio::sync::Notify;

use super::expansion;
use crate::csi::source::{Policy, SecretName, Source};
use crate::limits;
use crate::pod_spec::env::{Data, Sources};
use crate::pod_spec::members;

/// Which kind of object is referred to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    ConfigMap,
    Secret,
    /// Cluster-scoped. Its only key is [`HANDLER`].
    RuntimeClass,
    /// A PVC, with the keys [`VOLUME`], [`OWNER`] and [`GROWS`].
    Claim,
    /// A CSIDriver; cluster-scoped. Its only key is [`SPEC`].
    Driver,
    /// The attachment metadata of a VolumeAttachment; cluster-scoped.
    Attachment,
}

/// Key of the handler's name in the data of a RuntimeClass.
const HANDLER: &str = "handler";
/// Key of a PVC's bound PersistentVolume, as JSON; absent while the PVC is unbound.
const VOLUME: &str = "volume";
/// Key of the uid of the pod that owns a PVC.
const OWNER: &str = "owner";
/// Key that is present while a PVC waits for node expansion.
const GROWS: &str = "grows";
/// Key of the capacity of a PVC that every node must expand, once one has done so.
const SHARED_SIZE: &str = "shared-size";
/// Key of the spec of an object, as JSON.
const SPEC: &str = "spec";
/// Name prefixes of these kinds in a checkpoint. ConfigMap names contain no slash, so they cannot collide.
const PREFIXES: [(Kind, &str); 3] =
    [(Kind::Claim, "claim/"), (Kind::Driver, "driver/"), (Kind::Attachment, "attachment/")];

/// Maximum age of a cached Secret that is used to mount a volume.
pub const SECRET_AGE: Duration = Duration::from_secs(2);

/// Selects a subset of a pod's references.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Environment sources and image pull secrets.
    Containers,
    Volumes,
    /// The RuntimeClass.
    Sandbox,
}

const PARTS: [Part; 3] = [Part::Containers, Part::Volumes, Part::Sandbox];

/// An object could not be read, and no earlier state of it is known.
#[derive(Debug, thiserror::Error)]
#[error("read {kind:?} {namespace}/{name}")]
pub struct ReferenceError {
    kind: Kind,
    namespace: String,
    name: String,
    #[source]
    source: kube::Error,
}

/// An object as stored in a checkpoint. Everything but Secrets is stored with the ConfigMaps: RuntimeClasses without a
/// namespace, the other kinds with a name prefix from [`PREFIXES`].
#[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Saved {
    pub namespace: String,
    pub name: String,
    pub data: BTreeMap<String, ByteString>,
}

impl std::fmt::Debug for Saved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name) // never print the data
    }
}

struct CacheEntry {
    /// When it was read; `None` if it was restored from a checkpoint.
    at: Option<Instant>,
    /// `None` if the object does not exist.
    data: Option<Arc<Data>>,
}

/// The cache. One per agent.
pub struct References {
    client: kube::Client,
    known: Mutex<BTreeMap<(Kind, String, String), CacheEntry>>,
    changed: Notify,
    /// When a read from a server last timed out.
    silent: Mutex<Option<Instant>>,
    /// Secrets that are in use although no pod references them.
    kept: Mutex<BTreeSet<SecretName>>,
    /// Those that are no longer in use. The next checkpoint drops them, unless a pod references them.
    released: Mutex<BTreeSet<SecretName>>,
    /// The Secrets from a checkpoint, until the Ingress proxy has reported which ones it uses.
    restored: Mutex<BTreeSet<SecretName>>,
}

/// What happens to a cached object when a server responds with 403.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnForbidden {
    /// A deleted pod may still need it, to unmount its volumes.
    Keep,
    Forget,
}

/// A snapshot of the objects that one pod references.
#[derive(Clone, Debug, Default)]
pub struct Loaded(BTreeMap<(Kind, String), Arc<Data>>);

impl Sources for Loaded {
    fn config_map(&self, name: &str) -> Option<&Data> {
        self.0.get(&(Kind::ConfigMap, name.to_owned())).map(Arc::as_ref)
    }

    fn secret(&self, name: &str) -> Option<&Data> {
        self.0.get(&(Kind::Secret, name.to_owned())).map(Arc::as_ref)
    }
}

impl Loaded {
    /// Returns the runtime handler of the pod's RuntimeClass; empty for the default one.
    ///
    /// # Errors
    /// A message for users if the RuntimeClass does not exist.
    pub fn handler(&self, pod: &Pod) -> Result<String, String> {
        let Some(class) = class_of(pod) else { return Ok(String::new()) };
        let found = self.0.get(&(Kind::RuntimeClass, class.to_owned())).and_then(|data| data.get(HANDLER));
        let handler = found.ok_or_else(|| format!("runtimeclass.node.k8s.io \"{class}\" not found"))?;
        Ok(String::from_utf8_lossy(handler).into_owned())
    }
}

impl Loaded {
    /// Returns the PersistentVolume bound to the PVC of a pod's volume.
    ///
    /// # Errors
    /// A message for users if the PVC is missing, unbound or created for another pod.
    pub fn volume(&self, pod: &Pod, volume: &Volume, claim: &str) -> Result<PersistentVolume, String> {
        let found = self.0.get(&(Kind::Claim, claim.to_owned()));
        let found = found.ok_or_else(|| format!("persistentvolumeclaim \"{claim}\" not found"))?;
        if volume.ephemeral.is_some()
            && found.get(OWNER).map(|uid| &uid[..]) != pod.metadata.uid.as_deref().map(str::as_bytes)
        {
            return Err(format!("persistentvolumeclaim \"{claim}\" was not created for this pod"));
        }
        let bound = found.get(VOLUME).ok_or_else(|| format!("persistentvolumeclaim \"{claim}\" is not bound"))?;
        serde_json::from_slice(bound).map_err(|error| format!("volume of claim \"{claim}\": {error}"))
    }

    /// Whether a PVC is waiting for node expansion.
    pub fn grows(&self, claim: &str) -> bool {
        self.0.get(&(Kind::Claim, claim.to_owned())).is_some_and(|data| data.contains_key(GROWS))
    }

    /// See [`expansion::shared_size`].
    pub(super) fn shared_size(&self, claim: &str) -> Option<pintle_api::quantity::Quantity> {
        std::str::from_utf8(self.0.get(&(Kind::Claim, claim.to_owned()))?.get(SHARED_SIZE)?).ok()?.parse().ok()
    }
}

impl References {
    pub fn new(client: kube::Client) -> Self {
        Self {
            client,
            known: Mutex::default(),
            changed: Notify::new(),
            silent: Mutex::default(),
            kept: Mutex::default(),
            released: Mutex::default(),
            restored: Mutex::default(),
        }
    }

    /// Seeds the cache from a checkpoint. These entries are used until a server returns newer ones.
    pub fn restore(&self, kind: Kind, saved: Vec<Saved>) {
        if kind == Kind::Secret {
            self.restored.lock().extend(saved.iter().map(|secret| (secret.namespace.clone(), secret.name.clone())));
        }

        let mut known = self.known.lock();
        for Saved { namespace, name, data } in saved.into_iter().take(limits::REFERENCES_CACHED) {
            let data: Data = data.into_iter().map(|(key, value)| (key, Bytes::from(value.0))).collect();
            let remembered = CacheEntry { at: None, data: Some(Arc::new(data)) };
            let prefixed =
                PREFIXES.iter().find_map(|(kind, prefix)| Some((*kind, name.strip_prefix(prefix)?.to_owned())));
            let (kind, name) = match prefixed {
                Some(found) => found,
                None if namespace.is_empty() => (Kind::RuntimeClass, name),
                None => (kind, name),
            };
            known.entry((kind, namespace, name)).or_insert(remembered);
        }
    }

    /// Includes these Secrets in checkpoints, too, and releases the others that were retained or restored.
    pub fn retain_secrets(&self, secrets: BTreeSet<SecretName>) {
        let before = std::mem::replace(&mut *self.kept.lock(), secrets.clone());
        let restored = std::mem::take(&mut *self.restored.lock());
        if before != secrets || !restored.is_empty() {
            self.released.lock().extend(before.union(&restored).filter(|name| !secrets.contains(name)).cloned());
            self.changed.notify_one();
        }
    }

    /// Returns the cached objects that `pods` reference, as (ConfigMaps and other kinds, Secrets). Also drops the
    /// Secrets that only Ingresses had used.
    pub fn saved(&self, pods: &[Arc<Pod>]) -> (Vec<Saved>, Vec<Saved>) {
        let cached = self.kept.lock().clone();
        let mut wanted: BTreeSet<_> =
            cached.into_iter().map(|(namespace, name)| (Kind::Secret, namespace, name)).collect();
        for pod in pods {
            for part in PARTS {
                let names = names(pod, part).into_iter();
                wanted.extend(names.map(|(kind, name)| (kind, namespace(pod, kind).to_owned(), name)));
            }
        }
        let released = std::mem::take(&mut *self.released.lock());
        let mut known = self.known.lock();
        // Also include the objects needed to mount their volumes.
        let claims: Vec<_> = wanted.iter().filter(|(kind, ..)| *kind == Kind::Claim).cloned().collect();
        for claim in claims {
            let volume = known.get(&claim).and_then(|known| known.data.as_ref()?.get(VOLUME).cloned());
            let volume = volume.and_then(|text| serde_json::from_slice::<PersistentVolume>(&text).ok());
            let source = volume.and_then(|volume| Source::of_claimed(&volume, false));
            let secrets = source.iter().flat_map(Source::secrets).cloned();
            wanted.extend(secrets.map(|(namespace, name)| (Kind::Secret, namespace, name)));
        }
        wanted.extend(known.keys().filter(|(kind, ..)| matches!(kind, Kind::Driver | Kind::Attachment)).cloned());
        for (namespace, name) in released {
            let key = (Kind::Secret, namespace, name);
            if !wanted.contains(&key) {
                BTreeMap::remove(&mut known, &key);
            }
        }

        let mut saved = (Vec::new(), Vec::new());
        for (kind, namespace, name) in wanted {
            let key = (kind, namespace, name);
            let Some(data) = known.get(&key).and_then(|known| known.data.as_ref()) else { continue };
            let data = data.iter().map(|(key, value)| (key.clone(), ByteString(value.to_vec()))).collect();
            let (kind, namespace, mut name) = key;
            if let Some((_, prefix)) = PREFIXES.iter().find(|(prefixed, _)| *prefixed == kind) {
                name.insert_str(0, prefix);
            }
            let target = if kind == Kind::Secret { &mut saved.1 } else { &mut saved.0 };
            target.push(Saved { namespace, name, data });
        }
        saved
    }

    /// Resolves after an object was fetched. Supports one listener.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Loads the objects that `part` of `pod` references, at most `age` old if a server is reachable.
    ///
    /// # Errors
    /// [`ReferenceError`] for an object that is not cached and cannot be read.
    pub async fn load(&self, pod: &Pod, part: Part, age: Duration) -> Result<Loaded, ReferenceError> {
        self.load_named(pod, names(pod, part), age).await
    }

    /// Like [`Self::load`], for one volume.
    pub(super) async fn load_volume(
        &self,
        pod: &Pod,
        volume: &Volume,
        age: Duration,
    ) -> Result<Loaded, ReferenceError> {
        self.load_named(pod, names_of_volume(pod, volume), age).await
    }

    /// Reads the outdated cached objects of a volume again. Unlike [`Self::load_volume`], it waits for a slow server.
    pub(super) async fn reload_volume(&self, pod: &Pod, volume: &Volume) -> Result<(), ReferenceError> {
        let is_outdated = |entry: &CacheEntry| entry.at.is_none_or(|at| at.elapsed() >= limits::REFERENCE_AGE);
        for (kind, name) in names_of_volume(pod, volume) {
            let namespace = namespace(pod, kind).to_owned();
            let key = (kind, namespace.clone(), name.clone());
            let is_due = self.known.lock().get(&key).is_some_and(is_outdated);
            if is_due && is_name(&name) {
                let fetched = self.fetch(kind, &namespace, &name).await;
                self.remember(key, fetched.map_err(|source| ReferenceError { kind, namespace, name, source })?);
            }
        }
        Ok(())
    }

    async fn load_named(
        &self,
        pod: &Pod,
        names: BTreeSet<(Kind, String)>,
        age: Duration,
    ) -> Result<Loaded, ReferenceError> {
        let mut loaded = Loaded::default();
        for (kind, name) in names {
            if let Some(data) = self.get(kind, namespace(pod, kind), &name, age).await? {
                loaded.0.insert((kind, name), data);
            }
        }
        Ok(loaded)
    }

    /// Returns the spec of a CSIDriver.
    ///
    /// # Errors
    /// [`ReferenceError`].
    pub async fn driver(&self, name: &str) -> Result<Policy, ReferenceError> {
        self.driver_within(name, limits::REFERENCE_AGE).await
    }

    /// Like [`Self::driver`], but at most `age` old if a server is reachable.
    pub(super) async fn driver_within(&self, name: &str, age: Duration) -> Result<Policy, ReferenceError> {
        let found = self.get(Kind::Driver, "", name, age).await?;
        let spec = found.as_ref().and_then(|data| data.get(SPEC));
        Ok(Policy(spec.and_then(|spec| serde_json::from_slice(spec).ok())))
    }

    /// Returns the attachment metadata of a VolumeAttachment; `None` while the volume is not attached.
    ///
    /// # Errors
    /// [`ReferenceError`].
    pub async fn attachment(&self, name: &str) -> Result<Option<BTreeMap<String, String>>, ReferenceError> {
        let found = self.get(Kind::Attachment, "", name, Duration::ZERO).await?;
        Ok(found.map(|data| texts(&data)))
    }

    /// Returns a Secret of any namespace, for references from objects other than pods.
    ///
    /// # Errors
    /// [`ReferenceError`]; the inner error is a message for users if the Secret does not exist.
    pub async fn secret(
        &self,
        (namespace, name): &SecretName,
        age: Duration,
    ) -> Result<Result<BTreeMap<String, String>, String>, ReferenceError> {
        let found = self.get(Kind::Secret, namespace, name, age).await?;
        Ok(secret_texts(found.as_deref(), namespace, name))
    }

    /// Like [`Self::secret`], but forgets a Secret that this node may no longer read.
    pub(crate) async fn ingress_secret(
        &self,
        (namespace, name): &SecretName,
        age: Duration,
    ) -> Result<Result<BTreeMap<String, String>, String>, ReferenceError> {
        match self.read(Kind::Secret, namespace, name, age, OnForbidden::Forget).await {
            Ok(found) => Ok(secret_texts(found.as_deref(), namespace, name)),
            Err(error) if is_forbidden(&error.source) => Ok(Err(
                "only nodes that serve Ingresses may read it, and only if it is a TLS or Opaque Secret with tls.crt and \
                 tls.key, or with password hashes".to_owned(),
            )),
            Err(error) => Err(error),
        }
    }

    async fn get(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        age: Duration,
    ) -> Result<Option<Arc<Data>>, ReferenceError> {
        self.read(kind, namespace, name, age, OnForbidden::Keep).await
    }

    async fn read(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        age: Duration,
        on_forbidden: OnForbidden,
    ) -> Result<Option<Arc<Data>>, ReferenceError> {
        // The client refuses some invalid names. No object can have one, so this is "not found".
        if !is_name(name) || !(namespace.is_empty() || is_name(namespace)) {
            return Ok(None);
        }
        let key = (kind, namespace.to_owned(), name.to_owned());
        let remembered = self.known.lock().get(&key).map(|known| (known.at, known.data.clone()));
        if let Some((at, data)) = &remembered
            && at.is_some_and(|at| at.elapsed() < age)
        {
            return Ok(data.clone());
        }
        let fetch = self.fetch(kind, namespace, name);
        let fetched = match &remembered {
            None => clock::timeout(limits::REFERENCE_READ, fetch).await.unwrap_or_else(|_| {
                Err(kube::Error::Service(
                    format!("no response from the API server in {:?}", limits::REFERENCE_READ).into(),
                ))
            }),
            // A pod with many references waits for a lost server once, not once for each.
            Some((_, data)) if self.silent.lock().is_some_and(|at| at.elapsed() < limits::REFERENCE_SILENCE) => {
                return Ok(data.clone());
            }
            Some((_, data)) => match clock::timeout(limits::REFERENCE_WAIT, fetch).await {
                Ok(fetched) => fetched,
                Err(_) => {
                    *self.silent.lock() = Some(clock::now());
                    return Ok(data.clone());
                }
            },
        };
        match (fetched, remembered) {
            (Ok(data), _) => Ok(self.remember(key, data)),
            (Err(source), Some(_)) if on_forbidden == OnForbidden::Forget && is_forbidden(&source) => {
                self.known.lock().remove(&key);
                self.changed.notify_one();
                Err(ReferenceError { kind, namespace: namespace.to_owned(), name: name.to_owned(), source })
            }
            (Err(_), Some((_, data))) => Ok(data),
            (Err(source), None) => {
                Err(ReferenceError { kind, namespace: namespace.to_owned(), name: name.to_owned(), source })
            }
        }
    }

    fn remember(&self, key: (Kind, String, String), data: Option<Data>) -> Option<Arc<Data>> {
        let data = data.map(Arc::new);
        let mut known = self.known.lock();
        if known.len() >= limits::REFERENCES_CACHED && !known.contains_key(&key) {
            let oldest = known.iter().min_by_key(|(_, entry)| entry.at).map(|(key, _)| key.clone());
            oldest.map(|oldest| known.remove(&oldest));
        }
        known.insert(key, CacheEntry { at: Some(clock::now()), data: data.clone() });
        self.changed.notify_one();
        data
    }

    async fn fetch(&self, kind: Kind, namespace: &str, name: &str) -> Result<Option<Data>, kube::Error> {
        match kind {
            Kind::ConfigMap => {
                let found: Option<ConfigMap> = Api::namespaced(self.client.clone(), namespace).get_opt(name).await?;
                Ok(found.map(|map| {
                    let text = map.data.into_iter().flatten().map(|(key, value)| (key, Bytes::from(value)));
                    let binary = map.binary_data.into_iter().flatten().map(|(key, value)| (key, Bytes::from(value.0)));
                    text.chain(binary).collect()
                }))
            }
            Kind::RuntimeClass => {
                let found: Option<RuntimeClass> = Api::all(self.client.clone()).get_opt(name).await?;
                Ok(found.map(|class| [(HANDLER.to_owned(), Bytes::from(class.handler))].into()))
            }
            Kind::Claim => self.claim(namespace, name).await,
            Kind::Driver => {
                let found: Option<CSIDriver> = Api::all(self.client.clone()).get_opt(name).await?;
                let spec = found.map(|driver| serde_json::to_vec(&driver.spec).map_err(kube::Error::SerdeError));
                Ok(spec.transpose()?.map(|spec| [(SPEC.to_owned(), Bytes::from(spec))].into()))
            }
            Kind::Attachment => {
                let found: Option<VolumeAttachment> = Api::all(self.client.clone()).get_opt(name).await?;
                let is_leaving = found.as_ref().is_some_and(|found| found.metadata.deletion_timestamp.is_some());
                let status = found.and_then(|found| found.status).filter(|status| status.attached && !is_leaving);
                let facts = status.map(|status| status.attachment_metadata.unwrap_or_default());
                Ok(facts.map(|facts| facts.into_iter().map(|(key, value)| (key, Bytes::from(value))).collect()))
            }
            Kind::Secret => {
                let found: Option<Secret> = Api::namespaced(self.client.clone(), namespace).get_opt(name).await?;
                Ok(found.map(|secret| {
                    secret.data.into_iter().flatten().map(|(key, value)| (key, Bytes::from(value.0))).collect()
                }))
            }
        }
    }
}

impl References {
    async fn claim(&self, namespace: &str, name: &str) -> Result<Option<Data>, kube::Error> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let Some(claim) = claims.get_opt(name).await? else { return Ok(None) };
        let mut data = Data::default();
        if let Some(owner) = controller_of(&claim.metadata) {
            data.insert(OWNER.to_owned(), Bytes::from(owner.uid.clone()));
        }
        if let Some(volume) = claims::volume_name(&claim).filter(|name| claims::is_bound(&claim) && is_name(name)) {
            let volume: PersistentVolume = Api::all(self.client.clone()).get(volume).await?;
            let text = serde_json::to_vec(&volume).map_err(kube::Error::SerdeError)?;
            data.insert(VOLUME.to_owned(), Bytes::from(text));
        }
        if expansion::is_due(&claim) {
            data.insert(GROWS.to_owned(), Bytes::new());
        }
        data.extend(expansion::shared_size(&claim).map(|size| (SHARED_SIZE.to_owned(), Bytes::from(size.to_owned()))));
        Ok(Some(data))
    }
}

fn is_name(name: &str) -> bool {
    dns_subdomain(name).is_empty()
}

fn is_forbidden(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

fn secret_texts(found: Option<&Data>, namespace: &str, name: &str) -> Result<BTreeMap<String, String>, String> {
    found.map(texts).ok_or_else(|| format!("secrets \"{name}\" not found in namespace {namespace}"))
}

fn texts(data: &Data) -> BTreeMap<String, String> {
    data.iter().map(|(key, value)| (key.clone(), String::from_utf8_lossy(value).into_owned())).collect()
}

/// The namespace of what `pod` refers to.
fn namespace(pod: &Pod, kind: Kind) -> &str {
    match kind {
        Kind::RuntimeClass | Kind::Driver | Kind::Attachment => "",
        Kind::ConfigMap | Kind::Secret | Kind::Claim => pod.metadata.namespace.as_deref().unwrap_or_default(),
    }
}

fn names(pod: &Pod, part: Part) -> BTreeSet<(Kind, String)> {
    let mut names = match part {
        Part::Containers => names_of_containers(pod),
        Part::Volumes => names_of_volumes(pod),
        Part::Sandbox => class_of(pod).map(|name| (Kind::RuntimeClass, name.to_owned())).into_iter().collect(),
    };
    names.retain(|(_, name)| !name.is_empty());
    names
}

fn class_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.runtime_class_name.as_deref().filter(|name| !name.is_empty())
}

fn names_of_containers(pod: &Pod) -> BTreeSet<(Kind, String)> {
    let mut names = BTreeSet::new();
    for container in members::all(pod) {
        for from in container.env_from.iter().flatten() {
            names.extend(from.config_map_ref.iter().map(|reference| (Kind::ConfigMap, reference.name.clone())));
            names.extend(from.secret_ref.iter().map(|reference| (Kind::Secret, reference.name.clone())));
        }
        for from in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            names.extend(from.config_map_key_ref.iter().map(|reference| (Kind::ConfigMap, reference.name.clone())));
            names.extend(from.secret_key_ref.iter().map(|reference| (Kind::Secret, reference.name.clone())));
        }
    }
    let secrets = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    names.extend(secrets.map(|reference| (Kind::Secret, reference.name.clone())));
    names
}

fn names_of_volumes(pod: &Pod) -> BTreeSet<(Kind, String)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.flat_map(|volume| names_of_volume(pod, volume)).collect()
}

fn names_of_volume(pod: &Pod, volume: &Volume) -> BTreeSet<(Kind, String)> {
    let mut names = BTreeSet::new();
    names.extend(claims::claim_of(pod, volume).map(|claim| (Kind::Claim, claim)));
    names.extend(volume.config_map.iter().map(|source| (Kind::ConfigMap, source.name.clone())));
    let secret = volume.secret.iter().filter_map(|source| source.secret_name.clone());
    names.extend(secret.map(|name| (Kind::Secret, name)));
    for part in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
        names.extend(part.config_map.iter().map(|source| (Kind::ConfigMap, source.name.clone())));
        names.extend(part.secret.iter().map(|source| (Kind::Secret, source.name.clone())));
    }
    names
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Request, Response};
    use http_body_util::Full;
    use serde_json::json;

    use super::*;

    /// A server that knows one RuntimeClass.
    fn client() -> kube::Client {
        let service = tower::service_fn(|request: Request<kube::client::Body>| {
            let known = request.uri().path() == "/apis/node.k8s.io/v1/runtimeclasses/kata";
            let (code, body) = if known {
                (200_u16, json!({ "metadata": { "name": "kata" }, "handler": "kata-qemu" }))
            } else {
                (404, json!({ "metadata": {}, "status": "Failure", "reason": "NotFound", "message": "", "code": 404 }))
            };
            let response = Response::builder().status(code).body(Full::new(Bytes::from(body.to_string())));
            std::future::ready(Ok::<_, Infallible>(response.expect("response")))
        });
        kube::Client::new(service, "default")
    }

    #[tokio::test]
    async fn a_runtime_class_leads_to_its_handler_also_after_a_restart() {
        let pod = |class: Option<&str>| -> Pod {
            let spec = json!({ "containers": [], "runtimeClassName": class });
            serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("pod")
        };
        let references = References::new(client());
        let handler = async |references: &References, pod: &Pod| {
            references.load(pod, Part::Sandbox, Duration::ZERO).await.expect("answered").handler(pod)
        };
        assert_eq!(handler(&references, &pod(None)).await.as_deref(), Ok(""));
        assert_eq!(handler(&references, &pod(Some("kata"))).await.as_deref(), Ok("kata-qemu"));
        let error = handler(&references, &pod(Some("none"))).await.expect_err("absent");
        assert_eq!(error, "runtimeclass.node.k8s.io \"none\" not found");

        let (saved, secrets) = references.saved(&[Arc::new(pod(Some("kata")))]);
        assert!(secrets.is_empty());
        let later = References::new(client());
        later.restore(Kind::ConfigMap, saved);
        let key = (Kind::RuntimeClass, String::new(), "kata".to_owned());
        assert!(later.known.lock().contains_key(&key));
    }

    /// A client whose requests are recorded and never get a response.
    fn stuck_client() -> (kube::Client, Arc<Mutex<Vec<String>>>) {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            recorded.lock().push(request.uri().to_string());
            std::future::pending::<Result<Response<Full<Bytes>>, Infallible>>()
        });
        (kube::Client::new(service, "default"), requests)
    }

    #[tokio::test(start_paused = true)]
    async fn an_invalid_name_is_not_found_without_a_request() {
        let (client, requests) = stuck_client();
        let references = References::new(client);
        for (namespace, name) in [("ns", "?watch=true"), ("ns", "../pods"), ("ns", ""), ("ns/pods?", "a")] {
            let secret = (namespace.to_owned(), name.to_owned());
            let read = clock::timeout(2 * limits::REFERENCE_READ, references.secret(&secret, Duration::ZERO)).await;
            assert!(read.expect("in time").expect("no request").expect_err("absent").contains("not found"));
        }
        let spec = json!({ "containers": [], "imagePullSecrets": [{ "name": "a?watch=true" }, { "name": "" }] });
        let pod = serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("pod");
        assert!(references.load(&pod, Part::Containers, Duration::ZERO).await.expect("no request").0.is_empty());
        assert_eq!(*requests.lock(), [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_read_of_an_object_times_out() {
        let (references, secret) = (References::new(stuck_client().0), ("ns".to_owned(), "a".to_owned()));
        let read = clock::timeout(2 * limits::REFERENCE_READ, references.secret(&secret, Duration::ZERO)).await;
        let error = read.expect("in time").expect_err("no response");
        assert!(error.source.to_string().contains("no response"), "{}", error.source);
    }

    #[test]
    fn the_pull_secrets_of_a_pod_are_loaded_for_its_containers() {
        let pod = serde_json::json!({ "spec": { "containers": [], "imagePullSecrets": [{ "name": "registry" }] } });
        let pod: Pod = serde_json::from_value(pod).expect("pod");
        assert!(names(&pod, Part::Containers).contains(&(Kind::Secret, "registry".to_owned())));
    }

    #[tokio::test(start_paused = true)]
    async fn reload_waits_for_a_slow_server() {
        let service = tower::service_fn(|_: Request<kube::client::Body>| async {
            clock::sleep(2 * limits::REFERENCE_WAIT).await;
            let body = json!({ "metadata": {}, "data": { "new": "" } });
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(body.to_string()))))
        });
        let references = References::new(kube::Client::new(service, "default"));
        let saved = Saved { namespace: "ns".to_owned(), name: "c".to_owned(), data: BTreeMap::new() };
        references.restore(Kind::ConfigMap, vec![saved]);
        let pod: Pod = serde_json::from_value(json!({ "metadata": { "namespace": "ns" } })).expect("pod");
        let volume: Volume =
            serde_json::from_value(json!({ "name": "v", "configMap": { "name": "c" } })).expect("volume");

        references.reload_volume(&pod, &volume).await.expect("reloaded");
        let loaded = references.load_volume(&pod, &volume, limits::REFERENCE_AGE).await.expect("cached");
        assert!(loaded.config_map("c").expect("exists").contains_key("new"));
    }

    #[tokio::test(start_paused = true)]
    async fn restored_secrets_are_dropped_unless_the_proxy_or_a_pod_uses_them() {
        let spec = json!({ "containers": [], "imagePullSecrets": [{ "name": "pull" }] });
        let pod: Pod = serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("pod");
        let pods = [Arc::new(pod)];
        let saved = |name: &str| Saved { namespace: "ns".to_owned(), name: name.to_owned(), data: BTreeMap::new() };

        for (used, want) in [(None, "pull"), (Some("tls"), "pull tls")] {
            let references = References::new(client());
            let cached_after_checkpoint = || {
                references.saved(&pods);
                references.known.lock().keys().map(|(.., name)| name.as_str()).collect::<Vec<_>>().join(" ")
            };
            references.restore(Kind::Secret, ["old", "pull", "tls"].map(saved).into());
            assert_eq!(cached_after_checkpoint(), "old pull tls", "the proxy has not reported yet");

            references.retain_secrets(used.into_iter().map(|name| ("ns".to_owned(), name.to_owned())).collect());
            clock::timeout(Duration::from_secs(30), references.changed()).await.expect("a checkpoint is due");
            assert_eq!(cached_after_checkpoint(), want);
        }
    }
}
