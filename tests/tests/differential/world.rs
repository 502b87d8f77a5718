//! The generator's model of the reference: enough to target revisions, keys, leases and watches that exist, or nearly.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pintle_proto::mvccpb::event::EventType;
use pintle_proto::mvccpb::{Event, KeyValue};

use super::permitted::Reference;
use super::step::{Call, Response};

pub struct World {
    pub reference: Reference,
    pub revision: i64,
    pub compacted: i64,
    /// Every revision that was compacted at.
    pub compactions: BTreeSet<i64>,
    /// Up to here [`Self::history`] and [`Self::keys`] are known.
    pub synced: i64,
    /// All events; a watch may start anywhere in them.
    pub history: Vec<Event>,
    /// Keys as they were at [`Self::synced`], and what single puts did since.
    pub keys: BTreeMap<Bytes, KeyValue>,
    pub leases: BTreeSet<i64>,
    /// How many leases the server chose the id of.
    pub chosen: i64,
    /// Ids of the watches of each stream.
    pub watches: BTreeSet<(usize, i64)>,
    /// Keys that a lock or an election returned, with their leases.
    pub owned: Vec<Owned>,
    pub auth_enabled: bool,
}

/// A key of an owner, as locks and elections make them.
#[derive(Clone, Debug)]
pub struct Owned {
    pub name: Bytes,
    pub key: Bytes,
    pub revision: i64,
    pub lease: i64,
}

impl World {
    pub fn new(reference: Reference) -> Self {
        Self {
            reference,
            revision: 1,
            compacted: 0,
            compactions: BTreeSet::new(),
            synced: 1,
            history: Vec::new(),
            keys: BTreeMap::new(),
            leases: BTreeSet::new(),
            chosen: 0,
            watches: BTreeSet::new(),
            owned: Vec::new(),
            auth_enabled: false,
        }
    }

    pub fn learn(&mut self, call: &Call, response: &mut Response) {
        if let Some(header) = response.header() {
            self.revision = self.revision.max(header.revision);
        }
        match (call, response) {
            (Call::Put(request), Response::Put(_)) => {
                let revision = self.revision;
                let known = self.keys.entry(request.key.clone()).or_default();
                if known.version == 0 {
                    known.create_revision = revision;
                }
                known.key = request.key.clone();
                known.mod_revision = revision;
                known.version += 1;
                if !request.ignore_value {
                    known.value = request.value.clone();
                }
            }
            (Call::Compact(request), Response::Compact(_)) => {
                self.compacted = request.revision;
                self.compactions.insert(request.revision);
            }
            (Call::Grant(request), Response::Grant(granted)) => {
                self.leases.insert(granted.id);
                self.chosen += i64::from(request.id == 0);
            }
            (Call::Revoke(request), Response::Revoke(_)) => {
                self.leases.remove(&request.id);
                self.owned.retain(|owned| owned.lease != request.id);
            }
            (Call::Lock(request), Response::Lock(locked)) => {
                let (name, key) = (request.name.clone(), locked.key.clone());
                self.owned.push(Owned { name, key, revision: self.revision, lease: request.lease });
            }
            (Call::Campaign(request), Response::Campaign(won)) => {
                if let Some(leader) = &won.leader {
                    let (name, key) = (leader.name.clone(), leader.key.clone());
                    self.owned.push(Owned { name, key, revision: leader.rev, lease: request.lease });
                }
            }
            (Call::AuthEnable(_), Response::AuthEnable(_)) => self.auth_enabled = true,
            (Call::AuthDisable(_), Response::AuthDisable(_)) => self.auth_enabled = false,
            _ => (),
        }
    }

    /// Events that came by the watch on everything.
    pub fn happened(&mut self, events: Vec<Event>) {
        for event in events {
            let Some(kv) = &event.kv else { continue };
            self.synced = self.synced.max(kv.mod_revision);
            match event.r#type() {
                EventType::Put => self.keys.insert(kv.key.clone(), kv.clone()),
                EventType::Delete => self.keys.remove(&kv.key),
            };
            if event.r#type() == EventType::Delete {
                // Events lag behind responses, so the key may have been acquired again since.
                self.owned.retain(|owned| owned.key != kv.key || owned.revision > kv.mod_revision);
            }
            self.history.push(event);
        }
    }

    pub fn watching(&mut self, stream: usize, watch_id: i64) {
        self.watches.insert((stream, watch_id));
    }

    pub fn stopped(&mut self, stream: usize, watch_id: i64) {
        self.watches.remove(&(stream, watch_id));
    }
}

#[test]
fn late_event_of_an_unlock_does_not_release_the_next_holder() {
    let key = Bytes::from("lock/1");
    let deletion = |revision: i64| Event {
        r#type: EventType::Delete.into(),
        kv: Some(KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() }),
        prev_kv: None,
    };
    let mut world = World::new(Reference::V3_5);
    world.owned.push(Owned { name: "lock".into(), key: key.clone(), revision: 4, lease: 1 });

    world.happened(vec![deletion(3)]);
    assert_eq!(world.owned.len(), 1);

    world.happened(vec![deletion(5)]);
    assert!(world.owned.is_empty());
}
