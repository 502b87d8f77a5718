//! The options for all Ingresses and Gateways, which are annotations of the IngressClass `pintle`.
//!
//! The API server's admission plugin `IngressClassOptions` rejects invalid values.

use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_api::ingress::class_options::{ACCESS_LOG, PROXY_PROTOCOL_FROM, TRUSTED_PROXIES};
use pintle_api::ingress::hosts;
use pintle_client::{Key, ingresses};
use pintle_rules::gateways;

use super::Views;
use super::access_log::AccessLog;
use super::settings::Settings;
use super::trust::{Trust, parse_ranges};
use crate::endpoints::Slices;

#[derive(Default)]
pub struct ClassOptions {
    pub trust: Trust,
    /// A list of proxies is invalid, which a server of an earlier release may have stored. No client's address is
    /// certain then, so access control admits nobody.
    pub is_invalid: bool,
    pub access_log: Option<AccessLog>,
}

impl ClassOptions {
    /// Returns the options that the caches hold now. A running access log is kept.
    pub fn updated(&self, views: &Views, settings: &Settings) -> Self {
        let class = views.classes.get(&Key::cluster(hosts::CLASS));
        let annotations = class.as_ref().and_then(|class| class.metadata.annotations.as_ref());
        let annotation = |name: &str| annotations.and_then(|all| all.get(name)).map_or("", String::as_str);

        let mut options = Self::default();
        match (parse_ranges(annotation(TRUSTED_PROXIES)), parse_ranges(annotation(PROXY_PROTOCOL_FROM))) {
            (Ok(proxies), Ok(proxy_protocol)) if proxies.is_empty() && proxy_protocol.is_empty() => (),
            (Ok(proxies), Ok(proxy_protocol)) => {
                let pod_networks =
                    settings.cluster_cidr.split(',').filter_map(|cidr| cidr.trim().parse().ok()).collect();
                let nodes = settings.node_addresses.iter().copied().chain(serving_nodes(views)).collect();
                options.trust = Trust { proxies, proxy_protocol, pod_networks, nodes };
            }
            (Err(item), _) | (_, Err(item)) => {
                if !self.is_invalid {
                    tracing::error!(item, "the IngressClass pintle lists an invalid proxy; protected paths return 403");
                }
                options.is_invalid = true;
            }
        }

        if annotation(ACCESS_LOG) == "true" {
            options.access_log = self.access_log.clone().or_else(|| {
                let started = AccessLog::start(settings.log_dir.as_ref()?);
                started.inspect_err(|error| tracing::error!(%error, "cannot start the access log")).ok()
            });
        }
        options
    }
}

/// The addresses of the nodes that serve Ingresses or Gateways. An agent that manages no routes watches no other
/// Node, but knows these.
pub fn serving_nodes(views: &Views) -> Vec<IpAddr> {
    let services = views.services.in_namespace("kube-system");
    let slices = views.slices.in_namespace("kube-system");
    let slices = Slices::of(&slices);

    let mut nodes = Vec::new();
    for service in &services {
        let is_of_gateway = service.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(gateways::GATE));
        if !is_of_gateway && Key::of(&service.metadata) != ingresses::service() {
            continue;
        }
        for family in Family::ALL {
            let endpoints = slices.of_family(service, family).iter().flat_map(|slice| slice.endpoints.iter().flatten());
            let addresses = endpoints.flat_map(|endpoint| &endpoint.addresses);
            nodes.extend(addresses.filter_map(|address| address.parse::<IpAddr>().ok()));
        }
    }
    nodes
}
