//! The requests and constraints of a pod's unallocated claims, read and validated once per cycle.
//!
//! Invariant: the result is within [`limits`], whatever the API server has stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceRequest, DeviceSelector, DeviceSubRequest, DeviceToleration, ResourceClaim,
};
use pintle_api::quantity::Quantity;
use pintle_client::{Key, SharedReflector};

use super::capacity::amount;
use super::limits;
use super::selector::{Failure, SelectorCache, SelectorList};
use crate::state::Map;

#[derive(Default)]
pub struct Requirements {
    pub claims: Vec<Arc<ResourceClaim>>,
    /// The requests of all claims, in order.
    pub requests: Vec<Request>,
    pub constraints: Vec<Constraint>,
    selector_bytes: usize,
}

pub struct Request {
    pub claim: usize,
    /// One, or the entries of `firstAvailable`.
    pub choices: Vec<Choice>,
    pub is_list: bool,
    /// How many devices later requests are sure to need of those that pass this one's selectors.
    pub rivals: usize,
}

/// One way to meet a request.
pub struct Choice {
    /// `request`, or `request/subrequest`.
    pub name: String,
    pub class: Arc<DeviceClass>,
    pub selector_list: Arc<SelectorList>,
    /// The number of devices; `None` for `allocationMode: All`.
    pub count: Option<usize>,
    pub is_admin: bool,
    pub tolerations: Vec<DeviceToleration>,
    pub capacity: BTreeMap<String, Quantity>,
    /// Indices into [`Requirements::constraints`].
    pub constraints: Vec<usize>,
}

pub struct Constraint {
    pub attribute: String,
    /// The values must all differ, rather than all be the same.
    pub is_distinct: bool,
}

impl Requirements {
    /// Reads the requirements of `claims`.
    ///
    /// # Errors
    /// The reason why no node can satisfy them.
    pub fn read(
        claims: Vec<Arc<ResourceClaim>>,
        classes: &SharedReflector<DeviceClass>,
        selector_cache: &mut SelectorCache,
    ) -> Result<Self, String> {
        let mut wants = Self::default();
        for claim in claims {
            wants.add_claim(&claim, classes, selector_cache)?;
            wants.claims.push(claim);
        }
        if wants.requests.iter().map(Request::least).sum::<usize>() > limits::POD_DEVICES {
            return Err(format!("the pod's claims ask for more than {} devices", limits::POD_DEVICES));
        }
        let mut later: Map<u64, usize> = Map::default();
        for request in wants.requests.iter_mut().rev() {
            if let [Choice { count: Some(count), is_admin: false, selector_list, .. }] = &request.choices[..] {
                let sum = later.entry(selector_list.id).or_default();
                request.rivals = *sum;
                *sum += count;
            }
        }
        Ok(wants)
    }

    pub fn name_of(&self, claim: usize) -> Key {
        Key::of(&self.claims[claim].metadata)
    }

    /// Names the selector that failed by its class or its claim.
    pub fn blame(&self, claim: usize, choice: &Choice, Failure { index, text }: &Failure) -> String {
        match index.checked_sub(choice.class.spec.selectors.as_ref().map_or(0, Vec::len)) {
            Some(index) => format!("claim {}: selector #{index}: {text}", self.name_of(claim)),
            None => format!("class {}: selector #{index}: {text}", Key::of(&choice.class.metadata)),
        }
    }

    fn add_claim(
        &mut self,
        claim: &ResourceClaim,
        classes: &SharedReflector<DeviceClass>,
        selector_cache: &mut SelectorCache,
    ) -> Result<(), String> {
        let Some(devices) = &claim.spec.devices else { return Ok(()) };
        let (key, first) = (Key::of(&claim.metadata), self.requests.len());
        for request in devices.requests.iter().flatten() {
            if self.requests.len() >= limits::POD_DEVICES {
                return Err(format!("the pod's claims have more than {} requests", limits::POD_DEVICES));
            }
            let mut choices = Vec::new();
            for sub_request in
                ways(request).map_err(|why| format!("resource claim {key}, request {}: {why}", request.name))?
            {
                let class = classes.get(&Key::cluster(&sub_request.device_class_name)).ok_or_else(|| {
                    format!(
                        "request {}: device class {} does not exist",
                        sub_request.name, sub_request.device_class_name
                    )
                })?;
                let is_admin = request.exactly.as_ref().is_some_and(|exactly| exactly.admin_access == Some(true));
                let choice = self.choice(&sub_request, class, is_admin, selector_cache);
                choices.push(choice.map_err(|why| format!("claim {key}, request {}: {why}", sub_request.name))?);
            }
            self.requests.push(Request {
                claim: self.claims.len(),
                choices,
                is_list: request.exactly.is_none(),
                rivals: 0,
            });
        }
        let least = self.requests[first..].iter().map(Request::least).fold(0, usize::saturating_add);
        if least > limits::CLAIM_DEVICES {
            return Err(too_many(&key, least));
        }
        for (at, given) in devices.constraints.iter().flatten().enumerate() {
            let attribute = match given.match_attribute.as_ref().or(given.distinct_attribute.as_ref()) {
                _ if at >= limits::RULES => {
                    return Err(format!("claim {key}: more than {} constraints", limits::RULES));
                }
                None => {
                    return Err(format!(
                        "claim {key}, constraint #{at}: empty constraint (unsupported constraint type?)"
                    ));
                }
                Some(attribute) => attribute.clone(),
            };
            let named = given.requests.iter().flatten().map(String::as_str).collect();
            for choice in self.requests[first..].iter_mut().flat_map(|request| &mut request.choices) {
                if choice.is_among(&named) {
                    choice.constraints.push(self.constraints.len());
                }
            }
            self.constraints.push(Constraint { attribute, is_distinct: given.match_attribute.is_none() });
        }
        Ok(())
    }

    fn choice(
        &mut self,
        request: &DeviceSubRequest,
        class: Arc<DeviceClass>,
        is_admin: bool,
        selector_cache: &mut SelectorCache,
    ) -> Result<Choice, String> {
        let mut expressions =
            expressions_of(class.spec.selectors.as_deref()).map_err(|why| format!("its class: {why}"))?;
        expressions.extend(expressions_of(request.selectors.as_deref())?);
        self.selector_bytes += expressions.iter().map(String::len).sum::<usize>();
        if self.selector_bytes > limits::POD_SELECTOR_BYTES {
            return Err(format!(
                "the selectors of the pod's claims have more than {} bytes",
                limits::POD_SELECTOR_BYTES
            ));
        }
        let count = match (request.allocation_mode.as_deref(), request.count.unwrap_or(1)) {
            (Some("All"), _) => None,
            (None | Some("ExactCount"), count @ 1..) => Some(usize::try_from(count).unwrap_or(usize::MAX)),
            (None | Some("ExactCount"), _) => return Err("count must be greater than zero".to_owned()),
            (Some(mode), _) => return Err(format!("unsupported count mode {mode}")),
        };
        let capacity = request.capacity.iter().flat_map(|capacity| capacity.requests.iter().flatten());
        let capacity = capacity.map(|(name, written)| Ok((name.clone(), amount(written)?)));
        Ok(Choice {
            name: request.name.clone(),
            capacity: capacity.collect::<Result<_, String>>()?,
            tolerations: request.tolerations.clone().unwrap_or_default(),
            selector_list: selector_cache.of(expressions),
            constraints: Vec::new(),
            class,
            count,
            is_admin,
        })
    }
}

impl Request {
    /// The fewest devices that can meet it.
    fn least(&self) -> usize {
        self.choices.iter().map(|choice| choice.count.unwrap_or(1)).min().unwrap_or(0)
    }
}

impl Choice {
    /// Whether the `requests` of a constraint or a configuration mean this one. None means all.
    pub fn is_among(&self, names: &crate::state::Set<&str>) -> bool {
        let request = self.name.split_once('/').map_or(self.name.as_str(), |(request, _)| request);
        names.is_empty() || names.contains(self.name.as_str()) || names.contains(request)
    }
}

pub fn too_many(claim: &Key, count: usize) -> String {
    format!("claim {claim}: number of requested devices {count} exceeds the claim limit of {}", limits::CLAIM_DEVICES)
}

/// Both forms of a request as one, under their full names.
fn ways(request: &DeviceRequest) -> Result<Vec<DeviceSubRequest>, String> {
    match (request.exactly.clone(), request.first_available.as_deref().unwrap_or_default()) {
        (Some(exactly), _) => Ok(vec![DeviceSubRequest {
            name: request.name.clone(),
            allocation_mode: exactly.allocation_mode,
            capacity: exactly.capacity,
            count: exactly.count,
            device_class_name: exactly.device_class_name,
            selectors: exactly.selectors,
            tolerations: exactly.tolerations,
        }]),
        (None, []) => Err("unknown request type".to_owned()),
        (None, list) if list.len() > limits::CHOICES => Err(format!("more than {} subrequests", limits::CHOICES)),
        (None, list) => {
            let named = |one: &DeviceSubRequest| DeviceSubRequest {
                name: format!("{}/{}", request.name, one.name),
                ..one.clone()
            };
            Ok(list.iter().map(named).collect())
        }
    }
}

fn expressions_of(selectors: Option<&[DeviceSelector]>) -> Result<Vec<String>, String> {
    let read = |(at, selector): (usize, &DeviceSelector)| match &selector.cel {
        _ if at >= limits::RULES => Err(format!("more than {} selectors", limits::RULES)),
        None => Err(format!("selector #{at}: CEL expression empty (unsupported selector type?)")),
        Some(cel) if cel.expression.len() > limits::SELECTOR_BYTES => {
            Err(format!("selector #{at}: longer than {} bytes", limits::SELECTOR_BYTES))
        }
        Some(cel) => Ok(cel.expression.clone()),
    };
    selectors.into_iter().flatten().enumerate().map(read).collect()
}
