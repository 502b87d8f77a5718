//! The `acme` section of a server's configuration: the ACME CA that issues certificates for Ingresses and Gateways.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use pintle_common::pki;
use pintle_controllers::acme::Authority;
use serde::{Deserialize, Serialize};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Acme {
    /// Whether the operator accepts the CA's terms of service.
    agree_to_terms: bool,
    /// The ACME directory URL. Default: Let's Encrypt.
    directory: Option<String>,
    /// The contact address of the ACME account.
    email: Option<String>,
    /// The CA bundle that verifies the directory's TLS certificate. Default: the system's roots.
    ca_file: Option<PathBuf>,
}

impl Acme {
    pub fn authority(&self) -> Result<Authority> {
        let text = self.directory.as_deref().unwrap_or(LETS_ENCRYPT);
        let directory = text.parse::<http::Uri>().ok().filter(|url| url.scheme_str() == Some("https"));
        let directory =
            directory.with_context(|| format!("acme: directory is {text:?}; write a URL such as {LETS_ENCRYPT}"))?;
        if !self.agree_to_terms {
            bail!("acme: read the terms of service that {directory} names, then set agree-to-terms: true");
        }
        let roots = match &self.ca_file {
            Some(path) => {
                let read = std::fs::read_to_string(path).map_err(anyhow::Error::from).and_then(|pem| pki::roots(&pem));
                read.with_context(|| format!("acme: read ca-file {}", path.display()))?
            }
            None => pki::system_roots("ca-file of acme")?,
        };
        let tls = pintle_wire::tls::external_client_builder().with_root_certificates(roots).with_no_client_auth();
        Ok(Authority { directory, email: self.email.clone(), tls: Arc::new(tls) })
    }
}
