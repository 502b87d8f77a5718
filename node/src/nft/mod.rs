//! A model of nftables tables: their content, the transaction from one content to another, and verification against the
//! kernel.
//!
//! [`crate::proxy`] and [`crate::policies`] each have one table per IP family.
//!
//! Invariant: transactions are atomic.
//!
//! The kernel finds a set by a linear search, and a kernel without preemption keeps its CPU for a whole transaction.
//! Ten thousand sets take half a minute, during which disk writes can hang. So both tables bound their sets, and every
//! `{ … }` in a rule is a set too.

mod cache;
pub(crate) mod ranges;
mod shape;
#[cfg(test)]
pub mod testing;

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use pintle_api::family::Family;
use serde::Deserialize;
use sha2::{Digest, Sha256};

pub use shape::Shape;

#[doc(hidden)]
pub use crate::compat::nft::*;

use crate::limits;
use crate::program::{self, ProgramError};

/// A table, displayed as in nft commands: `ip6 pintle`. A bare name means the IPv4 table, as in nft.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a>(pub Family, pub &'a str);

impl<'a> From<&'a str> for Table<'a> {
    fn from(name: &'a str) -> Self {
        Self(Family::V4, name)
    }
}

impl fmt::Display for Table<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", header(self.0), self.1)
    }
}

impl Table<'_> {
    /// Returns the commands that delete the table, whether it exists or not.
    pub fn removed(self) -> String {
        format!("add table {self}\ndelete table {self}\n")
    }

    /// Returns the commands that leave the table existing and empty.
    pub fn emptied(self) -> String {
        format!("{}add table {self}\n", self.removed())
    }
}

/// Returns nft's keyword for a family and its packet header.
pub fn header(family: Family) -> &'static str {
    family.choose("ip", "ip6")
}

/// Returns nft's address type for a family.
pub fn address_type(family: Family) -> &'static str {
    family.choose("ipv4_addr", "ipv6_addr")
}

/// The families that this kernel has.
pub fn families() -> &'static [Family] {
    if std::path::Path::new("/proc/sys/net/ipv6").exists() { &Family::ALL } else { &[Family::V4] }
}

/// The dynamic part of a table. The owner writes the static sets, chains and maps itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Sets: name to declaration, which cannot change.
    pub sets: BTreeMap<String, &'static str>,
    /// Session affinity sets: name to timeout in seconds. The kernel fills them.
    pub clients: BTreeMap<String, u32>,
    /// Chains: name to rules.
    pub chains: BTreeMap<String, Vec<String>>,
    /// Elements of sets and maps: (set or map, key) to verdict, which is empty in sets.
    pub elements: BTreeMap<(String, String), String>,
}

impl Content {
    /// Returns the commands that add this content to `table`.
    pub fn create<'t>(&self, table: impl Into<Table<'t>>) -> String {
        Self::default().difference(table, self)
    }

    /// Returns the transaction that turns this content into `after`; empty if nothing changes.
    pub fn difference<'t>(&self, table: impl Into<Table<'t>>, after: &Self) -> String {
        let (table, mut text) = (table.into(), String::new());
        let address = address_type(table.0);
        for (name, declaration) in after.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name)) {
            text += &format!("add set {table} {name} {{ {declaration} }}\n");
        }
        for (name, seconds) in after.clients.iter().filter(|(name, _)| !self.clients.contains_key(*name)) {
            // The kernel limits it to 65,535 clients. With an explicit size it would allocate a megabyte at once.
            let declaration = format!("type {address} ; flags dynamic,timeout ; timeout {seconds}s ;");
            text += &format!("add set {table} {name} {{ {declaration} }}\n");
        }
        for name in after.chains.keys().filter(|name| !self.chains.contains_key(*name)) {
            text += &format!("add chain {table} {name}\n");
        }
        for (name, rules) in &after.chains {
            match self.chains.get(name) {
                Some(same) if same == rules => (),
                Some(_) => {
                    text += &format!("flush chain {table} {name}\n");
                    add_rules(table, name, rules, &mut text);
                }
                None => add_rules(table, name, rules, &mut text),
            }
        }
        let gone = |set: &String| self.sets.contains_key(set) && !after.sets.contains_key(set);
        // Elements of a deleted set need not be deleted separately.
        let deleted =
            self.elements.iter().filter(|(at, verdict)| after.elements.get(*at) != Some(*verdict) && !gone(&at.0));
        change_elements(table, "delete", deleted.map(|(at, _)| (at, "")), &mut text);
        let added = after.elements.iter().filter(|(at, verdict)| self.elements.get(*at) != Some(*verdict));
        change_elements(table, "add", added.map(|(at, verdict)| (at, verdict.as_str())), &mut text);
        let gone: Vec<&String> = self.chains.keys().filter(|name| !after.chains.contains_key(*name)).collect();
        // Flush first, because chains may jump to one another.
        for name in &gone {
            text += &format!("flush chain {table} {name}\n");
        }
        for name in &gone {
            text += &format!("delete chain {table} {name}\n");
        }
        let sets = self.sets.keys().filter(|name| !after.sets.contains_key(*name));
        for name in sets.chain(self.clients.keys().filter(|name| !after.clients.contains_key(*name))) {
            text += &format!("delete set {table} {name}\n");
        }
        text
    }

    /// Adds this content's expected shape to `shape`.
    pub fn add_to(&self, shape: &mut Shape) {
        shape.chains.extend(self.chains.iter().map(|(name, rules)| (name.clone(), rules.len())));
        shape.sets.extend(self.sets.keys().chain(self.clients.keys()).cloned());
        for ((map, _), _) in self.elements.iter().filter(|(_, verdict)| !verdict.is_empty()) {
            *shape.elements.entry(map.clone()).or_default() += 1;
        }
    }
}

/// Returns a short hash of `parts`, for use in names.
pub fn digest(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
        hash.update([0]);
    }
    hex::encode(&hash.finalize()[..8])
}

pub fn add_rules<'t>(table: impl Into<Table<'t>>, chain: &str, rules: &[String], text: &mut String) {
    let table = table.into();
    for rule in rules {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "add rule {table} {chain} {rule}");
    }
}

/// Writes one line per set or map, because nft parses a thousand elements much faster together than one by one.
fn change_elements<'a>(
    table: Table<'_>,
    verb: &str,
    elements: impl Iterator<Item = (&'a (String, String), &'a str)>,
    text: &mut String,
) {
    let mut lines: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for ((set, key), verdict) in elements {
        let element = if verdict.is_empty() { key.clone() } else { format!("{key} : {verdict}") };
        lines.entry(set).or_default().push(element);
    }
    for (set, elements) in lines {
        *text += &format!("{verb} element {table} {set} {{ {} }}\n", elements.join(", "));
    }
}

/// Applies `text` as one atomic transaction.
///
/// # Errors
/// [`ProgramError`] if nft rejects it.
pub async fn load(text: String) -> Result<(), ProgramError> {
    program::run("nft", &["-f", "-"], Some(text), limits::PROGRAM).await.map(|_| ())
}

/// The cause of a failed [`load`] of `rules`, and its fix, for the node's Ready condition.
pub(crate) fn problem(rules: &str, error: &ProgramError) -> String {
    if error.is_missing() {
        return format!(
            "cannot load {rules}: nft is not installed; run `apt install nftables` or `dnf install nftables`"
        );
    }
    format!(
        "cannot load {rules}: {}; if the kernel lacks modules, run `modprobe -a nf_tables nft_chain_nat nft_nat \
         nft_masq nft_ct nft_fib_ipv4 nft_numgen nft_hash`, or reboot after a kernel upgrade",
        error.summary()
    )
}

/// A chain of any table in the kernel, without its rules.
#[derive(Debug, Deserialize)]
pub(crate) struct ListedChain {
    /// `ip`, `ip6`, `inet` and so on.
    pub family: String,
    pub table: String,
    pub name: String,
    /// Only base chains have one.
    pub hook: Option<String>,
}

/// The chains of all tables.
pub(crate) async fn chains() -> Result<Vec<ListedChain>, ProgramError> {
    #[derive(Deserialize)]
    struct Listing {
        nftables: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        chain: Option<ListedChain>,
    }
    let text = read(&["--json", "list", "chains"]).await?;
    let listing: Listing = serde_json::from_str(&text)
        .map_err(|error| ProgramError::Pipe { program: "nft".to_owned(), source: error.into() })?;
    Ok(listing.nftables.into_iter().filter_map(|row| row.chain).collect())
}

/// The output of an nft command that lists something. Counters and the elements of dynamic sets may be stale.
pub(crate) async fn read(args: &[&str]) -> Result<String, ProgramError> {
    static CACHE: cache::Cache = cache::Cache::new();
    let listing = program::read_all("nft", args, None, limits::PROGRAM, limits::PROXY_LISTING);
    CACHE.get_or_list(args.join(" "), Box::pin(listing)).await
}

/// Reads the shape of the kernel's table and of the maps in `expected`; `None` if it is too large to read.
///
/// # Errors
/// [`ProgramError::Failed`] if there is no such table.
pub async fn listed<'t>(table: impl Into<Table<'t>>, expected: &Shape) -> Result<Option<Shape>, ProgramError> {
    let Table(family, name) = table.into();
    let whole = |text: &str| (text.len() as u64) < limits::PROXY_LISTING;
    let table = read(&["--stateless", "--terse", "list", "table", header(family), name]).await?;
    let mut fits = whole(&table);
    let mut maps = String::new();
    // One at a time: nft finds none of them if several are listed at once.
    for map in expected.elements.keys() {
        let listing = read(&["list", "map", header(family), name, map]).await?;
        fits &= whole(&listing);
        maps += &listing;
    }
    Ok(fits.then(|| Shape::read(&table, &maps)))
}

/// Whether the kernel's table contains all of `expected`. True if that cannot be checked.
pub async fn is_intact<'t>(table: impl Into<Table<'t>>, expected: &Shape) -> bool {
    let table = table.into();
    match listed(table, expected).await {
        Ok(Some(found)) => found.holds(expected),
        Ok(None) => true,
        // nft itself says that there is no such table.
        Err(ProgramError::Failed { .. }) => false,
        // The load that follows fails too, and reports it.
        Err(error) if error.is_missing() => false,
        Err(error) => {
            tracing::warn!(error = %pintle_base::error::Chain(&error), %table, "cannot verify nftables rules");
            true
        }
    }
}

/// Removes a table if it exists, when a node is removed for good.
///
/// # Errors
/// [`ProgramError`] if nft fails.
pub async fn remove<'t>(table: impl Into<Table<'t>>) -> Result<(), ProgramError> {
    load(table.into().removed()).await
}
