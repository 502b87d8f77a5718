//! Serves ACME HTTP-01 challenges, by which a CA checks that a host points at this cluster (RFC 8555 §8.3). No I/O.
//!
//! Invariants: only tokens that the controller has published are served. Other requests go to pods, so cert-manager
//! works alongside. A token is served only at the addresses of the Service that it is published on, so nobody can
//! prove a host that points at the Gateway of somebody else.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use pintle_api::ingress::CHALLENGES;

const PATH: &str = "/.well-known/acme-challenge/";

/// Key authorizations by token.
#[derive(Debug, Default)]
pub struct Challenges(BTreeMap<String, String>);

impl Challenges {
    /// Reads the challenges from the annotations of the Service of the Ingresses, or of a Gateway.
    pub fn of(service: &Service) -> Self {
        let annotations = service.metadata.annotations.iter().flatten();
        let key_authorizations =
            annotations.filter(|(name, _)| name.starts_with(CHALLENGES)).flat_map(|(_, text)| text.split(' '));
        Self(
            key_authorizations
                .filter_map(|key_authorization| {
                    Some((key_authorization.split_once('.')?.0.to_owned(), key_authorization.to_owned()))
                })
                .collect(),
        )
    }

    pub fn answer(&self, path: &str) -> Option<&String> {
        self.0.get(path.strip_prefix(PATH)?)
    }
}
