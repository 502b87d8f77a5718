//! Selects the routes to leave out when a Gateway's configuration exceeds its size limit. Pure.
//!
//! Invariant: the namespaces that use the most space lose their newest routes, so none can take another's equal share.

use std::collections::BTreeMap;
use std::io::{self, Write};

use flate2::Compression;
use flate2::write::DeflateEncoder;
use pintle_client::Key;
use pintle_rules::gateways::{GATE_TEXT, GatewayConfig};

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
    let mut hosts = vec![Vec::new(); keys.len()];
    for attached in config.listeners.iter().flat_map(|listener| &listener.attached) {
        hosts[attached.route].push(attached);
    }

    let mut by_namespace: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (route, key) in keys.iter().enumerate() {
        by_namespace.entry(&key.namespace).or_default().push(route);
    }

    let mut usage = vec![0; keys.len()];
    for routes in by_namespace.into_values() {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
        let mut plain_bytes = 0;
        let mut repeated_bytes = 0;
        for route in routes {
            let before = encoder.get_ref().len();
            plain_bytes += compress(&mut encoder, &serde_json::to_vec(&hosts[route])?)?;
            // In the configuration, the listeners' copies of a host may be too far apart to compress.
            repeated_bytes += (encoder.get_ref().len() - before) * hosts[route].len().saturating_sub(1);
            plain_bytes += compress(&mut encoder, &serde_json::to_vec(&config.routes[route])?)?;

            let compressed_bytes = encoder.get_ref().len() + repeated_bytes;
            usage[route] = compressed_bytes.max(plain_bytes / limits::GATEWAY_COMPRESSION_RATIO);
        }
    }
    Ok(usage)
}

/// Appends `json` to the encoder's output, and returns its uncompressed size.
fn compress(encoder: &mut DeflateEncoder<Vec<u8>>, json: &[u8]) -> io::Result<usize> {
    encoder.write_all(json)?;
    encoder.flush()?;
    Ok(json.len())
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
