//! The device allocator: a backtracking search for all requests of a pod, over the device groups that one node can
//! reach.
//!
//! Requests, their choices and the devices are tried in order, so the first solution is upstream's.
//!
//! Invariants: a search changes nothing but the cached selector results, and charges all its work to [`Steps`].

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use pintle_api::quantity::Quantity;
use pintle_rules::device_taints::tolerates;
use smallvec::SmallVec;

use super::inventory::{DeviceGroup, Flaw, Inventory, Item, SelectorResults};
use super::limits;
use super::requirements::{Choice, Requirements, too_many};
use super::steps::{Steps, Stop};

/// A device for a request.
#[derive(Clone, Copy, Debug)]
pub struct Pick {
    pub request: usize,
    pub choice: usize,
    pub group: usize,
    /// The device's index in its group.
    pub at: usize,
}

pub type Picks = SmallVec<[Pick; 4]>;

/// Finds devices for `wants` in the groups of `view`, in the order of the requests. Returns `None` if there is no
/// solution.
pub fn search(
    inventory: &Inventory,
    view: &[usize],
    wants: &Requirements,
    steps: &mut Steps,
) -> Result<Option<Picks>, Stop> {
    steps.next_node();
    let mut search = Search {
        inventory,
        view,
        wants,
        steps,
        picks: Picks::new(),
        values: Vec::new(),
        drawn: Vec::new(),
        shares: Vec::new(),
    };
    Ok(search.meet(0)?.then_some(search.picks))
}

struct Search<'a> {
    inventory: &'a Inventory,
    view: &'a [usize],
    wants: &'a Requirements,
    steps: &'a mut Steps,
    picks: Picks,
    /// The picked devices' values for each constraint's attribute.
    values: Vec<(usize, &'a DeviceAttribute)>,
    /// The amounts that the picks consume of each pool's counters.
    drawn: Vec<((usize, usize), Quantity)>,
    /// The amounts that the picks consume of capacities, by group, device and capacity.
    shares: Vec<((usize, usize, usize), Quantity)>,
}

/// A request and one of its choices.
type Way = (usize, usize);

/// An index into the view, and the devices of that group that are still to be tried.
type Position = (usize, u64);

impl<'a> Search<'a> {
    /// Meets the requests from `request` on. Leaves everything as it was if that is not possible.
    fn meet(&mut self, request: usize) -> Result<bool, Stop> {
        let Some(wanted) = self.wants.requests.get(request) else { return Ok(true) };
        for (at, choice) in wanted.choices.iter().enumerate() {
            self.steps.take(1 + self.picks.len() / 8)?;
            let is_met = match choice.count {
                Some(count) if !self.is_within_limit(request, count) => false,
                Some(count)
                    if self.is_short((request, at), count + wanted.rivals, (0, u64::MAX), wanted.rivals > 0)? =>
                {
                    false
                }
                Some(count) => self.take_some((request, at), count, (0, u64::MAX))?,
                None => self.take_all((request, at))?,
            };
            if is_met {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` devices after `from`, so that no set is tried in two orders, and continues with the next request.
    fn take_some(&mut self, way: Way, count: usize, from: Position) -> Result<bool, Stop> {
        if count == 0 {
            return self.meet(way.0 + 1);
        }
        for index in from.0..self.view.len() {
            let group = self.view[index];
            let mut left = self.open(way, group)?.0 & if index == from.0 { from.1 } else { u64::MAX };
            while left != 0 {
                let pick = Pick { request: way.0, choice: way.1, group, at: left.trailing_zeros() as usize };
                left &= left - 1;
                let mark = self.mark();
                if self.passes(pick)?
                    && self.add(pick)?
                    && !self.is_short(way, count - 1, (index, left), false)?
                    && self.take_some(way, count - 1, (index, left))?
                {
                    return Ok(true);
                }
                self.go_back(mark);
            }
        }
        Ok(false)
    }

    /// Picks every device that the choice selects, which must be one at least, and goes on to the next request.
    fn take_all(&mut self, way: Way) -> Result<bool, Stop> {
        let (all, wanted) = (self.selected(way)?, &self.wants.requests[way.0]);
        if all.len() > limits::CLAIM_DEVICES && !wanted.is_list {
            return Err(Stop::Failed(too_many(&self.wants.name_of(wanted.claim), all.len())));
        }
        let mark = self.mark();
        let mut is_met = !all.is_empty() && self.is_within_limit(way.0, all.len());
        for pick in all {
            is_met = is_met && self.open(way, pick.group)?.0 & 1 << pick.at != 0 && self.add(pick)?;
        }
        if is_met && self.meet(way.0 + 1)? {
            return Ok(true);
        }
        self.go_back(mark);
        Ok(false)
    }

    /// The devices, free or not, that pass the choice's selectors and have the capacity.
    fn selected(&mut self, way: Way) -> Result<Vec<Pick>, Stop> {
        let mut all = Vec::new();
        for &number in self.view {
            let group = &self.inventory.groups[number];
            if let Some(flaw) = group.flaw {
                let (driver, pool) = &self.inventory.pools[group.pool].name;
                let state = if flaw == Flaw::Incomplete { "being updated" } else { "invalid" };
                return Err(self.failed(
                    way,
                    &format!("asks for all devices, but resource pool {driver}/{pool} is currently {state}"),
                ));
            }
            self.steps.take(1)?;
            let mut left = group.all & !known(group, self.choice(way)).1;
            while left != 0 {
                let pick = Pick { request: way.0, choice: way.1, group: number, at: left.trailing_zeros() as usize };
                left &= left - 1;
                let mark = self.mark();
                if self.passes(pick)? && self.take_capacity(pick)? {
                    all.push(pick);
                }
                self.go_back(mark);
            }
        }
        Ok(all)
    }

    /// Returns two bit sets for a group: the devices that are free for a choice and not known to fail its selectors,
    /// and those known to pass them.
    fn open(&mut self, way: Way, number: usize) -> Result<(u64, u64), Stop> {
        let (group, choice) = (&self.inventory.groups[number], self.choice(way));
        self.steps.take(1 + self.picks.len() / 8)?;
        let claim = |request: usize| self.wants.requests[request].claim;
        // Admin access is granted even if the device is in use, but only once per claim.
        let is_rival = |pick: &&Pick| pick.group == number && (!choice.is_admin || claim(pick.request) == claim(way.0));
        let picked = self.picks.iter().filter(is_rival).fold(0, |picked, pick| picked | 1 << pick.at);
        let free = group.all & !(picked & !group.shareable) & if choice.is_admin { u64::MAX } else { !group.taken };
        if free == 0 {
            return Ok((0, 0));
        }
        let (passed, refused) = known(group, choice);
        Ok((free & !refused, passed))
    }

    /// True if fewer than `count` devices are known to be available after `from`. Without this pruning, a node with one
    /// device too few would be tried in every combination. With `may_share`, one shareable device may be enough for
    /// all.
    fn is_short(&mut self, way: Way, count: usize, from: Position, may_share: bool) -> Result<bool, Stop> {
        if count < 2 {
            return Ok(false);
        }
        let mut found = 0;
        for index in from.0..self.view.len() {
            let (open, passed) = self.open(way, self.view[index])?;
            let open = open & if index == from.0 { from.1 } else { u64::MAX };
            found += open.count_ones() as usize;
            let is_shared = may_share && open & self.inventory.groups[self.view[index]].shareable != 0;
            // A device that was not evaluated yet may end the search with a selector error.
            if found >= count || open & !passed != 0 || is_shared {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_within_limit(&self, request: usize, count: usize) -> bool {
        let claim = self.wants.requests[request].claim;
        let own = self.picks.iter().rev().take_while(|pick| self.wants.requests[pick.request].claim == claim).count();
        count <= limits::CLAIM_DEVICES - own && count <= limits::POD_DEVICES - self.picks.len()
    }

    /// Whether the device passes the selectors. The result is cached per device.
    fn passes(&mut self, pick: Pick) -> Result<bool, Stop> {
        let (group, choice) = (&self.inventory.groups[pick.group], self.choice((pick.request, pick.choice)));
        self.steps.take(1)?;
        let (bit, (passed, refused)) = (1 << pick.at, known(group, choice));
        if (passed | refused) & bit != 0 {
            return Ok(passed & bit != 0);
        }
        let mut all = group.cached.borrow_mut();
        let index =
            all.iter().position(|cached| cached.selector_list == choice.selector_list.id).unwrap_or_else(|| {
                if all.len() >= limits::CACHED_RESULTS {
                    all.remove(0);
                }
                all.push(SelectorResults {
                    selector_list: choice.selector_list.id,
                    passed: 0,
                    refused: 0,
                    failure: None,
                });
                all.len() - 1
            });
        let (cached, item) = (&mut all[index], &group.items[pick.at]);
        let result = match cached.failure.as_deref() {
            Some((at, failure)) if *at == pick.at => Err(failure.clone()),
            _ => choice.selector_list.passes(&item.slice.spec.driver, item.device(), self.steps)?,
        };
        self.steps.has_learned = true;
        match &result {
            Ok(true) => cached.passed |= bit,
            Ok(false) => cached.refused |= bit,
            Err(failure) => cached.failure = Some(Box::new((pick.at, failure.clone()))),
        }
        result.map_err(|failure| {
            Stop::Failed(self.wants.blame(self.wants.requests[pick.request].claim, choice, &failure))
        })
    }

    /// Picks the device if its taints, counters, capacity and the constraints allow it. Otherwise the caller must
    /// backtrack.
    fn add(&mut self, pick: Pick) -> Result<bool, Stop> {
        let (group, way) = (&self.inventory.groups[pick.group], (pick.request, pick.choice));
        let is_plain = group.plain & 1 << pick.at != 0;
        if !(self.take_capacity(pick)? && (is_plain || self.is_tolerated(pick)? && self.draw_counters(pick)?)) {
            return Ok(false);
        }
        if !self.keep_constraints(pick)? {
            if self.choice(way).count.is_some() {
                return Ok(false);
            }
            let ((driver, pool), name) = (&self.inventory.pools[group.pool].name, &self.item(pick).device().name);
            let why =
                format!("cannot add device {driver}/{pool}/{name} because a claim constraint would not be satisfied");
            return Err(self.failed(way, &why));
        }
        self.picks.push(pick);
        Ok(true)
    }

    fn is_tolerated(&mut self, pick: Pick) -> Result<bool, Stop> {
        let taints = self.item(pick).device().taints.as_deref().unwrap_or_default();
        let tolerations = &self.choice((pick.request, pick.choice)).tolerations;
        self.steps.take(taints.len().saturating_mul(1 + tolerations.len()))?;
        let mut barring = taints.iter().filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"));
        Ok(barring.all(|taint| tolerations.iter().any(|toleration| tolerates(toleration, taint))))
    }

    fn draw_counters(&mut self, pick: Pick) -> Result<bool, Stop> {
        let (group, item) = (&self.inventory.groups[pick.group], self.item(pick));
        let pool = &self.inventory.pools[group.pool];
        // A shared device consumes its counters only once.
        let is_picked = || self.picks.iter().any(|other| (other.group, other.at) == (pick.group, pick.at));
        if group.shareable & 1 << pick.at != 0 && (pool.uses.contains_key(&item.device().name) || is_picked()) {
            return Ok(true);
        }
        for &(counter, part) in &item.counters {
            self.steps.take(1 + self.drawn.len() / 8)?;
            if sum(&self.drawn, (group.pool, counter)).plus(part) > pool.counters[counter] {
                return Ok(false);
            }
            self.drawn.push(((group.pool, counter), part));
        }
        Ok(true)
    }

    fn take_capacity(&mut self, pick: Pick) -> Result<bool, Stop> {
        let (group, requested) =
            (&self.inventory.groups[pick.group], &self.choice((pick.request, pick.choice)).capacity);
        if requested.is_empty() && group.shareable & 1 << pick.at == 0 {
            return Ok(true);
        }
        let item = self.item(pick);
        let used = self.inventory.pools[group.pool].uses.get(&item.device().name);
        let mut named = 0;
        for (at, capacity) in item.capacities.iter().enumerate() {
            self.steps.take(3 + self.shares.len() / 8)?;
            let (key, wanted) = ((pick.group, pick.at, at), requested.get(&capacity.name).copied());
            named += usize::from(wanted.is_some());
            let Some(part) = capacity.taken_for(wanted) else { return Ok(false) };
            let before = used.and_then(|used| used.consumed.get(&capacity.name)).copied().unwrap_or_default();
            if before.plus(sum(&self.shares, key)).plus(part) > capacity.value {
                return Ok(false);
            }
            if group.shareable & 1 << pick.at != 0 {
                self.shares.push((key, part));
            }
        }
        Ok(named == requested.len())
    }

    fn keep_constraints(&mut self, pick: Pick) -> Result<bool, Stop> {
        for &number in &self.choice((pick.request, pick.choice)).constraints {
            let (constraint, item) = (&self.wants.constraints[number], self.item(pick));
            self.steps.take(3 + self.values.len() / 2)?;
            let Some(value) = attribute(&item.slice.spec.driver, item.device(), &constraint.attribute) else {
                return Ok(false);
            };
            let mut others = self.values.iter().filter(|(of, _)| *of == number);
            if others.any(|(_, other)| (*other == value) == constraint.is_distinct) {
                return Ok(false);
            }
            self.values.push((number, value));
        }
        Ok(true)
    }

    fn mark(&self) -> [usize; 4] {
        [self.picks.len(), self.values.len(), self.drawn.len(), self.shares.len()]
    }

    fn go_back(&mut self, [picks, values, drawn, shares]: [usize; 4]) {
        self.picks.truncate(picks);
        self.values.truncate(values);
        self.drawn.truncate(drawn);
        self.shares.truncate(shares);
    }

    fn choice(&self, (request, choice): Way) -> &'a Choice {
        &self.wants.requests[request].choices[choice]
    }

    fn item(&self, pick: Pick) -> &'a Item {
        &self.inventory.groups[pick.group].items[pick.at]
    }

    fn failed(&self, way: Way, why: &str) -> Stop {
        let claim = self.wants.name_of(self.wants.requests[way.0].claim);
        Stop::Failed(format!("claim {claim}, request {}: {why}", self.choice(way).name))
    }
}

/// The devices that are known to pass the choice's selectors, and those known to fail them.
fn known(group: &DeviceGroup, choice: &Choice) -> (u64, u64) {
    if choice.selector_list.is_empty() {
        return (u64::MAX, 0);
    }
    let all = group.cached.borrow();
    all.iter()
        .find(|cached| cached.selector_list == choice.selector_list.id)
        .map_or((0, 0), |cached| (cached.passed, cached.refused))
}

fn sum<K: PartialEq>(parts: &[(K, Quantity)], key: K) -> Quantity {
    parts.iter().filter(|(of, _)| *of == key).fold(Quantity::ZERO, |sum, (_, part)| sum.plus(*part))
}

/// A device may leave out the domain of its own driver.
fn attribute<'a>(driver: &str, device: &'a Device, name: &str) -> Option<&'a DeviceAttribute> {
    let attributes = device.attributes.as_ref()?;
    attributes.get(name).or_else(|| attributes.get(name.strip_prefix(driver)?.strip_prefix('/')?))
}
