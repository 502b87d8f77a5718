//! Turns what the search picked into `status.allocation`, and reads from a claim whether its devices are ready.

use std::time::Duration;

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
    ResourceClaim, ResourceClaimConsumerReference,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;
use pintle_base::{clock, rng};

use super::inventory::{Inventory, Item, results};
use super::requirements::{Choice, Requirements};
use super::search::Pick;

/// The state of the binding conditions of a claim's devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    Ready,
    Pending,
    /// A failure condition is true, or the binding timeout has passed.
    Failed,
}

/// The allocation of the claim at `claim` in `wants`.
pub fn allocation(
    inventory: &Inventory,
    wants: &Requirements,
    claim: usize,
    picks: &[Pick],
    node: &str,
) -> Result<AllocationResult, String> {
    let own = picks.iter().filter(|pick| wants.requests[pick.request].claim == claim);
    let picked: Vec<(&Choice, &Item)> = own
        .map(|pick| (&wants.requests[pick.request].choices[pick.choice], &inventory.groups[pick.group].items[pick.at]))
        .collect();
    let mut choices: Vec<&Choice> = picked.iter().map(|(choice, _)| *choice).collect();
    choices.dedup_by(|a, b| std::ptr::eq(*a, *b));
    let devices = DeviceAllocationResult {
        results: some(picked.iter().map(|(choice, item)| result(choice, item)).collect()),
        config: some(config(&wants.claims[claim], &choices)),
    };
    let node_selector = nodes_of(picked.iter().map(|(_, item)| *item), node)
        .map_err(|why| format!("create NodeSelector for claim {}: {why}", wants.name_of(claim).name))?;
    Ok(AllocationResult { allocation_timestamp: None, devices: Some(devices), node_selector })
}

pub fn allocation_of(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub fn consumers_of(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim.status.as_ref().and_then(|status| status.reserved_for.as_deref()).unwrap_or_default()
}

/// Evaluates the claim's binding conditions. `timeout` counts from the allocation.
pub fn readiness(claim: &ResourceClaim, timeout: Duration) -> Readiness {
    let Some(allocation) = allocation_of(claim) else { return Readiness::Ready };
    let reported = claim.status.as_ref().and_then(|status| status.devices.as_deref()).unwrap_or_default();
    let of_device = |result: &DeviceRequestAllocationResult| {
        let Some(needed) = result.binding_conditions.as_ref().filter(|needed| !needed.is_empty()) else {
            return Readiness::Ready;
        };
        let status = reported.iter().find(|status| {
            (&status.driver, &status.pool, &status.device) == (&result.driver, &result.pool, &result.device)
                && (status.share_id.is_none() || status.share_id == result.share_id)
        });
        let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let holds = |kind: &String| conditions.iter().any(|one| one.type_ == *kind && one.status == "True");
        if result.binding_failure_conditions.iter().flatten().any(holds) {
            Readiness::Failed
        } else if needed.iter().all(holds) {
            Readiness::Ready
        } else {
            Readiness::Pending
        }
    };
    let age = allocation.allocation_timestamp.as_ref().map(|since| clock::unix_seconds() - since.0.as_second());
    match results(allocation).iter().map(of_device).max().unwrap_or(Readiness::Ready) {
        Readiness::Pending if age.is_some_and(|age| u64::try_from(age).is_ok_and(|age| age > timeout.as_secs())) => {
            Readiness::Failed
        }
        other => other,
    }
}

fn result(choice: &Choice, item: &Item) -> DeviceRequestAllocationResult {
    let device = item.device();
    let is_share = device.allow_multiple_allocations == Some(true);
    let consumed = item.capacities.iter().filter_map(|capacity| {
        let part = capacity.taken_for(choice.capacity.get(&capacity.name).copied())?;
        Some((capacity.name.clone(), Written(part.to_string())))
    });
    DeviceRequestAllocationResult {
        request: choice.name.clone(),
        driver: item.slice.spec.driver.clone(),
        pool: item.slice.spec.pool.name.clone(),
        device: device.name.clone(),
        admin_access: choice.is_admin.then_some(true),
        tolerations: some(choice.tolerations.clone()),
        share_id: is_share.then(rng::uuid),
        consumed_capacity: (is_share && !item.capacities.is_empty()).then(|| consumed.collect()),
        binding_conditions: device.binding_conditions.clone(),
        binding_failure_conditions: device.binding_failure_conditions.clone(),
    }
}

/// The configuration of each class that is used, then what the claim has for the chosen requests: a later entry wins at
/// the driver.
fn config(claim: &ResourceClaim, choices: &[&Choice]) -> Vec<DeviceAllocationConfiguration> {
    let mut all = Vec::new();
    for (at, choice) in choices.iter().enumerate() {
        let is_same = |other: &&&Choice| other.class.metadata.name == choice.class.metadata.name;
        if choices[..at].iter().any(|other| is_same(&other)) {
            continue;
        }
        let requests: Vec<String> = choices.iter().filter(is_same).map(|other| other.name.clone()).collect();
        all.extend(choice.class.spec.config.iter().flatten().map(|given| DeviceAllocationConfiguration {
            source: "FromClass".to_owned(),
            requests: Some(requests.clone()),
            opaque: given.opaque.clone(),
        }));
    }
    for given in claim.spec.devices.iter().flat_map(|devices| devices.config.iter().flatten()) {
        let named: crate::state::Set<&str> = given.requests.iter().flatten().map(String::as_str).collect();
        if named.is_empty() || choices.iter().any(|choice| choice.is_among(&named)) {
            let (requests, opaque) = (given.requests.clone(), given.opaque.clone());
            all.push(DeviceAllocationConfiguration { source: "FromClaim".to_owned(), requests, opaque });
        }
    }
    all
}

/// The nodes that reach all of `items`; `None` for all nodes.
fn nodes_of<'a>(items: impl Iterator<Item = &'a Item>, node: &str) -> Result<Option<NodeSelector>, String> {
    let (mut labels, mut fields) = (Vec::new(), Vec::new());
    for item in items {
        let (name, selector, _) = item.reach();
        if name.is_some() || item.device().binds_to_node == Some(true) {
            let (key, values) = ("metadata.name".to_owned(), Some(vec![node.to_owned()]));
            (labels, fields) = (Vec::new(), vec![NodeSelectorRequirement { key, operator: "In".to_owned(), values }]);
            break;
        }
        let term = match selector.map_or(&[][..], |selector| &selector.node_selector_terms) {
            [] => continue,
            [term] => term,
            terms => return Err(format!("unsupported ResourceSlice.NodeSelector with {} terms", terms.len())),
        };
        for (all, more) in [(&mut labels, &term.match_expressions), (&mut fields, &term.match_fields)] {
            let new: Vec<_> = more.iter().flatten().filter(|one| !all.contains(*one)).cloned().collect();
            all.extend(new);
        }
    }
    let term = NodeSelectorTerm { match_expressions: some(labels), match_fields: some(fields) };
    Ok((term != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![term] }))
}

fn some<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}
