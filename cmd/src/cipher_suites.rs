//! Cipher suites by Go's names, as etcd and kube-apiserver take them.

use anyhow::{Result, bail};
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::{SignatureAlgorithm, SupportedCipherSuite};

/// Name fragments of the cipher suites that Go supports and that are disabled here as weak.
const WEAK: [&str; 3] = ["_CBC_", "_RC4_", "TLS_RSA_WITH_"];

/// The suites for a server's `tls-min-version` and `tls-cipher-suites`.
pub(crate) fn of_server(min_version: Option<&str>, names: &[String]) -> Result<Vec<SupportedCipherSuite>> {
    let mut suites = if names.is_empty() { ALL_CIPHER_SUITES.to_vec() } else { select("tls-cipher-suites", names)? };
    let is_tls13 = |suite: &SupportedCipherSuite| suite.tls13().is_some();

    match min_version {
        None | Some("VersionTLS12") => (),
        Some("VersionTLS13") => {
            if !names.is_empty() {
                tracing::warn!("tls-cipher-suites has no effect with VersionTLS13: it only selects suites of TLS 1.2");
            }
            suites.retain(is_tls13);
            return Ok(suites);
        }
        Some(other) => bail!("tls-min-version: {other:?} is not supported; write VersionTLS12 or VersionTLS13"),
    }

    if !suites.iter().any(|suite| !is_tls13(suite) && suite.usable_for_signature_algorithm(SignatureAlgorithm::ECDSA)) {
        bail!(
            "tls-cipher-suites: none works with TLS 1.2 and the server's ECDSA key; add \
             TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, or set tls-min-version to VersionTLS13"
        );
    }
    Ok(suites)
}

/// Selects the suites that `setting` names. As in Go, the list applies to TLS 1.2, and all suites of TLS 1.3 stay
/// enabled.
pub(crate) fn select(setting: &str, names: &[String]) -> Result<Vec<SupportedCipherSuite>> {
    let mut chosen = Vec::new();
    let name_of = |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    for name in names {
        let whole = if name.ends_with("_CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.clone() };
        match ALL_CIPHER_SUITES.iter().find(|suite| name_of(suite) == whole) {
            Some(suite) => chosen.push(*suite),
            None if name.starts_with("TLS_") && WEAK.iter().any(|part| name.contains(part)) => {
                tracing::warn!(setting, suite = name, "this suite is weak and is not enabled");
            }
            None => bail!("{setting}: unexpected TLS cipher suite {name:?}"),
        }
    }

    let newer = ALL_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_some());
    let newer: Vec<_> = newer.filter(|suite| !chosen.contains(suite)).copied().collect();
    Ok(chosen.into_iter().chain(newer).collect())
}
