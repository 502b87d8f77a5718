//! Extends the tables of an earlier agent while no server has confirmed the caches.
//!
//! Those tables may be newer than the checkpoint. Replacing them would end the isolation of every pod that the
//! checkpoint lacks, so rules are only added. Sets lose only the addresses that have a new owner.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pintle_api::family::Family;

use super::model::{self, TABLE};
use crate::nft::{self, Content, Shape, Table};
use crate::program::ProgramError;

/// Whether the kernel may have a table.
pub(super) async fn may_exist() -> bool {
    let Ok(chains) = nft::chains().await else { return true };
    chains.iter().any(|chain| chain.table == TABLE)
}

/// Isolates the addresses in `wanted` that the kernel's table lacks. A missing or flushed table is replaced.
/// `starting` has the addresses of the pods for which this agent starts containers.
pub(super) async fn extend(family: Family, wanted: &Content, starting: &BTreeSet<IpAddr>) -> Result<(), ProgramError> {
    let table = Table(family, TABLE);
    let shape = match nft::listed(table, &Shape::default()).await {
        Ok(Some(shape)) if shape.chains.get("forward").is_some_and(|rules| *rules > 0) => shape,
        Ok(_) | Err(ProgramError::Failed { .. }) => return nft::load(model::complete(family, wanted)).await,
        Err(error) => return Err(error),
    };
    let ingress = nft::read(&["list", "map", nft::header(family), TABLE, "ingress"]).await?;
    let egress = nft::read(&["list", "map", nft::header(family), TABLE, "egress"]).await?;

    let mut text = part_to_skip(wanted, &shape, &ingress, &egress).difference(table, wanted);
    for address in starting {
        for (map, listing) in [("ingress", &ingress), ("egress", &egress)] {
            text.extend(require_both_chains(table, wanted, map, listing, &address.to_string()));
        }
    }
    if text.is_empty() { Ok(()) } else { nft::load(text).await }
}

/// Replaces the elements that the former owners of the `reassigned` addresses left in sets. Call it after [`extend`].
pub(super) async fn update_sets(
    family: Family,
    wanted: &Content,
    reassigned: &BTreeSet<IpAddr>,
) -> Result<(), ProgramError> {
    let listing = match nft::read(&["list", "table", nft::header(family), TABLE]).await {
        // There is no table.
        Err(ProgramError::Failed { .. }) => return Ok(()),
        listing => listing?,
    };
    let mut before = set_elements(&listing);
    let mut after = Content { elements: wanted.elements.clone(), ..Content::default() };
    for content in [&mut before, &mut after] {
        content.elements.retain(|(set, key), _| model::is_pod_element(set, key, reassigned));
    }

    let text = before.difference(Table(family, TABLE), &after);
    if text.is_empty() { Ok(()) } else { nft::load(text).await }
}

/// Parses the sets in a table's listing, which have the form `set NAME { type TYPE elements = { KEY, KEY } }`.
fn set_elements(listing: &str) -> Content {
    let mut content = Content::default();
    for (name, rest) in listing.split("\tset ").skip(1).filter_map(|set| set.split_once(' ')) {
        let Some((body, _)) = rest.split_once('}') else { continue };
        let Some((_, keys)) = body.split_once("elements = {") else { continue };
        for key in keys.split(',') {
            content.elements.insert((name.to_owned(), key.trim().to_owned()), String::new());
        }
    }
    content
}

/// Returns the commands that make an address pass its wanted chain as well as the one in `listing`, if they differ.
/// The kernel's chain is either newer than the checkpoint or that of the address's former owner, so neither is safe alone.
fn require_both_chains(table: Table<'_>, wanted: &Content, map: &str, listing: &str, address: &str) -> Option<String> {
    let own = wanted.elements.get(&(map.to_owned(), address.to_owned()))?.strip_prefix("jump ")?;
    // An element is listed as `ADDRESS : jump CHAIN,`.
    let inherited = listing.split_whitespace().skip_while(|word| *word != address).nth(3)?.trim_end_matches(',');
    // Also true for a chain that an earlier call made.
    if inherited.ends_with(own) {
        return None;
    }

    let both = format!("both-{}-{own}", nft::digest(&[inherited]));
    let mut text = format!("add chain {table} {both}\nflush chain {table} {both}\n");
    nft::add_rules(table, &both, &[format!("jump {inherited}"), format!("jump {own}")], &mut text);
    text += &format!("delete element {table} {map} {{ {address} }}\n");
    text += &format!("add element {table} {map} {{ {address} : jump {both} }}\n");
    Some(text)
}

/// The part of `wanted` for which the kernel has its own version. `ingress` and `egress` are listings of the maps.
fn part_to_skip(wanted: &Content, shape: &Shape, ingress: &str, egress: &str) -> Content {
    let has = |map: &str, address: &str| map.split_whitespace().any(|word| word == address);
    let mut part = wanted.clone();
    part.sets.retain(|name, _| shape.sets.contains(name));
    part.chains.retain(|name, _| shape.chains.contains_key(name));
    part.elements.retain(|(set, key), _| match set.as_str() {
        "ingress" => has(ingress, key),
        "egress" => has(egress, key),
        _ if !shape.sets.contains(set) => false,
        // These elements begin with the address of a local pod.
        name if name == "selves" || name.starts_with("own-") => {
            let address = key.split(' ').next().unwrap_or_default();
            has(ingress, address) || has(egress, address)
        }
        _ => true,
    });
    part
}
