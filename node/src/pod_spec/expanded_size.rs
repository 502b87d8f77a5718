//! Measures a container's environment, command and arguments before `$(VAR)` is expanded in them. Pure.
//!
//! A variable may double the one before it, so a spec of a few lines could ask the agent for gigabytes.

use std::cell::Cell;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};

use super::downward::DownwardContext;
use super::env::{self, Sources};
use crate::limits::EXPANDED_BYTES;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "environment, command and arguments exceed {} MiB after $(VAR) expansion, which is more than a process can get",
    EXPANDED_BYTES >> 20
)]
pub(crate) struct TooLarge;

/// Takes memory only for the names. Missing references count as empty; building the environment reports them.
pub(crate) fn check(
    pod: &Pod,
    container: &Container,
    services: &BTreeMap<String, String>,
    sources: &dyn Sources,
    around: &DownwardContext,
) -> Result<(), TooLarge> {
    let mut sizes =
        Sizes { by_name: services.iter().map(|(name, value)| (name.clone(), value.len())).collect(), total: 0 };
    for source in container.env_from.iter().flatten() {
        let config_map = source.config_map_ref.as_ref().and_then(|named| sources.config_map(&named.name));
        let secret = source.secret_ref.as_ref().and_then(|named| sources.secret(&named.name));
        for (key, value) in config_map.or(secret).into_iter().flatten() {
            sizes.set(format!("{}{key}", source.prefix.as_deref().unwrap_or_default()), value.len())?;
        }
    }
    for variable in container.env.iter().flatten() {
        let size = match &variable.value_from {
            None => sizes.expanded(variable.value.as_deref().unwrap_or_default()),
            Some(from) => match env::referenced(pod, container, from, sources, around) {
                Ok(Some(value)) => value.len(),
                Ok(None) | Err(_) => continue,
            },
        };
        sizes.set(variable.name.clone(), size)?;
    }
    let sub_paths = container.volume_mounts.iter().flatten().filter_map(|mount| mount.sub_path_expr.as_ref());
    let mut texts = container.command.iter().chain(&container.args).flatten().chain(sub_paths);
    texts.try_for_each(|text| sizes.add(sizes.expanded(text)))
}

struct Sizes {
    by_name: BTreeMap<String, usize>,
    /// Includes values that were overwritten, because they are built too.
    total: usize,
}

impl Sizes {
    fn expanded(&self, text: &str) -> usize {
        let inserted = Cell::new(0_usize);
        let rest = env::expand(text, |name| {
            inserted.set(inserted.get().saturating_add(*self.by_name.get(name)?));
            Some(&[])
        });
        inserted.get().saturating_add(rest.len())
    }

    fn set(&mut self, name: String, size: usize) -> Result<(), TooLarge> {
        self.add(size.saturating_add(name.len()))?;
        self.by_name.insert(name, size);
        Ok(())
    }

    fn add(&mut self, size: usize) -> Result<(), TooLarge> {
        self.total = self.total.saturating_add(size);
        if self.total <= EXPANDED_BYTES { Ok(()) } else { Err(TooLarge) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Every ConfigMap has one value of 1 MiB.
    struct Large(env::Data);

    impl Sources for Large {
        fn config_map(&self, _: &str) -> Option<&env::Data> {
            Some(&self.0)
        }

        fn secret(&self, _: &str) -> Option<&env::Data> {
            None
        }
    }

    fn fits(mut container: Value) -> bool {
        container["name"] = "c".into();
        let (container, sources) = (
            serde_json::from_value(container).expect("container"),
            Large([("BIG".to_owned(), vec![b'x'; 1 << 20].into())].into()),
        );
        check(&Pod::default(), &container, &BTreeMap::new(), &sources, &DownwardContext::default()).is_ok()
    }

    #[test]
    fn variables_that_double_each_other_are_refused() {
        let doubling = |count: usize| {
            let next =
                (1..count).map(|at| json!({ "name": format!("V{at}"), "value": format!("$(V{0})$(V{0})", at - 1) }));
            let env: Vec<_> = std::iter::once(json!({ "name": "V0", "value": "x" })).chain(next).collect();
            json!({ "env": env })
        };
        assert_eq!([20, 25, 250].map(|count| fits(doubling(count))), [true, false, false]);
    }

    #[test]
    fn arguments_paths_and_references_count_too() {
        let (from, many) = (json!([{ "configMapRef": { "name": "m" } }]), "$(BIG)".repeat(6));
        assert!(fits(json!({ "envFrom": from, "args": ["$(BIG)", "$$(BIG)".repeat(100)] })));
        assert!(!fits(json!({ "envFrom": from, "command": [many] })));
        assert!(!fits(
            json!({ "envFrom": from, "volumeMounts": [{ "name": "v", "mountPath": "/", "subPathExpr": many }] })
        ));
        assert!(!fits(
            json!({ "env": vec![json!({ "name": "A", "valueFrom": { "configMapKeyRef": { "name": "m", "key": "BIG" } } }); 7] })
        ));
    }

    #[test]
    fn expansion_stops_exactly_at_its_limit() {
        let mut sizes = Sizes { by_name: BTreeMap::new(), total: 0 };
        assert_eq!([EXPANDED_BYTES - 1, 1, 1].map(|size| sizes.add(size).is_ok()), [true, true, false]);
    }
}
