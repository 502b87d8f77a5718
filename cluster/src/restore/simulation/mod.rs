//! Restores random moments from the files of a simulated cluster, some of them damaged, and compares with the model.
//!
//! The files are real, and so is everything that reads them. Only their snapshots are JSON instead of a database.

mod world;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use pintle_backup::{Secret, Target, archive};
use pintle_base::rng;
use serde_json::json;

use self::world::{CLUSTER, Content, Files, Keys, REVOKED, START, State, World};
use super::lookup::Found;
use super::recover::{NewestKeys, Recovery, Wanted};
use crate::backup::catalogue::{HistoryId, Moment};
use crate::backup::copies::{Copies, Location};
use crate::backup::file;
use crate::backup::name::FileName;
use crate::backup::recorder::timestamp;
use crate::bundle::{Bundle, ENCRYPTION};
use crate::data_dir::Scratch;
use crate::simulation::{one_in, pick};

/// What the manual promises.
const MAX_AGE_MILLIS: i64 = 10_000;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Restored,
    Refused,
}

#[tokio::test]
async fn restore_equals_the_model_or_refuses_a_moment_that_is_not_offered() {
    run(0..40).await;
}

#[tokio::test]
async fn thousand_restores_equal_the_model() {
    run(1000..2000).await;
}

async fn run(seeds: Range<u64>) {
    let mut outcomes = Vec::new();
    for seed in seeds {
        rng::seed(seed);
        outcomes.push(case(seed).await);
    }

    // A catalogue that offered nothing would satisfy every case.
    let restored = outcomes.iter().filter(|outcome| **outcome == Outcome::Restored).count();
    println!("{restored} of {} moments were restored", outcomes.len());
    assert!(restored * 2 > outcomes.len() && restored < outcomes.len(), "{restored} were restored");
}

async fn case(seed: u64) -> Outcome {
    let mut world = World::new();
    let mut moments = Vec::new();
    for _ in 0..20 + pick(150) {
        moments.push(world.now);
        world.step();
    }
    let moment = match pick(10) {
        0 => Moment::Latest,
        1 => Moment::At(timestamp(START - 5000 + pick((world.now - START) as usize + 10_000) as i64)),
        _ => Moment::At(timestamp(moments[pick(moments.len())] + pick(3000) as i64 - 1000)),
    };

    // As on a new machine, on a stopped server, and in the running cluster.
    let directories = world.directories();
    let sources = match pick(4) {
        0 => vec![&world.bucket],
        1 => vec![directories[pick(3)]],
        2 => vec![directories[pick(3)], &world.bucket],
        _ => [directories, vec![&world.bucket]].concat(),
    };
    let damage_rate = [0, 0, 50, 8][pick(4)];
    let root = tempfile::tempdir().expect("tempdir");
    let mut locations = Vec::new();
    for (index, files) in sources.iter().enumerate() {
        let directory = root.path().join(index.to_string());
        write_files(&directory, files, damage_rate);
        locations.push(Location::Target(Target::Directory(directory)));
    }
    let scratch = Scratch::new(root.path().join("scratch")).expect("scratch");

    let mut checked = open(&locations, &scratch).await;
    checked.find_damage().await.expect("checked");
    let catalogue = checked.copies.catalogue(CLUSTER);
    let offering: BTreeSet<HistoryId> = match moment {
        Moment::At(time) => catalogue.intervals().iter().filter(|it| it.contains(time)).map(|it| it.history).collect(),
        Moment::Latest => catalogue.plan(moment, None).map(|plan| plan.history).into_iter().collect(),
    };

    let mut recovery = open(&locations, &scratch).await;
    let mut result = recovery.find_with_keys(&Wanted::Moment(moment), &|_| true).await;
    if result.as_ref().is_err_and(|error| error.to_string().contains("ran at the same time")) {
        assert!(world.has_had_copy, "seed {seed}: only one history ran at a time");
        recovery.history = Some(offering.first().copied().unwrap_or(HistoryId(world.production_history())));
        result = recovery.find_with_keys(&Wanted::Moment(moment), &|_| true).await;
    }

    match result {
        Ok((found, keys)) => {
            let state = restored_state(&recovery.base_path(), &found);
            check_state(seed, &world, moment, &found, &state);
            check_keys(seed, &state, &keys, &checked, &sources, world.has_had_copy);
            if let (Moment::Latest, Ok(plan)) = (moment, catalogue.plan(moment, recovery.history)) {
                assert_eq!(found.point.revision, plan.revision, "seed {seed}: later changes are intact");
            }
            Outcome::Restored
        }
        Err(error) => {
            // With all its files damaged, the newest history has left the catalogue.
            let is_undone = damage_rate > 0 && error.to_string().starts_with("the newest history");
            assert!(offering.is_empty() || is_undone, "seed {seed}: {moment:?} is offered, but: {error:#}");
            Outcome::Refused
        }
    }
}

fn check_state(seed: u64, world: &World, moment: Moment, found: &Found, state: &State) {
    let history = world.histories().find(|history| history.id == found.point.history.0).expect("a real history");
    assert_eq!(*state, history.state(found.point.revision), "seed {seed}: the cluster never had this state");

    let Moment::At(time) = moment else { return };
    let time = time.as_millisecond();
    assert!(history.started <= time, "seed {seed}: the history began later");
    assert!(found.point.revision <= history.revision_at(time), "seed {seed}: the state is from after the moment");

    let revisions = history.revision_at(time - MAX_AGE_MILLIS)..=history.revision_at(time);
    assert!(revisions.into_iter().any(|it| history.state(it) == *state), "seed {seed}: the state is too old");
}

fn check_keys(
    seed: u64,
    state: &State,
    newest: &NewestKeys,
    checked: &Recovery<'_>,
    sources: &[&Files],
    has_had_copy: bool,
) {
    let generation = |bundle: &Bundle| bundle.files[ENCRYPTION].parse::<u64>().expect("a generation");
    let known: BTreeSet<u64> = newest.bundles.iter().map(generation).collect();

    // A lost record can lose a key. The restore then fails, since it decrypts every object.
    let is_lost = |name: &FileName| matches!(name, FileName::Keys(_)) && checked.copies.holders(name).is_empty();
    if sources.iter().flat_map(|files| files.keys()).any(is_lost) {
        return;
    }
    for (key, value) in state.iter().filter(|(key, _)| !key.starts_with(REVOKED)) {
        let needed: u64 = value.split_once(':').expect("encrypted").0.parse().expect("a generation");
        assert!(known.contains(&needed), "seed {seed}: no key for {key}");
    }

    for content in sources.iter().flat_map(|files| files.values()) {
        let Content::Keys(recorded) = content else { continue };
        // The keys of a copy that ran beside the cluster are not the cluster's.
        let is_newest = has_had_copy || newest.bundles.last().map(generation) >= Some(recorded.generation);
        assert!(is_newest, "seed {seed}: an old key is back");
        for (user, until) in &recorded.revoked {
            assert!(newest.revoked.get(user) >= Some(until), "seed {seed}: {user} is readmitted");
        }
    }
}

async fn open<'a>(locations: &[Location], scratch: &'a Scratch) -> Recovery<'a> {
    let mut copies = Copies::default();
    assert!(copies.add(locations.to_vec()).await.is_empty());
    let mut recovery = Recovery::new(copies, CLUSTER, secret(), scratch);
    recovery.scan = scan;
    recovery
}

fn restored_state(base: &Path, found: &Found) -> State {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let (_, mut state) = read_snapshot(base).expect("unpacked");
    for (key, value) in &found.changes {
        match value {
            Some(value) => state.insert(text(key), text(value)),
            None => state.remove(&text(key)),
        };
    }
    state
}

fn secret() -> Secret {
    Secret::derive(b"key")
}

fn read_snapshot(path: &Path) -> io::Result<(i64, State)> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

fn scan(path: &Path, visit: &mut dyn FnMut(Bytes, Option<Bytes>)) -> io::Result<i64> {
    let (revision, state) = read_snapshot(path)?;
    state.into_iter().for_each(|(key, value)| visit(key.into(), Some(value.into())));
    Ok(revision)
}

/// One file in `damage_rate` is cut or has a flipped bit.
fn write_files(directory: &Path, files: &Files, damage_rate: u64) {
    for name in crate::backup::name::DIRECTORIES {
        std::fs::create_dir_all(directory.join(name)).expect("create");
    }
    for (name, content) in files {
        let mut bytes = encode(name, content);
        if damage_rate > 0 && one_in(damage_rate) {
            let position = pick(bytes.len());
            if one_in(2) {
                bytes.truncate(position);
            } else {
                bytes[position] ^= 1 << pick(8);
            }
        }
        std::fs::write(directory.join(name.to_string()), bytes).expect("write");
    }
}

fn encode(name: &FileName, content: &Content) -> Vec<u8> {
    let bundle = |keys: &Keys| {
        json!({
            "ca-certificate": "", "ca-key": "", "service-account-key": "", "settings": {}, "ports": [1, 2, 3],
            "files": {ENCRYPTION: keys.generation.to_string()}, "listens-on-all-addresses": false,
        })
    };
    let seal = |payload: &[u8]| file::seal(name, &secret(), payload).expect("sealed").to_vec();

    match (name, content) {
        (FileName::Backup(name), Content::Backup(state, keys)) => {
            let manifest = json!({
                "version": "0", "server": name.origin.server, "taken": name.time, "raft-cluster-id": 1,
                "cluster": CLUSTER, "history": name.origin.history, "bundle": bundle(keys),
            });
            let mut writer = archive::Writer::new(Vec::new(), &secret(), manifest.to_string().as_bytes()).expect("new");
            writer.write_all(json!([name.revision, state]).to_string().as_bytes()).expect("write");
            writer.finish().expect("finish")
        }
        (_, Content::Keys(keys)) => {
            seal(json!({"bundle": bundle(keys), "revoked": keys.revoked}).to_string().as_bytes())
        }
        (_, Content::Segment(payload)) => seal(payload),
        (_, Content::Backup(..)) => panic!("{name} is no backup"),
    }
}
