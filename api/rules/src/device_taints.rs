//! The taints of DRA devices: which devices a DeviceTaintRule selects, and which taints a claim tolerates.

use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceToleration};

use crate::promoted::DeviceTaintRule;

/// Whether the rule selects any device of this pool. A rule without a selector selects nothing.
pub fn selects_pool(rule: &DeviceTaintRule, driver: &str, pool: &str) -> bool {
    let selector = rule.spec.device_selector.as_ref();
    selector
        .is_some_and(|selector| admits(selector.driver.as_deref(), driver) && admits(selector.pool.as_deref(), pool))
}

pub fn selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let wanted = rule.spec.device_selector.as_ref().and_then(|selector| selector.device.as_deref());
    selects_pool(rule, driver, pool) && admits(wanted, device)
}

fn admits(wanted: Option<&str>, name: &str) -> bool {
    wanted.is_none_or(|wanted| wanted == name)
}

pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let [effect, key, operator, wanted, value] =
        [&toleration.effect, &toleration.key, &toleration.operator, &toleration.value, &taint.value]
            .map(|field| field.as_deref().unwrap_or_default());
    (effect.is_empty() || effect == taint.effect)
        && (key.is_empty() || key == taint.key)
        && (operator == "Exists" || matches!(operator, "" | "Equal") && wanted == value)
}
