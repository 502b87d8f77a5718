//! Violations of the workloads' invariants: the first of each invariant, and the number of later ones.

use std::collections::BTreeMap;

use crate::describe::count;

#[derive(Default)]
pub struct Findings(BTreeMap<&'static str, (String, u64)>);

impl Findings {
    pub fn add(&mut self, invariant: &'static str, text: String) {
        self.0.entry(invariant).and_modify(|(_, later)| *later += 1).or_insert((text, 0));
    }

    pub fn sentences(&self) -> Vec<String> {
        let sentence = |(text, later): &(String, u64)| match later {
            0 => text.clone(),
            later => format!("{text} (and {})", count(*later, "similar finding")),
        };
        self.0.values().map(sentence).collect()
    }
}
