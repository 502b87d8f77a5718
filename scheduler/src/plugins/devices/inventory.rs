//! The inventory of devices and their use, indexed for the search: ResourceSlices → pools → device groups, found by
//! node.
//!
//! Invariants: only the newest generation of a pool counts, and only if all its slices are present and consistent. Use
//! is recorded by device name, so it outlives the slices.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{AllocationResult, Device, DeviceRequestAllocationResult, ResourceSlice};
use pintle_api::quantity::Quantity;
use pintle_rules::device_taints::{selects, selects_pool};
use pintle_rules::promoted::DeviceTaintRule;
use smallvec::SmallVec;

use super::capacity::{Capacity, amount};
use super::limits;
use super::selector::Failure;
use crate::state::{Map, NodeId, NodeInfo, NodeQuery, Set};

#[derive(Default)]
pub struct Inventory {
    pub pools: Vec<Pool>,
    pub groups: Vec<DeviceGroup>,
    spare_pools: Vec<usize>,
    spare_groups: Vec<usize>,
    by_name: Map<(String, String), usize>,
    /// The device groups that are local to each node.
    by_node: Map<String, Vec<usize>>,
    /// The groups that several nodes can reach: those that the query selects, or all.
    roaming: BTreeMap<usize, Option<NodeQuery>>,
    /// Pools whose groups must be rebuilt from their slices.
    stale: BTreeSet<usize>,
    /// By name.
    taint_rules: BTreeMap<String, Arc<DeviceTaintRule>>,
    /// By node id.
    views: Vec<View>,
    /// Incremented whenever the groups change.
    version: u64,
}

#[derive(Default)]
pub struct Pool {
    /// The driver's name and the pool's name.
    pub name: (String, String),
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// By the device's name.
    pub uses: Map<String, Use>,
    /// The remaining amount of each shared counter.
    pub counters: Vec<Quantity>,
    groups: Vec<usize>,
    /// The group of each device, and its index there.
    positions: Map<String, (usize, usize)>,
    /// Some device has binding conditions: such pools are tried last.
    is_slow: bool,
}

/// The use of one device by allocations.
#[derive(Default)]
pub struct Use {
    whole: i64,
    shares: i64,
    pub consumed: BTreeMap<String, Quantity>,
}

/// Up to 64 adjacent devices of a slice that the same nodes can reach. Subsets are `u64` bit sets.
#[derive(Default)]
pub struct DeviceGroup {
    /// The bit set of all its devices. Empty if the pool is incomplete or invalid.
    pub all: u64,
    pub taken: u64,
    pub shareable: u64,
    /// The devices without taints, counters and shares.
    pub plain: u64,
    pub flaw: Option<Flaw>,
    pub cached: RefCell<SmallVec<[SelectorResults; 1]>>,
    pub pool: usize,
    pub items: Vec<Item>,
    /// Its position among the groups of its pool.
    order: usize,
    node: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    Incomplete,
    Invalid,
}

/// The cached results of one selector list for the devices of a group.
pub struct SelectorResults {
    pub selector_list: u64,
    pub passed: u64,
    pub refused: u64,
    /// The last device for which it failed with an error.
    pub failure: Option<Box<(usize, Failure)>>,
}

/// One device.
pub struct Item {
    pub slice: Arc<ResourceSlice>,
    at: usize,
    /// The amounts that it consumes of its pool's counters.
    pub counters: Vec<(usize, Quantity)>,
    pub capacities: Vec<Capacity>,
}

/// The groups that a node can reach, in search order.
#[derive(Default)]
struct View {
    version: u64,
    /// Compared by address: a node that changed has a new `Arc`.
    labels: Option<Arc<BTreeMap<String, String>>>,
    groups: SmallVec<[usize; 2]>,
    name: String,
}

/// `nodeName`, `nodeSelector` and `allNodes`.
pub type Reach<'a> = (Option<&'a str>, Option<&'a NodeSelector>, bool);

impl Inventory {
    pub fn add_slice(&mut self, slice: &Arc<ResourceSlice>) {
        let pool = self.pool(&slice.spec.driver, &slice.spec.pool.name);
        self.pools[pool].slices.insert(slice.metadata.name.clone().unwrap_or_default(), Arc::clone(slice));
        self.changed(pool);
    }

    pub fn remove_slice(&mut self, slice: &ResourceSlice) {
        let pool = self.pool(&slice.spec.driver, &slice.spec.pool.name);
        self.pools[pool].slices.remove(slice.metadata.name.as_deref().unwrap_or_default());
        self.changed(pool);
    }

    /// Adds or replaces the DeviceTaintRule with this name, or removes it.
    pub fn set_taint_rule(&mut self, name: &str, rule: Option<&Arc<DeviceTaintRule>>) {
        let old = self.taint_rules.remove(name);
        self.taint_rules.extend(rule.map(|rule| (name.to_owned(), Arc::clone(rule))));
        let affected = self.by_name.iter().filter(|((driver, pool), number)| {
            !self.pools[**number].slices.is_empty() && old.iter().chain(rule).any(|one| selects_pool(one, driver, pool))
        });
        self.stale.extend(affected.map(|(_, number)| *number));
    }

    /// Counts the devices of `allocation` as taken (`by` is 1) or released (-1). Admin access takes nothing.
    pub fn count_allocation(&mut self, allocation: &AllocationResult, by: i64) {
        for result in results(allocation).iter().filter(|result| result.admin_access != Some(true)) {
            let number = self.pool(&result.driver, &result.pool);
            let pool = &mut self.pools[number];
            let was_used = pool.uses.contains_key(&result.device);
            let used = pool.uses.entry(result.device.clone()).or_default();
            used.count(result, by);
            let (is_taken, is_used) = (used.whole > 0, used.whole + used.shares > 0);
            if !is_used {
                pool.uses.remove(&result.device);
            }
            if let Some(&(group, at)) = pool.positions.get(&result.device) {
                let group = &mut self.groups[group];
                group.taken = group.taken & !(1 << at) | u64::from(is_taken) << at;
                if was_used != is_used {
                    group.items[at].draw(&mut pool.counters, by);
                }
            }
            self.drop_if_empty(number);
        }
    }

    /// Brings [`view`](Self::view) of `node` up to date.
    pub fn refresh_view(&mut self, node: &NodeInfo) {
        while let Some(pool) = self.stale.pop_first() {
            self.lay_out(pool);
        }
        let id = node.id as usize;
        if self.views.len() <= id {
            self.views.resize_with(id + 1, View::default);
        }
        let view = &self.views[id];
        if view.version == self.version && view.labels.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &node.labels)) {
            return;
        }
        let reaches = |query: &Option<NodeQuery>| query.as_ref().is_none_or(|it| it.matches(&node.name, &node.labels));
        let roaming = self.roaming.iter().filter(|(_, query)| reaches(query)).map(|(group, _)| group);
        let mut groups: SmallVec<_> =
            self.by_node.get(&node.name).into_iter().flatten().chain(roaming).copied().collect();
        groups.sort_unstable_by_key(|group: &usize| {
            let group = &self.groups[*group];
            (self.pools[group.pool].is_slow, &self.pools[group.pool].name, group.order)
        });
        let view = &mut self.views[id];
        (view.version, view.labels, view.groups) = (self.version, Some(Arc::clone(&node.labels)), groups);
        view.name.clone_from(&node.name);
    }

    /// The groups that a node can reach. Call [`refresh_view`](Self::refresh_view) first.
    pub fn view(&self, node: NodeId) -> &[usize] {
        &self.views[node as usize].groups
    }

    /// Returns the name and labels that node `id` had when its view was last refreshed, if it is called `name`.
    pub fn recall(&self, id: NodeId, name: &str) -> Option<NodeInfo> {
        let view = self.views.get(id as usize).filter(|view| view.name == name)?;
        Some(NodeInfo { id, name: name.to_owned(), labels: view.labels.clone()?, ..NodeInfo::default() })
    }

    fn pool(&mut self, driver: &str, name: &str) -> usize {
        *self.by_name.entry((driver.to_owned(), name.to_owned())).or_insert_with_key(|name| {
            put(&mut self.pools, &mut self.spare_pools, Pool { name: name.clone(), ..Pool::default() })
        })
    }

    fn changed(&mut self, pool: usize) {
        if self.pools[pool].slices.len() > limits::EAGER_SLICES {
            self.stale.insert(pool);
            return;
        }
        self.stale.remove(&pool);
        self.lay_out(pool);
        self.drop_if_empty(pool);
    }

    fn drop_if_empty(&mut self, number: usize) {
        let pool = &mut self.pools[number];
        if pool.slices.is_empty() && pool.uses.is_empty() {
            self.by_name.remove(&std::mem::take(pool).name);
            self.spare_pools.push(number);
        }
    }

    /// Rebuilds the device groups of a pool from its slices.
    fn lay_out(&mut self, number: usize) {
        self.version += 1;
        std::mem::take(&mut self.pools[number].groups).into_iter().for_each(|group| self.remove_group(group));
        let pool = &mut self.pools[number];
        let newest = pool.slices.values().map(|slice| slice.spec.pool.generation).max();
        let current = pool.slices.values().filter(|slice| Some(slice.spec.pool.generation) == newest);
        let slices: Vec<_> = current.map(|slice| with_taints(slice, self.taint_rules.values())).collect();
        let read = read_pool(&slices);
        let flaw = read.as_ref().err().copied();
        let (counters, items) = read.unwrap_or_default();
        pool.is_slow = items.iter().any(|item| item.device().binding_conditions.iter().flatten().next().is_some());
        pool.counters = counters;
        pool.positions.clear();
        let mut items = items.into_iter();
        for slice in &slices {
            let runs = devices(slice).chunk_by(|a, b| reach(slice, Some(a)) == reach(slice, Some(b)));
            // A slice without devices still gets a group, so that its nodes see the pool's flaw.
            let bare = (devices(slice).is_empty() && flaw.is_some()).then_some(&[][..]);
            for run in runs.flat_map(|run| run.chunks(u64::BITS as usize)).chain(bare) {
                let items = items.by_ref().take(run.len()).collect();
                self.add_group(
                    DeviceGroup { flaw, pool: number, items, ..DeviceGroup::default() },
                    reach(slice, run.first()),
                );
            }
        }
    }

    fn add_group(&mut self, group: DeviceGroup, reach: Reach<'_>) {
        let number = put(&mut self.groups, &mut self.spare_groups, group);
        let group = &mut self.groups[number];
        let pool = &mut self.pools[group.pool];
        group.order = pool.groups.len();
        pool.groups.push(number);
        for (at, item) in group.items.iter().enumerate() {
            let device = item.device();
            let is_shareable = device.allow_multiple_allocations == Some(true);
            let is_tainted = device.taints.iter().flatten().next().is_some();
            group.all |= 1 << at;
            group.shareable |= u64::from(is_shareable) << at;
            group.plain |= u64::from(!is_shareable && !is_tainted && item.counters.is_empty()) << at;
            pool.positions.insert(device.name.clone(), (number, at));
            if let Some(used) = pool.uses.get(&device.name) {
                group.taken |= u64::from(used.whole > 0) << at;
                item.draw(&mut pool.counters, 1);
            }
        }
        match reach {
            (Some(node), ..) => {
                group.node = Some(node.to_owned());
                self.by_node.entry(node.to_owned()).or_default().push(number);
            }
            (None, _, true) => drop(self.roaming.insert(number, None)),
            (None, Some(only), _) => {
                drop(self.roaming.insert(number, Some(NodeQuery::compile(&only.node_selector_terms))))
            }
            (None, None, false) => (),
        }
    }

    fn remove_group(&mut self, number: usize) {
        self.spare_groups.push(number);
        self.roaming.remove(&number);
        let Some(node) = std::mem::take(&mut self.groups[number]).node else { return };
        let Some(groups) = self.by_node.get_mut(&node) else { return };
        groups.retain(|group| *group != number);
        if groups.is_empty() {
            self.by_node.remove(&node);
        }
    }
}

impl Use {
    fn count(&mut self, result: &DeviceRequestAllocationResult, by: i64) {
        if result.share_id.is_none() {
            self.whole += by;
            return;
        }
        self.shares += by;
        for (name, written) in result.consumed_capacity.iter().flatten() {
            let (sum, part) = (self.consumed.entry(name.clone()).or_default(), amount(written).unwrap_or_default());
            *sum = if by > 0 { sum.plus(part) } else { sum.minus(part) };
        }
    }
}

impl Item {
    pub fn device(&self) -> &Device {
        &devices(&self.slice)[self.at]
    }

    pub fn reach(&self) -> Reach<'_> {
        reach(&self.slice, Some(self.device()))
    }

    /// Takes its part of `counters` (`by` is 1), or gives it back (-1).
    fn draw(&self, counters: &mut [Quantity], by: i64) {
        for (counter, part) in &self.counters {
            let left = &mut counters[*counter];
            *left = if by > 0 { left.minus(*part) } else { left.plus(*part) };
        }
    }
}

pub fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation.devices.as_ref().and_then(|devices| devices.results.as_deref()).unwrap_or_default()
}

/// Returns the slice with the taints of `rules` added to the devices that they select.
fn with_taints<'a>(
    slice: &Arc<ResourceSlice>,
    rules: impl Iterator<Item = &'a Arc<DeviceTaintRule>>,
) -> Arc<ResourceSlice> {
    let (mut tainted, driver, pool) = (Arc::clone(slice), &slice.spec.driver, &slice.spec.pool.name);
    for rule in rules.filter(|rule| selects_pool(rule, driver, pool)) {
        let devices = Arc::make_mut(&mut tainted).spec.devices.iter_mut().flatten();
        for device in devices.filter(|device| selects(rule, driver, pool, &device.name)) {
            device.taints.get_or_insert_default().push(rule.spec.taint.clone());
        }
    }
    tainted
}

fn devices(slice: &ResourceSlice) -> &[Device] {
    slice.spec.devices.as_deref().unwrap_or_default()
}

fn reach<'a>(slice: &'a ResourceSlice, device: Option<&'a Device>) -> Reach<'a> {
    let spec = &slice.spec;
    let (name, selector, all) = match device.filter(|_| spec.per_device_node_selection == Some(true)) {
        Some(device) => (&device.node_name, &device.node_selector, device.all_nodes),
        None => (&spec.node_name, &spec.node_selector, spec.all_nodes),
    };
    (name.as_deref().filter(|name| !name.is_empty()), selector.as_ref(), all == Some(true))
}

/// The shared counters and the devices of the slices of one generation.
fn read_pool(slices: &[Arc<ResourceSlice>]) -> Result<(Vec<Quantity>, Vec<Item>), Flaw> {
    if slices.iter().any(|slice| usize::try_from(slice.spec.pool.resource_slice_count) != Ok(slices.len())) {
        return Err(Flaw::Incomplete);
    }
    let (mut counters, mut numbers, mut sets) = (Vec::new(), Map::default(), Set::default());
    for set in slices.iter().flat_map(|slice| slice.spec.shared_counters.iter().flatten()) {
        if !sets.insert(&set.name) {
            return Err(Flaw::Invalid);
        }
        for (name, counter) in &set.counters {
            numbers.insert((&set.name, name), counters.len());
            counters.push(amount(&counter.value).map_err(|_| Flaw::Invalid)?);
        }
    }
    let mut names = Set::default();
    let mut read = |slice: &Arc<ResourceSlice>, at, device| {
        let device: &Device = device;
        let mut drawn = Vec::new();
        for part in device.consumes_counters.iter().flatten() {
            sets.get(&part.counter_set)?;
            for (name, counter) in &part.counters {
                drawn.push((*numbers.get(&(&part.counter_set, name))?, amount(&counter.value).ok()?));
            }
        }
        let capacities = device.capacity.iter().flatten().map(|(name, one)| Capacity::read(name, one).ok());
        let item =
            Item { slice: Arc::clone(slice), at, counters: drawn, capacities: capacities.collect::<Option<_>>()? };
        names.insert(&device.name).then_some(item)
    };
    let all = slices.iter().flat_map(|slice| devices(slice).iter().enumerate().map(move |(at, one)| (slice, at, one)));
    let items = all.map(|(slice, at, device)| read(slice, at, device)).collect::<Option<_>>();
    Ok((counters, items.ok_or(Flaw::Invalid)?))
}

/// Stores `value` in a free slot, or in a new one, and returns its index.
fn put<T>(values: &mut Vec<T>, spare: &mut Vec<usize>, value: T) -> usize {
    let Some(at) = spare.pop() else {
        values.push(value);
        return values.len() - 1;
    };
    values[at] = value;
    at
}
