//! A model of a cluster and its servers under random faults. The servers use the real recorder, upload order, resumption
//! and retention; Raft, the store and the disks are models.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pintle_backup::changes::Change;
use pintle_backup::name::{BackupName, KeysName, Kind, Origin};
use pintle_base::rng;

use crate::backup::name::FileName;
use crate::backup::plan::{self, Budget, Retention};
use crate::backup::recorder::{Mark, Recorder, timestamp};
use crate::backup::uploads::Queue;
use crate::simulation::{one_in, pick};

pub const CLUSTER: u32 = 7;
pub const START: i64 = 1_800_000_000_000;
pub const REVOKED: &str = "/pintle/cluster/revoked/";
const SERVERS: [&str; 3] = ["a", "b", "c"];
const STEP_MILLIS: i64 = 250;
/// How long the store retains old revisions.
const COMPACTION_MILLIS: i64 = 300_000;

/// A value begins with the generation of the key that encrypts it, and a colon.
pub type State = BTreeMap<String, String>;
pub type Files = BTreeMap<FileName, Content>;

#[derive(Clone, PartialEq)]
pub struct Keys {
    pub generation: u64,
    pub revoked: BTreeMap<String, u64>,
}

#[derive(Clone)]
pub enum Content {
    Backup(State, Keys),
    Segment(Vec<u8>),
    Keys(Keys),
}

pub struct Commit {
    pub time: i64,
    /// `None` for a heartbeat, which is not recorded.
    write: Option<(String, Option<String>)>,
}

pub struct History {
    pub id: u64,
    pub started: i64,
    pub first_revision: i64,
    initial: State,
    /// The commit at index `i` has the revision `first_revision + i + 1`.
    pub log: Vec<Commit>,
}

impl History {
    fn revision(&self) -> i64 {
        self.first_revision + self.log.len() as i64
    }

    pub fn revision_at(&self, time: i64) -> i64 {
        self.first_revision + self.log.partition_point(|commit| commit.time <= time) as i64
    }

    pub fn state(&self, revision: i64) -> State {
        let mut state = self.initial.clone();
        for (key, value) in self.commits(self.first_revision, revision).filter_map(|(_, it)| it.write.clone()) {
            match value {
                Some(value) => state.insert(key, value),
                None => state.remove(&key),
            };
        }
        state
    }

    fn commits(&self, after: i64, last: i64) -> impl Iterator<Item = (i64, &Commit)> {
        let range = (after - self.first_revision) as usize..(last - self.first_revision) as usize;
        (after + 1..).zip(&self.log[range])
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Health {
    Up,
    /// Applies changes only now and then.
    Slow,
    Partitioned,
    Down,
}

struct Server {
    origin: Origin,
    health: Health,
    applied: i64,
    recording: Option<(Recorder, Budget)>,
    /// A linearizable read that waits for the server to apply its revision.
    read: Option<Mark>,
    shipped: Option<Keys>,
    directory: Files,
    pending: BTreeSet<FileName>,
}

/// The servers of one history.
struct Cluster {
    history: History,
    keys: Keys,
    servers: Vec<Server>,
    leaderless_until: i64,
}

pub struct World {
    pub now: i64,
    pub bucket: Files,
    /// Those that have ended.
    past: Vec<History>,
    production: Cluster,
    /// A restored copy that shares the bucket, as after a restore that was forced beside the old servers.
    copy: Option<Cluster>,
    pub has_had_copy: bool,
    is_bucket_up: bool,
    retention: Retention,
    /// The highest revision that a restore has begun at.
    last_start: i64,
}

impl World {
    pub fn new() -> Self {
        let retention = Retention {
            interval: Duration::from_secs(120),
            keep: [1, 3, 10][pick(3)],
            history: Duration::from_secs([60, 86_400][pick(2)]),
            history_bytes: [2000, 1 << 30, 1 << 30][pick(3)],
        };
        let history = History { id: 1, started: START, first_revision: 1, initial: State::new(), log: Vec::new() };
        let keys = Keys { generation: 0, revoked: BTreeMap::new() };
        Self {
            now: START,
            bucket: Files::new(),
            past: Vec::new(),
            production: Cluster::new(history, keys, &SERVERS),
            copy: None,
            has_had_copy: false,
            is_bucket_up: true,
            retention,
            last_start: 0,
        }
    }

    pub fn histories(&self) -> impl Iterator<Item = &History> {
        self.past.iter().chain([&self.production.history]).chain(self.copy.iter().map(|copy| &copy.history))
    }

    pub fn production_history(&self) -> u64 {
        self.production.history.id
    }

    pub fn directories(&self) -> Vec<&Files> {
        self.production.servers.iter().map(|server| &server.directory).collect()
    }

    /// One random event, and some time after it.
    pub fn step(&mut self) {
        let index = pick(SERVERS.len());
        let now = self.now;
        match pick(100) {
            0..4 => self.production.leaderless_until = now + 200 + pick(12_000) as i64,
            4..7 => self.production.stop(index, one_in(2), now, self.retention),
            7..9 => self.production.servers[index].health = Health::Partitioned,
            9..11 => self.production.servers[index].health = Health::Slow,
            11..26 => self.production.servers[index].health = Health::Up,
            26..28 => self.is_bucket_up = false,
            28..34 => self.is_bucket_up = true,
            34..37 => self.production.rotate(now),
            37..39 => self.production.revoke(now),
            39..42 => self.production.save(index, Kind::Scheduled, now, self.retention),
            42 if one_in(2) => self.production.lose_disk(index),
            43 => self.restore(),
            44 if one_in(3) => self.start_copy(),
            45..47 => self.past.extend(self.copy.take().map(|copy| copy.history)),
            _ => self.production.write(now),
        }
        if let Some(copy) = &mut self.copy {
            copy.write(now);
        }

        let pause = match pick(400) {
            0 => 4_000_000,
            1..12 => pick(200_000),
            _ => pick(3000),
        };
        self.run_for(pause as i64);
    }

    pub fn run_for(&mut self, millis: i64) {
        let end = self.now + millis;
        while self.now < end {
            // Long pauses have no writes, and need no fine steps.
            let step = if end - self.now > 10_000 { 2000 } else { STEP_MILLIS };
            self.now += 1 + pick(step as usize) as i64;
            for cluster in [&mut self.production].into_iter().chain(&mut self.copy) {
                cluster.advance(self.now, self.retention);
                if self.is_bucket_up {
                    cluster.upload(&mut self.bucket, self.now, self.retention);
                }
            }
        }
    }

    /// Takes over with the state of an earlier moment, on the same machines.
    fn restore(&mut self) {
        for index in 0..SERVERS.len() {
            self.production.stop(index, one_in(2), self.now, self.retention);
        }
        self.now += 5000 + pick(60_000) as i64;

        let mut restored = Cluster::new(self.branch(), self.production.keys.clone(), &SERVERS);
        for (new, old) in restored.servers.iter_mut().zip(&mut self.production.servers) {
            new.directory = std::mem::take(&mut old.directory);
            new.pending = std::mem::take(&mut old.pending);
        }
        self.past.push(std::mem::replace(&mut self.production, restored).history);
    }

    fn start_copy(&mut self) {
        let name = ["a", "test"][pick(2)];
        let copy = Cluster::new(self.branch(), self.production.keys.clone(), &[name]);
        self.past.extend(self.copy.replace(copy).map(|copy| copy.history));
        self.has_had_copy = true;
    }

    fn branch(&mut self) -> History {
        let parent = &self.production.history;
        let mut initial = parent.state(parent.first_revision + pick(parent.log.len() + 1) as i64);
        // A restore encrypts everything with the newest key.
        for value in initial.values_mut() {
            if let Some((_, rest)) = value.split_once(':') {
                *value = format!("{}:{rest}", self.production.keys.generation);
            }
        }
        for (user, until) in &self.production.keys.revoked {
            initial.insert(format!("{REVOKED}{user}"), until.to_string());
        }

        self.last_start += 2_000_000_000;
        History { id: rng::u64(), started: self.now, first_revision: self.last_start, initial, log: Vec::new() }
    }
}

impl Cluster {
    fn new(history: History, keys: Keys, names: &[&str]) -> Self {
        let server = |name: &&str| {
            let mut origin = Origin::new(CLUSTER, name);
            origin.history = Some(history.id);
            Server {
                origin,
                health: Health::Up,
                applied: history.first_revision,
                recording: None,
                read: None,
                shipped: None,
                directory: Files::new(),
                pending: BTreeSet::new(),
            }
        };
        Self { servers: names.iter().map(server).collect(), history, keys, leaderless_until: 0 }
    }

    fn has_leader(&self, now: i64) -> bool {
        let reachable = self.servers.iter().filter(|server| matches!(server.health, Health::Up | Health::Slow));
        now >= self.leaderless_until && reachable.count() > self.servers.len() / 2
    }

    fn commit(&mut self, now: i64, write: Option<(String, Option<String>)>) {
        // After everything that the servers have done at `now`.
        self.history.log.push(Commit { time: now + 1, write });
    }

    fn write(&mut self, now: i64) {
        if self.has_leader(now) {
            let value = format!("{}:{}", self.keys.generation, self.history.revision());
            self.commit(now, Some((format!("key-{}", pick(8)), (!one_in(4)).then_some(value))));
        }
    }

    /// Replaces the encryption key, rewrites every value, and forgets the old key.
    fn rotate(&mut self, now: i64) {
        if !self.has_leader(now) {
            return;
        }
        self.keys.generation += 1;
        // As in the manual, every running server has the key before the first write with it.
        for index in 0..self.servers.len() {
            if self.servers[index].recording.is_some() {
                self.ship_keys(index, now);
            }
        }
        for (key, value) in self.history.state(self.history.revision()) {
            if let Some((_, rest)) = value.split_once(':') {
                self.commit(now, Some((key, Some(format!("{}:{rest}", self.keys.generation)))));
            }
        }
    }

    fn revoke(&mut self, now: i64) {
        if self.has_leader(now) {
            let user = format!("user-{}", pick(3));
            self.keys.revoked.insert(user.clone(), now.unsigned_abs());
            self.commit(now, Some((format!("{REVOKED}{user}"), Some(now.to_string()))));
        }
    }

    fn stop(&mut self, index: usize, is_clean: bool, now: i64, retention: Retention) {
        if let Some((recorder, _)) = self.servers[index].recording.as_mut().filter(|_| is_clean) {
            recorder.close(now);
            self.write_segments(index, now, retention);
        }
        let server = &mut self.servers[index];
        server.health = Health::Down;
        server.recording = None;
        server.read = None;
    }

    fn lose_disk(&mut self, index: usize) {
        let server = &mut self.servers[index];
        server.recording = None;
        server.shipped = None;
        server.directory.clear();
        server.pending.clear();
    }

    fn advance(&mut self, now: i64, retention: Retention) {
        let has_leader = self.has_leader(now);
        for index in 0..self.servers.len() {
            let health = self.servers[index].health;
            let is_connected = has_leader && matches!(health, Health::Up | Health::Slow);
            if is_connected && (health == Health::Up || one_in(40)) {
                self.apply(index, now, retention);
            }

            let revision = self.history.revision();
            let server = &mut self.servers[index];
            if let Some((recorder, _)) = &mut server.recording {
                if is_connected && server.read.is_none() && one_in(3) {
                    server.read = Some(Mark { started: now, revision, clock_epoch: 0 });
                }
                if let Some(mark) = server.read.take_if(|mark| mark.revision <= server.applied) {
                    recorder.mark(mark, now);
                }
                recorder.tick(now);
                self.write_segments(index, now, retention);
            }
        }
        if has_leader && one_in(20) {
            self.commit(now, None);
        }
    }

    fn apply(&mut self, index: usize, now: i64, retention: Retention) {
        let revision = self.history.revision();
        let compacted = self.history.revision_at(now - COMPACTION_MILLIS);
        let server = &mut self.servers[index];
        server.applied = revision;
        server.recording.take_if(|(recorder, _)| recorder.revision() < compacted);

        if server.recording.is_none() {
            let position = plan::resume(&sizes(&server.directory), &server.origin, compacted..=revision);
            let (from, bytes) = position.map_or((revision, 0), |it| (it.revision, it.bytes_since_backup));
            let recorder = Recorder::new(server.origin.clone(), from, now);
            server.recording = Some((recorder, Budget::new(retention.history_bytes, bytes)));
            if position.is_none() {
                self.save(index, Kind::Scheduled, now, retention);
            }
        }

        let Some((recorder, _)) = &mut self.servers[index].recording else { return };
        for (revision, commit) in self.history.commits(recorder.revision(), revision) {
            let change =
                |(key, value): (String, Option<String>)| Change::new(revision, 0, key.into(), value.map(Into::into));
            recorder.receive(commit.write.clone().map(change), revision, now);
        }
    }

    fn write_segments(&mut self, index: usize, now: i64, retention: Retention) {
        while let Some(segment) = self.servers[index].recording.as_mut().and_then(|(it, _)| it.take_closed()) {
            self.ship_keys(index, now);
            let server = &mut self.servers[index];
            let bytes = segment.payload.len() as u64;
            server.add(FileName::Segment(segment.name), Content::Segment(segment.payload));

            let Some((_, budget)) = &mut server.recording else { return };
            budget.record(bytes);
            let Some(upkeep) = budget.upkeep(Duration::from_millis((now - START).unsigned_abs())) else { continue };
            if upkeep.needs_backup {
                self.save(index, Kind::Scheduled, now, retention);
            }
            let server = &mut self.servers[index];
            prune_changes(&mut server.directory, &server.origin, now, retention);
        }
    }

    fn ship_keys(&mut self, index: usize, now: i64) {
        let server = &mut self.servers[index];
        if server.shipped.as_ref() != Some(&self.keys) {
            let name = KeysName::new(timestamp(now), self.history.revision(), server.origin.clone());
            server.add(FileName::Keys(name), Content::Keys(self.keys.clone()));
            server.shipped = Some(self.keys.clone());
        }
    }

    fn save(&mut self, index: usize, kind: Kind, now: i64, retention: Retention) {
        let is_current = self.servers[index].applied == self.history.revision();
        if !self.has_leader(now) || !is_current || !matches!(self.servers[index].health, Health::Up | Health::Slow) {
            return;
        }
        self.ship_keys(index, now);

        let server = &mut self.servers[index];
        let mut name = BackupName::new(timestamp(now + 250), kind, server.origin.clone());
        name.revision = Some(server.applied);
        server.add(
            FileName::Backup(name.clone()),
            Content::Backup(self.history.state(server.applied), self.keys.clone()),
        );
        prune_backups(&mut server.directory, &name, retention);
    }

    /// Uploads the next files of each queue. Some uploads fail.
    fn upload(&mut self, bucket: &mut Files, now: i64, retention: Retention) {
        for server in self.servers.iter_mut().filter(|server| server.health != Health::Down) {
            let next = [Queue::Backups, Queue::Changes].map(|queue| queue.next_files(&server.pending));
            for name in next.into_iter().flatten().filter(|_| !one_in(4)) {
                server.pending.remove(&name);
                let Some(content) = server.directory.get(&name) else { continue };
                bucket.insert(name.clone(), content.clone());
                if let FileName::Backup(backup) = &name {
                    prune_backups(bucket, backup, retention);
                    prune_changes(bucket, &server.origin, now, retention);
                }
            }
        }
    }
}

impl Server {
    fn add(&mut self, name: FileName, content: Content) {
        self.pending.insert(name.clone());
        self.directory.insert(name, content);
    }
}

fn sizes(files: &Files) -> Vec<(FileName, u64)> {
    let size = |content: &Content| if let Content::Segment(payload) = content { payload.len() as u64 } else { 0 };
    files.iter().map(|(name, content)| (name.clone(), size(content))).collect()
}

fn prune_changes(files: &mut Files, origin: &Origin, now: i64, retention: Retention) {
    for name in plan::expired_changes(&sizes(files), origin, timestamp(now), retention) {
        files.remove(&name);
    }
}

fn prune_backups(files: &mut Files, latest: &BackupName, retention: Retention) {
    let backup = |name: &FileName| if let FileName::Backup(backup) = name { Some(backup.clone()) } else { None };
    let all: Vec<BackupName> = files.keys().filter_map(backup).collect();
    for name in plan::expired_backups(&all, latest, retention) {
        files.remove(&FileName::Backup(name));
    }
}
