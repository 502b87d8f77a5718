//! Reference model of etcd's MVCC key-value store. It computes the changes and the response that a request must have
//! had.
//!
//! Pure. It follows the revisions that the checker has seen, and retains old ones until [`Model::forget`].
//!
//! Always holds: the versions of a key are ordered by revision, and the state at every revision from `forgotten` on is
//! known.

use std::collections::BTreeMap;

use crate::history::{Change, Condition, Item, Keys, Request, Response};

#[derive(Clone, Debug, Default)]
pub struct Model {
    keys: BTreeMap<String, Vec<Version>>,
    newest: i64,
    forgotten: i64,
    /// Number of versions, and that number after the last sweep. Obsolete versions are swept once it has doubled.
    versions: usize,
    swept: usize,
    /// Items carry only the revision of their last change, like objects of the Kubernetes API.
    plain: bool,
}

#[derive(Clone, Debug)]
struct Version {
    modified: i64,
    /// `None`: deleted.
    item: Option<Item>,
}

/// The changes of a request, ordered by key, and its response.
#[derive(Clone, Debug, PartialEq)]
pub struct Effect {
    pub changes: Vec<Change>,
    pub answer: Response,
}

impl Model {
    /// An empty store at a revision.
    pub fn empty(revision: i64) -> Self {
        Self { newest: revision, forgotten: revision, ..Self::default() }
    }

    /// An empty store of Kubernetes API objects at a revision.
    pub fn of_objects(revision: i64) -> Self {
        Self { plain: true, ..Self::empty(revision) }
    }

    pub fn newest(&self) -> i64 {
        self.newest
    }

    /// Whether the state at a revision is known.
    pub fn knows(&self, revision: i64) -> bool {
        (self.forgotten..=self.newest).contains(&revision)
    }

    /// Adds the changes of a revision, the newest from now on.
    pub fn apply(&mut self, revision: i64, changes: &[Change]) {
        assert!(revision > self.newest, "revisions follow each other");
        self.newest = revision;
        for change in changes {
            let item = match change {
                Change::Put(item) => Some(item.clone()),
                Change::Delete(_) => None,
            };
            let versions = self.keys.entry(change.key().to_owned()).or_default();
            versions.push(Version { modified: revision, item });
            self.versions += 1;
        }
    }

    /// Advances to a revision without changes.
    pub fn pass(&mut self, revision: i64) {
        self.newest = self.newest.max(revision);
    }

    /// Allows the states before a revision to be dropped.
    pub fn forget(&mut self, before: i64) {
        self.forgotten = self.forgotten.max(before.min(self.newest));
        if self.versions < 2 * self.swept + 1000 {
            return;
        }
        let oldest = self.forgotten;
        self.keys.retain(|_, versions| {
            let old = versions.partition_point(|version| version.modified <= oldest);
            versions.drain(..old.saturating_sub(1));
            !matches!(versions.as_slice(), [Version { modified, item: None }] if *modified <= oldest)
        });
        self.versions = self.keys.values().map(Vec::len).sum();
        self.swept = self.versions;
    }

    fn item(&self, key: &str, at: i64) -> Option<&Item> {
        item_of(self.keys.get(key)?, at)
    }

    fn items<'a>(&'a self, keys: &'a Keys, at: i64) -> impl Iterator<Item = &'a Item> {
        let end = keys.end.as_deref();
        let range =
            self.keys.range::<str, _>((std::ops::Bound::Included(keys.key.as_str()), std::ops::Bound::Unbounded));
        let within = move |key: &str| match end {
            // etcd: everything from the key on.
            Some("\0") => true,
            Some(end) => key < end,
            None => key == keys.key,
        };
        range.take_while(move |(key, _)| within(key)).filter_map(move |(_, versions)| item_of(versions, at))
    }

    /// The changes when all keys of a lease go.
    pub fn without_lease(&self, lease: i64, at: i64) -> Vec<Change> {
        let living = self.keys.values().filter_map(|versions| item_of(versions, at));
        living.filter(|item| item.lease == lease).map(|item| Change::Delete(item.key.clone())).collect()
    }

    /// The keys that live at the newest revision.
    pub fn living(&self) -> impl Iterator<Item = &Item> {
        self.keys.values().filter_map(|versions| item_of(versions, self.newest))
    }

    /// The effect of `request` on the state at `at`, if its changes get `revision`, which is `at + 1` or later.
    pub fn effect(&self, request: &Request, at: i64, revision: i64) -> Effect {
        let mut draft = Draft { model: self, at, revision, changes: Vec::new() };
        let answer = draft.run(request);
        draft.changes.sort_by(|a, b| a.key().cmp(b.key()));
        Effect { changes: draft.changes, answer }
    }
}

fn item_of(versions: &[Version], at: i64) -> Option<&Item> {
    let known = versions.partition_point(|version| version.modified <= at);
    versions[..known].last()?.item.as_ref()
}

/// One revision in the making: a transaction sees what it has done so far.
struct Draft<'a> {
    model: &'a Model,
    at: i64,
    revision: i64,
    changes: Vec<Change>,
}

impl Draft<'_> {
    fn get(&self, key: &str) -> Option<Item> {
        match self.changes.iter().rev().find(|change| change.key() == key) {
            Some(Change::Put(item)) => Some(item.clone()),
            Some(Change::Delete(_)) => None,
            None => self.model.item(key, self.at).cloned(),
        }
    }

    fn range(&self, keys: &Keys, at: i64) -> Vec<Item> {
        let mut found: BTreeMap<&str, Item> =
            self.model.items(keys, at).map(|item| (item.key.as_str(), item.clone())).collect();
        for change in self.changes.iter().filter(|change| has(keys, change.key())) {
            match change {
                Change::Put(item) => drop(found.insert(&item.key, item.clone())),
                Change::Delete(key) => drop(found.remove(key.as_str())),
            }
        }
        found.into_values().collect()
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Modified { key, is } => self.get(key).map_or(0, |item| item.modified) == *is,
            Condition::Created { key, is } => self.get(key).map_or(0, |item| item.created) == *is,
            Condition::Value { key, is } => self.get(key).is_some_and(|item| item.value == *is),
        }
    }

    fn run(&mut self, request: &Request) -> Response {
        match request {
            Request::Put { key, value, lease } => {
                let (created, version) = match self.get(key) {
                    _ if self.model.plain => (0, 0),
                    None => (self.revision, 1),
                    Some(item) => (item.created, item.version + 1),
                };
                let (key, value, modified) = (key.clone(), value.clone(), self.revision);
                self.changes.push(Change::Put(Item { key, value, created, modified, version, lease: *lease }));
                Response::Put
            }
            Request::Delete(keys) => {
                let gone = self.range(keys, self.at);
                let count = i64::try_from(gone.len()).unwrap_or(i64::MAX);
                self.changes.extend(gone.into_iter().map(|item| Change::Delete(item.key)));
                Response::Deleted(count)
            }
            Request::Get { keys, revision, .. } => {
                let at = if *revision > 0 { *revision } else { self.at };
                Response::Items(self.range(keys, at))
            }
            Request::Txn { when, then, otherwise } => {
                let held = when.iter().all(|condition| self.holds(condition));
                let branch = if held { then } else { otherwise };
                Response::Txn { held, answers: branch.iter().map(|request| self.run(request)).collect() }
            }
            Request::Revoke { lease } => {
                self.changes = self.model.without_lease(*lease, self.at);
                Response::Revoked
            }
            // Lease responses depend on time, which the checker verifies separately.
            Request::Grant { seconds, .. } => Response::Lease(*seconds),
            Request::Renew { .. } => Response::Lease(0),
            Request::Compact { .. } => Response::Compacted,
        }
    }
}

fn has(keys: &Keys, key: &str) -> bool {
    match keys.end.as_deref() {
        None => key == keys.key,
        Some("\0") => key >= keys.key.as_str(),
        Some(end) => key >= keys.key.as_str() && key < end,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Request {
        Request::Put { key: key.into(), value: value.into(), lease: 0 }
    }

    fn one(key: &str) -> Keys {
        Keys { key: key.into(), end: None }
    }

    fn all() -> Request {
        Request::Get { keys: Keys { key: "\0".into(), end: Some("\0".into()) }, revision: 0, serializable: false }
    }

    fn step(model: &mut Model, request: &Request) -> Response {
        let at = model.newest();
        let effect = model.effect(request, at, at + 1);
        if !effect.changes.is_empty() {
            model.apply(at + 1, &effect.changes);
        }
        effect.answer
    }

    fn shown(response: &Response) -> String {
        let Response::Items(items) = response else { panic!("no items: {response:?}") };
        let text =
            |item: &Item| format!("{}={} {}/{}/{}", item.key, item.value, item.created, item.modified, item.version);
        items.iter().map(text).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn keys_have_revisions_and_versions() {
        let mut model = Model::empty(1);
        for (key, value) in [("a", "1"), ("b", "1"), ("a", "2")] {
            step(&mut model, &put(key, value));
        }
        assert_eq!(shown(&step(&mut model, &all())), "a=2 2/4/2, b=1 3/3/1");
        assert_eq!(step(&mut model, &Request::Delete(one("a"))), Response::Deleted(1));
        assert_eq!(step(&mut model, &Request::Delete(one("a"))), Response::Deleted(0));
        step(&mut model, &put("a", "3"));
        assert_eq!(shown(&step(&mut model, &all())), "a=3 6/6/1, b=1 3/3/1");
        assert_eq!(shown(&model.effect(&all(), 3, 4).answer), "a=1 2/2/1, b=1 3/3/1");
    }

    #[test]
    fn a_transaction_sees_its_own_changes_and_is_one_revision() {
        let mut model = Model::empty(1);
        step(&mut model, &put("a", "1"));
        let condition = |is| vec![Condition::Modified { key: "a".into(), is }];
        let txn = |is| Request::Txn {
            when: condition(is),
            then: vec![put("b", "2"), Request::Delete(one("a")), all()],
            otherwise: vec![all()],
        };
        let Response::Txn { held: true, answers } = step(&mut model, &txn(2)) else { panic!("it holds") };
        assert_eq!((shown(&answers[2]), model.newest()), ("b=2 3/3/1".to_owned(), 3));
        let Response::Txn { held: false, answers } = step(&mut model, &txn(2)) else { panic!("it does not hold") };
        assert_eq!((shown(&answers[0]), model.newest()), ("b=2 3/3/1".to_owned(), 3));
    }

    #[test]
    fn old_states_are_forgotten_and_later_ones_stay_right() {
        let mut model = Model::empty(1);
        for number in 0..5000 {
            step(&mut model, &put(&format!("k{}", number % 7), &number.to_string()));
            step(&mut model, &Request::Delete(one(&format!("k{}", number % 5))));
            model.forget(model.newest() - 20);
        }
        assert!(model.versions < 3000 && model.keys.len() <= 7, "{}", model.versions);
        let newest = model.newest();
        let before = shown(&model.effect(&all(), newest - 20, newest).answer);
        model.forget(newest - 20);
        assert_eq!(shown(&model.effect(&all(), newest - 20, newest).answer), before);
        assert!(model.knows(newest - 20) && !model.knows(newest - 21) && !model.knows(newest + 1));
    }
}
