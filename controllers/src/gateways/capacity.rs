//! Selects the routes to leave out when a Gateway's configuration exceeds its size limit. Pure.
//!
//! Invariant: the namespaces that use the most space lose their newest routes, so none can take another's equal share.

use std::collections::BTreeMap;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::DeflateEncoder;
use pintle_client::Key;
use pintle_rules::gateways::{GATE_TEXT, GatewayConfig};
use serde::Serialize;

use super::references::Problem;
use crate::limits;

/// Why a route is left out.
pub(super) fn problem(gateway: &Key) -> Problem {
    let message = format!(
        "the routes of Gateway {gateway} exceed {} KiB after compression, and this namespace has used its share; \
         remove or shorten routes, or use another Gateway",
        GATE_TEXT / 1024
    );
    ("GatewayCapacityExceeded", message)
}

/// Returns the routes without which `config` fits. `keys` name its routes, in the same order.
pub(super) fn excess<'k>(config: &GatewayConfig, keys: &'k [Key]) -> Vec<&'k Key> {
    // If the listeners alone are too large, the failure is the Gateway's.
    if config.encode().is_some() || !fits(config, &[]) {
        return Vec::new();
    }

    let usage = cumulative_usage(config, keys).expect("compressing routes in memory cannot fail");
    let mut candidates: Vec<usize> = (0..keys.len()).collect();
    candidates.sort_by_key(|&route| usage[route]);

    let mut left_out = Vec::new();
    let mut fitting = 0;
    for _ in 0..limits::GATEWAY_FIT_ROUNDS {
        fitting = fitting_prefix(config, &candidates, fitting);
        let Some(&rejected) = candidates.get(fitting) else { break };

        // A large route that does not fit leaves space for other namespaces.
        let namespace = &keys[rejected].namespace;
        left_out.extend(candidates.extract_if(fitting.., |route| keys[*route].namespace == *namespace));
    }
    left_out.iter().chain(&candidates[fitting..]).map(|&route| &keys[route]).collect()
}

/// For each route, its compressed size together with the older routes of its namespace.
fn cumulative_usage(config: &GatewayConfig, keys: &[Key]) -> io::Result<Vec<usize>> {
    let mut usage = vec![0; keys.len()];
    add_sizes(&mut usage, keys, config.routes.iter().enumerate())?;
    for listener in &config.listeners {
        add_sizes(&mut usage, keys, listener.attached.iter().map(|attached| (attached.route, attached)))?;
    }

    let mut totals: BTreeMap<&str, usize> = BTreeMap::new();
    for (key, size) in keys.iter().zip(&mut usage) {
        let total = totals.entry(&key.namespace).or_default();
        *total += *size;
        *size = *total;
    }
    Ok(usage)
}

/// An element of a list in the configuration.
struct Element {
    route: usize,
    /// Where it begins in the list's JSON.
    offset: usize,
    json: Vec<u8>,
}

/// Adds the compressed size of each element of a list to the size of its route.
///
/// The elements of a namespace keep their distances, with filler between them. So a repetition is cheap only if it is in
/// the configuration too, and stays so when other namespaces' routes are left out.
fn add_sizes<T: Serialize>(
    sizes: &mut [usize],
    keys: &[Key],
    list: impl Iterator<Item = (usize, T)>,
) -> io::Result<()> {
    /// How far back deflate looks for a repetition.
    const WINDOW_BYTES: usize = 32 << 10;
    static FILLER: [u8; WINDOW_BYTES] = [0; WINDOW_BYTES];

    let mut by_namespace: BTreeMap<&str, Vec<Element>> = BTreeMap::new();
    let mut offset = 0;
    for (route, element) in list {
        let json = serde_json::to_vec(&element)?;
        let length = json.len();
        by_namespace.entry(&keys[route].namespace).or_default().push(Element { route, offset, json });
        offset += length;
    }

    for elements in by_namespace.into_values() {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        let mut previous_end = None;
        for Element { route, offset, json } in elements {
            let gap = previous_end.map_or(0, |end| offset - end);
            if gap > 0 {
                compress(&mut encoder, &FILLER[..gap.min(WINDOW_BYTES)])?;
            }

            let compressed_bytes = compress(&mut encoder, &json)?;
            sizes[route] += compressed_bytes.max(json.len() / limits::GATEWAY_COMPRESSION_RATIO);
            previous_end = Some(offset + json.len());
        }
    }
    Ok(())
}

/// Returns the bytes that `text` adds to the encoder's output.
fn compress(encoder: &mut DeflateEncoder<Vec<u8>>, text: &[u8]) -> io::Result<usize> {
    let before = encoder.get_ref().len();
    encoder.write_all(text)?;
    encoder.flush()?;
    Ok(encoder.get_ref().len() - before)
}

/// How many of the first `routes` fit, given that `fitting` of them do.
///
/// Compressed sizes do not grow strictly, so this returns only a count that was tried.
fn fitting_prefix(config: &GatewayConfig, routes: &[usize], mut fitting: usize) -> usize {
    let mut too_many = routes.len() + 1;
    while fitting + 1 < too_many {
        let count = fitting.midpoint(too_many);
        if fits(config, &routes[..count]) {
            fitting = count;
        } else {
            too_many = count;
        }
    }
    fitting
}

/// Whether `config` can be encoded with only these routes.
fn fits(config: &GatewayConfig, routes: &[usize]) -> bool {
    let mut kept = routes.to_vec();
    kept.sort_unstable();

    let mut listeners = config.listeners.clone();
    for listener in &mut listeners {
        listener.attached.retain_mut(|attached| {
            let Ok(index) = kept.binary_search(&attached.route) else { return false };
            attached.route = index;
            true
        });
    }
    let routes = kept.iter().map(|&route| config.routes[route].clone()).collect();
    GatewayConfig { listeners, routes }.encode().is_some()
}

#[cfg(test)]
mod tests {
    use pintle_rules::gateways::{Attached, Listener};
    use serde_json::json;
    use sha2::{Digest, Sha256};

    use super::*;

    /// Text that compresses to about `bytes`.
    fn noise(seed: &str, bytes: usize) -> String {
        (0..bytes / 32).map(|part| hex::encode(Sha256::digest(format!("{seed}/{part}")))).collect()
    }

    /// Returns the namespaces that lose routes. Each route has a namespace and a path.
    fn cut_namespaces(routes: &[(&str, String)]) -> Vec<String> {
        let route = |(_, path): &(&str, String)| {
            serde_json::from_value(json!({"rules": [{"matches": [{"path": {"value": path}}]}]})).expect("a route")
        };
        let attached = (0..routes.len()).map(|route| Attached { route, hosts: Vec::new() }).collect();
        let listeners = vec![Listener { attached, ..Listener::default() }];
        let config = GatewayConfig { listeners, routes: routes.iter().map(route).collect() };
        let key = |(index, (namespace, _)): (usize, &(&str, String))| Key::new(*namespace, index.to_string().as_str());
        let keys: Vec<Key> = routes.iter().enumerate().map(key).collect();

        let mut cut: Vec<String> = excess(&config, &keys).iter().map(|key| key.namespace.to_string()).collect();
        cut.sort();
        cut.dedup();
        cut
    }

    #[test]
    fn repetitions_that_are_too_far_apart_to_compress_count_in_full() {
        let routes = |padding: usize| {
            let mut routes: Vec<_> = (0..100).map(|index| ("modest", noise(&index.to_string(), 320))).collect();
            for _ in 0..30 {
                routes.extend(["a", "b"].map(|namespace| (namespace, noise(namespace, 4000) + &"a".repeat(padding))));
            }
            routes
        };
        assert_eq!(cut_namespaces(&routes(26_000)), ["a", "b"]);
        // Here only the other namespace keeps them apart. Once one is cut, the other's routes compress, and all fit.
        assert_eq!(cut_namespaces(&routes(9000)), ["a"]);
    }

    #[test]
    fn similar_routes_of_a_namespace_count_only_their_differences() {
        let common = noise("common", 640);
        let mut routes: Vec<_> = (0..400).map(|index| ("modest", format!("{common}{index}"))).collect();
        routes.extend((0..40).map(|index| ("large", noise(&index.to_string(), 4000))));
        assert_eq!(cut_namespaces(&routes), ["large"]);
    }
}
