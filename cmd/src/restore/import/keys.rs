//! Reads the key directory of kubeadm or k3s.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_base::text;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use x509_parser::extensions::GeneralName;

/// The names of a distribution's files.
struct Layout {
    /// The first one signs the API's certificate.
    cas: &'static [&'static str],
    ca_key: &'static str,
    service_account_key: &'static str,
    serving_certificate: &'static str,
    default_pod_network: Option<&'static str>,
}

const KUBEADM: Layout = Layout {
    cas: &["ca.crt"],
    ca_key: "ca.key",
    service_account_key: "sa.key",
    serving_certificate: "apiserver.crt",
    default_pod_network: None,
};
const K3S: Layout = Layout {
    cas: &["server-ca.crt", "client-ca.crt"],
    ca_key: "server-ca.key",
    service_account_key: "service.key",
    serving_certificate: "serving-kube-apiserver.crt",
    default_pod_network: Some("10.42.0.0/16"),
};

pub(super) struct Keys {
    /// The host names by which old kubeconfigs may reach the API.
    pub(super) tls_names: Vec<String>,
    pub(super) default_pod_network: Option<&'static str>,
}

/// Writes the keys in `from` to the new directory `to`, in pintle's form, and checks that they can be used.
pub(super) fn copy(from: &Path, to: &Path) -> Result<Keys> {
    let Some(layout) = [KUBEADM, K3S].into_iter().find(|layout| from.join(layout.ca_key).exists()) else {
        let text = format!(
            "{} has no CA key; name kubeadm's /etc/kubernetes/pki or k3s's /var/lib/rancher/k3s/server/tls",
            from.display()
        );
        return Err(exit::with(Exit::Usage, text));
    };
    let read = |name: &str| text::read(&from.join(name)).with_context(|| format!("read {}", from.join(name).display()));
    let cas: Vec<String> =
        layout.cas.iter().map(|name| Ok(read(name)?.trim_end().to_owned() + "\n")).collect::<Result<_>>()?;
    pki::private_directory(to)?;
    for (name, content) in
        [("ca.key", read(layout.ca_key)?), ("sa.key", read(layout.service_account_key)?), ("ca.crt", cas.concat())]
    {
        pki::write_private(&to.join(name), &content)?;
    }
    Authority::load(to)?.check().with_context(|| format!("use the keys in {}", from.display()))?;
    let serving =
        from.join(layout.serving_certificate).exists().then(|| read(layout.serving_certificate)).transpose()?;
    let tls_names =
        serving.map(|pem| names(&pem)).transpose().context("read the API's certificate")?.unwrap_or_default();
    Ok(Keys { tls_names, default_pod_network: layout.default_pod_network })
}

fn names(pem: &str) -> Result<Vec<String>> {
    let der = pki::certificates(pem)?.remove(0);
    let (_, certificate) = x509_parser::parse_x509_certificate(&der)?;
    let names = certificate.subject_alternative_name()?.into_iter().flat_map(|names| &names.value.general_names);
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    Ok(names.filter_map(text).collect())
}
