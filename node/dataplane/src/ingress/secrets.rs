//! Loads the Secrets of Ingresses and Gateways: TLS certificates, and users for basic authentication.
//!
//! Invariant: a broken or missing Secret affects only those who name it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::networking::v1::Ingress;
use pintle_api::ingress::SECRETS;
use pintle_api::ingress::budget::Budgets;
use pintle_api::ingress::class_options::NAMESPACE_BUDGET;
use pintle_base::clock;
use pintle_base::task::catch;
use pintle_client::ingresses::budget::CostCache;
use pintle_client::{Key, ingresses};

use super::auth::basic::UserList;
use super::{Secrets, Shared, Views, certificates};
use crate::limits;

/// The Secrets in use.
#[derive(Default, PartialEq)]
struct Wanted {
    certificates: BTreeSet<Key>,
    users: BTreeSet<Key>,
    /// Hashes that controllers change with each of these Secrets. Agents may not watch Secrets.
    stamps: Vec<String>,
}

impl Wanted {
    fn of(served: &[Arc<Ingress>], views: &Views) -> Self {
        let mut wanted = Self {
            certificates: served.iter().flat_map(|ingress| ingresses::secrets(ingress)).collect(),
            users: served.iter().filter_map(|ingress| ingresses::auth_secret(ingress)).collect(),
            stamps: Vec::new(),
        };
        for service in views.own_services() {
            let Some(annotations) = &service.metadata.annotations else { continue };
            wanted.stamps.extend(annotations.get(ingresses::CERTIFICATES).cloned());
            let names = annotations.get(SECRETS).into_iter().flat_map(|text| text.split(','));
            let keys = names.filter_map(|one| one.split_once('/')).map(|(namespace, name)| Key::new(namespace, name));
            wanted.certificates.extend(keys);
        }
        wanted
    }
}

/// Reloads the Secrets when they, Ingresses or Gateways change. Runs until dropped.
pub async fn follow(views: &Views, secrets: &dyn Secrets, shared: &Shared) {
    let mut changes = (views.ingresses.changes(), views.classes.changes(), views.services.changes());
    let mut settings = views.settings.clone();
    let mut costs = CostCache::default();
    let mut problems = BTreeMap::new();
    // The inputs and the time of the last load.
    let (mut last, mut at) = (None, clock::now());
    let mut pause = limits::REFERENCE_AGE;
    loop {
        let mut served = views.served();
        let charged = costs.charge(&served, &views.classes);
        served.retain(|ingress| !charged.over_budget.contains_key(&Key::of(&ingress.metadata)));

        let specs: Vec<_> =
            served.iter().map(|ingress| ingress.spec.clone().filter(|spec| spec.tls.is_some())).collect();
        let now = (Wanted::of(&served, views), specs);
        let is_news = last.as_ref() != Some(&now);
        if is_news || at.elapsed() >= pause {
            let age = if is_news { Duration::ZERO } else { limits::REFERENCE_AGE };
            let reader =
                Reader { secrets, age, budgets: &charged.budgets, bytes: BTreeMap::new(), read: BTreeSet::new() };
            let found = load(reader, &now.0, &served, shared).await;
            at = clock::now();
            views.startup.send_modify(|startup| startup.has_secrets = true);

            pause = if found.is_empty() { limits::REFERENCE_AGE } else { limits::REFERENCE_AGE.min(pause * 2) };
            for (key, error) in found.iter().filter(|(key, error)| problems.get(*key) != Some(*error)) {
                tracing::warn!(secret = %key, error, "cannot use a Secret of an Ingress or Gateway");
                pause = limits::INGRESS_SECRET_RETRY;
            }
            (last, problems) = (Some(now), found);
        }
        tokio::select! {
            () = changes.0.changed() => (),
            () = changes.1.changed() => (),
            () = changes.2.changed() => (),
            Ok(()) = settings.changed() => (),
            () = clock::sleep(pause.saturating_sub(at.elapsed())) => (),
        }
        clock::sleep(limits::PROXY_SETTLE).await;
    }
}

/// Reads the Secrets of one load, until their namespace has used its share. Their sizes are unknown beforehand.
struct Reader<'a> {
    secrets: &'a dyn Secrets,
    age: Duration,
    budgets: &'a Budgets,
    /// The size of what has been read, by namespace.
    bytes: BTreeMap<String, usize>,
    read: BTreeSet<Key>,
}

impl Reader<'_> {
    async fn read(&mut self, key: &Key) -> Result<BTreeMap<String, String>, String> {
        let share = self.budgets.limit(&key.namespace) / limits::INGRESS_SECRET_SHARE;
        let bytes = self.bytes.entry(key.namespace.clone()).or_default();
        if *bytes >= share {
            return Err(format!(
                "other Secrets of this namespace take all of its {} KiB; shrink them, or have {NAMESPACE_BUDGET} of the \
                 IngressClass pintle raised",
                share / 1024
            ));
        }

        self.read.insert(key.clone());
        let data = self.secrets.read(key, self.age).await?;
        *bytes += data.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        Ok(data)
    }
}

/// Reads the Secrets and puts them to use. Returns what is wrong with them.
async fn load(
    mut reader: Reader<'_>,
    wanted: &Wanted,
    served: &[Arc<Ingress>],
    shared: &Shared,
) -> BTreeMap<Key, String> {
    let (mut loaded, mut lists, mut problems) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for key in &wanted.certificates {
        match reader.read(key).await.and_then(|data| parse(|| certificates::read(&data))?) {
            Ok(certificate) => drop(loaded.insert(key.clone(), Arc::new(certificate))),
            Err(error) => drop(problems.insert(key.clone(), error)),
        }
    }
    shared.certificates.replace(served, loaded);
    for key in &wanted.users {
        let problem = match reader.read(key).await.and_then(|data| parse(|| UserList::read(&data))) {
            Ok((list, problem)) => {
                lists.insert(key.clone(), Arc::new(list));
                problem
            }
            Err(error) => Some(error),
        };
        problems.extend(problem.map(|problem| (key.clone(), problem)));
    }
    shared.users.replace(lists);
    let states = wanted.certificates.union(&wanted.users).map(|key| (key.clone(), problems.get(key).cloned()));
    shared.certificates.set_secret_states(states.collect());
    reader.secrets.keep(reader.read);
    problems
}

/// Turns a parser's panic into the problem of one Secret. The panic's text may quote the Secret.
fn parse<T>(parser: impl FnOnce() -> T) -> Result<T, String> {
    catch(parser).map_err(|_| "its data caused a panic; replace it, and report this bug".to_owned())
}
