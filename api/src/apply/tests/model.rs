//! Random appliers and updaters against a model that tracks only each leaf's value and owners.

use std::collections::{BTreeMap, BTreeSet};

use pintle_base::rng;
use serde_json::{Value, json};

use super::State;

type Leaves = BTreeMap<String, u64>;

/// Leaves are the members of a map and the elements of a set; those have no value of their own (0).
#[derive(Default)]
struct Model {
    values: Leaves,
    owned: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Model {
    fn take(&mut self, manager: &str, leaf: &str) {
        for (_, leaves) in self.owned.iter_mut().filter(|(other, _)| **other != manager) {
            leaves.remove(leaf);
        }
    }

    fn update(&mut self, manager: &'static str, new: &Leaves) {
        let changed: Vec<String> =
            new.iter().filter(|(k, v)| self.values.get(*k) != Some(v)).map(|(k, _)| k.clone()).collect();
        self.owned.values_mut().for_each(|leaves| leaves.retain(|leaf| new.contains_key(leaf)));
        changed.iter().for_each(|leaf| self.take(manager, leaf));
        self.owned.entry(manager).or_default().extend(changed);
        self.values = new.clone();
    }

    /// Returns false if the apply conflicts with other managers.
    fn apply(&mut self, manager: &'static str, config: &Leaves, force: bool) -> bool {
        let differs = |leaf: &String| self.values.get(leaf).is_some_and(|value| *value != config[leaf]);
        let is_owned =
            |leaf: &String| self.owned.iter().any(|(other, leaves)| *other != manager && leaves.contains(leaf));
        let lost: Vec<String> = config.keys().filter(|leaf| differs(leaf)).cloned().collect();
        if !force && lost.iter().any(is_owned) {
            return false;
        }
        lost.iter().for_each(|leaf| self.take(manager, leaf));
        let last = self.owned.insert(manager, config.keys().cloned().collect()).unwrap_or_default();
        for leaf in last {
            if !self.owned.values().any(|leaves| leaves.contains(&leaf)) {
                self.values.remove(&leaf);
            }
        }
        self.values.extend(config.clone());
        true
    }
}

/// The object that has these leaves, and a text that nobody touches.
fn object(leaves: &Leaves) -> Value {
    let (mut map, mut set) = (serde_json::Map::new(), Vec::new());
    for (leaf, value) in leaves {
        match leaf.strip_prefix("set") {
            Some(element) => set.push(Value::from(element.parse::<u64>().expect("a number"))),
            None => drop(map.insert(leaf.clone(), value.to_string().into())),
        }
    }
    let mut object = json!({"text": "t"});
    if !map.is_empty() {
        object["map"] = map.into();
    }
    if !set.is_empty() {
        object["set"] = set.into();
    }
    object
}

fn leaves(object: &Value) -> Leaves {
    let map = object["map"].as_object().into_iter().flatten();
    let map =
        map.map(|(key, value)| (key.clone(), value.as_str().and_then(|text| text.parse().ok()).expect("a value")));
    let set = object["set"].as_array().into_iter().flatten().map(|element| (format!("set{element}"), 0));
    map.chain(set).collect()
}

fn owned(state: &State) -> BTreeMap<String, BTreeSet<String>> {
    let managers = super::Managers::read(&state.managed).expect("valid");
    let mut owned = BTreeMap::new();
    for manager in managers.list {
        let mut found = BTreeSet::new();
        manager.fields().visit(&mut Vec::new(), &mut |path| {
            if let [parent, leaf] = path {
                let (parent, leaf) = (parent.to_string(), leaf.to_string());
                let name = leaf.trim_matches(['.', '[', '=', ']']);
                found.insert(if parent == ".set" { format!("set{name}") } else { name.to_owned() });
            }
        });
        if !found.is_empty() {
            owned.insert(manager.identity.name.into_owned(), found);
        }
    }
    owned
}

fn some(most: u64, values: u64) -> Leaves {
    let names = ["a", "b", "c", "d", "e", "set1", "set2", "set3"];
    let chosen = (0..rng::below(most + 1)).map(|_| names[rng::below(names.len() as u64) as usize]);
    chosen.map(|name| (name.to_owned(), if name.starts_with("set") { 0 } else { rng::below(values) })).collect()
}

#[test]
fn random_writers_own_what_the_model_says() {
    for seed in 0..300 {
        rng::seed(seed);
        let (mut state, mut model) = (State::default(), Model::default());
        state.step("update root", &object(&Leaves::new())).expect("created");
        for step in 0..30 {
            let about = format!("seed {seed}, step {step}");
            if rng::below(3) == 0 {
                let manager = ["u", "v"][rng::below(2) as usize];
                let mut new = model.values.clone();
                new.retain(|_, _| rng::below(4) > 0);
                new.extend(some(2, 3));
                state.step(&format!("update {manager}"), &object(&new)).expect("updated");
                model.update(manager, &new);
            } else {
                let (manager, force) = (["x", "y", "z"][rng::below(3) as usize], rng::below(3) == 0);
                let config = some(5, 3);
                let mut wanted = object(&config);
                wanted.as_object_mut().expect("an object").remove("text");
                let verb = if force { "force" } else { "apply" };
                let done = state.step(&format!("{verb} {manager}"), &wanted).is_ok();
                assert_eq!(done, model.apply(manager, &config, force), "{about}: {wanted}");
            }
            assert_eq!(leaves(state.object.as_ref().expect("an object")), model.values, "{about}");
            let want = model.owned.iter().filter(|(_, leaves)| !leaves.is_empty());
            let want: BTreeMap<String, _> = want.map(|(name, leaves)| ((*name).to_owned(), leaves.clone())).collect();
            assert_eq!(owned(&state), want, "{about}");
        }
    }
}
