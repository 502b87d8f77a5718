//! How much of a device's capacity a request takes, by the device's policy. Pure.

use k8s_openapi::api::resource::v1::DeviceCapacity;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;
use pintle_api::quantity::Quantity;

/// One capacity of a device.
#[derive(Debug)]
pub struct Capacity {
    pub name: String,
    pub value: Quantity,
    default: Option<Quantity>,
    policy: Policy,
}

#[derive(Debug)]
enum Policy {
    Any,
    /// `step` is in whole units, and above zero.
    Range {
        min: Quantity,
        max: Option<Quantity>,
        step: Option<i64>,
    },
    /// The valid values, in ascending order.
    Values(Vec<Quantity>),
}

/// A quantity that is not negative: a negative one would add to what is left.
pub fn amount(written: &Written) -> Result<Quantity, String> {
    let read = written.0.parse::<Quantity>().ok().filter(|amount| !amount.is_negative());
    read.ok_or_else(|| format!("{:?} is not a quantity of zero or more", written.0))
}

impl Capacity {
    pub fn read(name: &str, capacity: &DeviceCapacity) -> Result<Self, String> {
        let optional = |written: Option<&Written>| written.map(amount).transpose();
        let given = capacity.request_policy.as_ref();
        let values = given.and_then(|given| given.valid_values.as_ref()).filter(|values| !values.is_empty());
        let policy = match (given.and_then(|given| given.valid_range.as_ref()), values) {
            (Some(range), _) => Policy::Range {
                min: amount(&range.min)?,
                max: optional(range.max.as_ref())?,
                step: optional(range.step.as_ref())?.map(|step| step.units()).filter(|step| *step > 0),
            },
            (None, Some(values)) => {
                let mut values = values.iter().map(amount).collect::<Result<Vec<_>, _>>()?;
                values.sort_unstable();
                Policy::Values(values)
            }
            (None, None) => Policy::Any,
        };
        let default = optional(given.and_then(|given| given.default.as_ref()))?;
        Ok(Self { name: name.to_owned(), value: amount(&capacity.value)?, default, policy })
    }

    /// The amount consumed for the request `requested`: the next amount that the policy allows, if any. No request consumes
    /// the default, or else the whole capacity.
    pub fn taken_for(&self, requested: Option<Quantity>) -> Option<Quantity> {
        let Some(requested) = requested else { return Some(self.default.unwrap_or(self.value)) };
        match &self.policy {
            Policy::Any => Some(requested),
            Policy::Values(values) => values.get(values.partition_point(|value| *value < requested)).copied(),
            Policy::Range { min, max, step } => {
                let rounded = match step {
                    Some(step) if requested > *min => {
                        let short = (min.units() - requested.units()).rem_euclid(*step);
                        Quantity::from_bytes(requested.units().checked_add(short)?)
                    }
                    _ => requested.max(*min),
                };
                max.is_none_or(|max| rounded <= max).then_some(rounded)
            }
        }
    }
}
