//! The cluster's CA and the leaf certificates that it signs. Used by `cluster up`, `server` and `kubeconfig`.
//!
//! New keys are ECDSA P-256; imported ones may be RSA. Private keys are written with mode 0600 before anything refers
//! to them. The directory holds `ca.crt`, `ca.key`, `sa.key` (the key that signs service account tokens) and
//! `keyring.json`. Servers issue their own certificates from it, at every start and again while they run.

mod files;
mod keyring;
pub mod rotation;

use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use pintle_apiserver::endpoints::edge::ClientCertificates;
pub use pintle_member::data_dir::private_directory;
pub use pintle_member::pem::{certificates, common_name, private_key, roots};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use self::files::Keyring;

pub const KEYRING: &str = "keyring.json";

/// Leaf certificates are valid for a year, and the CA for ten.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Tolerates clocks that run behind the issuer's.
const BACKDATE: Duration = Duration::from_secs(3600);

/// A certificate with its private key, both PEM.
#[derive(Clone)]
pub struct Leaf {
    pub certificate: String,
    pub key: String,
}

/// The subject and SANs of a leaf certificate.
pub struct Subject<'a> {
    pub common_name: &'a str,
    pub organizations: &'a [&'a str],
    /// DNS names and addresses; empty for client certificates.
    pub names: &'a [String],
}

/// The keys of one cluster. Holds private keys, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Authority {
    #[serde(skip)]
    directory: PathBuf,
    /// All trusted CAs; the first one signs.
    #[serde(rename = "ca-certificate")]
    pub certificate: String,
    #[serde(rename = "ca-key")]
    pub key: String,
    /// PKCS#8 PEM of the service account keys: the first signs tokens, all verify them.
    pub service_account_key: String,
    #[serde(default)]
    pub keyring: Keyring,
}

impl Authority {
    /// Loads the authority of `directory`, creating it there on first use.
    pub fn load_or_create(directory: &Path, cluster: &str) -> Result<Self> {
        if !directory.join("ca.crt").exists() {
            Self::create(directory, &ca_params(cluster))?;
        }
        Self::load(directory)
    }

    /// Internal. As [`Self::load_or_create`], for a new cluster: keys that are created include one that encrypts Secrets.
    #[doc(hidden)]
    pub fn load_or_create_encrypting(directory: &Path, cluster: &str) -> Result<Self> {
        if directory.join("ca.crt").exists() {
            return Self::load(directory);
        }

        let mut params = ca_params(cluster);
        params.distinguished_name.push(DnType::OrganizationalUnitName, keyring::ENCRYPTING_UNIT);
        Self::create(directory, &params)?;

        // A crash before this loses nothing, because the key follows from the CA.
        let authority = Self::load(directory)?;
        authority.keyring.write(directory)?;
        Ok(authority)
    }

    fn create(directory: &Path, params: &CertificateParams) -> Result<()> {
        fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("generate the authority's key")?;
        let certificate = params.self_signed(&key).context("sign the authority's certificate")?;
        write_private(&directory.join("ca.key"), &key.serialize_pem())?;
        write_private(
            &directory.join("sa.key"),
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem(),
        )?;
        // Last, so that a directory with a certificate is complete.
        pintle_base::durable::replace(&directory.join("ca.crt"), certificate.pem().as_bytes()).context("write ca.crt")
    }

    /// The public halves of all keys in `sa.key`, as PEM.
    pub fn service_account_public_keys(&self) -> Vec<String> {
        let keys = PrivateKeyDer::pem_slice_iter(self.service_account_key.as_bytes());
        let public = keys.zip(1..).filter_map(|(der, position)| {
            let key = der.ok().and_then(|der| KeyPair::try_from(&der).ok());
            let key =
                key.filter(|key| [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_RSA_SHA256].contains(&key.algorithm()));
            if key.is_none() {
                tracing::warn!(position, "a key in sa.key is neither a P-256 nor an RSA key; its tokens are refused");
            }
            key.map(|key| key.public_key_pem())
        });
        public.collect()
    }

    /// Refuses keys that a server could not work with.
    pub fn check(&self) -> Result<()> {
        let leaf = self.issue(&Subject { common_name: "check", organizations: &[], names: &[] })?;
        let verified = self.clients()?.verify_client_cert(&certificates(&leaf.certificate)?[0], &[], UnixTime::now());
        verified.context("the CA key does not belong to the CA certificate")?;
        Ok(pintle_api::tokens::jwt::Keys::from_pem(&self.service_account_key, &[]).map(drop)?)
    }

    pub fn certificate_path(&self) -> PathBuf {
        self.directory.join("ca.crt")
    }

    /// Signs a leaf. Server names make it usable as server certificate too.
    pub fn issue(&self, subject: &Subject<'_>) -> Result<Leaf> {
        self.issue_for(subject, LEAF_LIFETIME)
    }

    pub fn issue_for(&self, subject: &Subject<'_>, lifetime: Duration) -> Result<Leaf> {
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key).context("read ca.key")?)
            .context("read ca.crt")?;
        if subject.organizations.len() > 1 {
            // The library keeps one value per attribute, so a second group would silently replace the first.
            bail!("a certificate names one group, not {}", subject.organizations.len());
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(subject.common_name, subject.organizations);
        params.subject_alt_names = subject.names.iter().map(|name| san(name)).collect::<Result<_>>()?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.names.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, lifetime);
        let certificate = params.signed_by(&key, &issuer).context("sign a certificate")?;
        Ok(Leaf { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Issues a client certificate with the subject and expiry of `old`.
    pub fn reissue(&self, old: &CertificateDer<'_>) -> Result<Leaf> {
        let (_, parsed) = X509Certificate::from_der(old).context("parse the client certificate")?;
        let left = u64::try_from(parsed.validity().not_after.timestamp() - pintle_base::clock::unix_seconds());
        let left = Duration::from_secs(left.ok().context("the client certificate has expired")?);
        let (user, groups) = (common_name(old).unwrap_or_default(), organizations(old));
        let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
        self.issue_for(&Subject { common_name: &user, organizations: &groups, names: &[] }, left)
    }

    /// Returns the id of a cluster that is bootstrapped with this certificate. Its data directories keep it from then
    /// on.
    pub fn cluster_id(&self) -> Result<u64> {
        Ok(cluster_id_of(&self.der()?))
    }

    /// The private key without its PEM wrapping, which editors and copying may change. Secrets are derived from it.
    pub fn key_material(&self) -> Result<Vec<u8>> {
        Ok(private_key(&self.key).context("read ca.key")?.secret_der().to_vec())
    }

    /// SHA-256 of the authority's certificate in hex: what a join token pins.
    pub fn fingerprint(&self) -> Result<String> {
        fingerprint(&self.certificate)
    }

    pub(crate) fn der(&self) -> Result<CertificateDer<'static>> {
        Ok(certificates(&self.certificate)?.remove(0))
    }

    pub fn roots(&self) -> Result<rustls::RootCertStore> {
        roots(&self.certificate)
    }

    /// Builds the mutual TLS configuration of the cluster's internal listeners: presents `leaf`, and requires a client
    /// certificate from this CA.
    pub fn server_config(&self, leaf: &Leaf, alpn: &[&str]) -> Result<Arc<rustls::ServerConfig>> {
        let mut config = self.listening(self.clients()?, leaf, alpn)?;
        pintle_member::store_tls::disable_resumption(Arc::make_mut(&mut config));
        Ok(config)
    }

    /// Returns the client certificate verifier for the API server, which verifies after the handshake.
    pub fn api_clients(&self) -> Result<ClientCertificates> {
        Ok(ClientCertificates::with_verifier(self.clients()?))
    }

    /// Builds the API server's TLS configuration: presents `leaf` and accepts any client certificate, for `clients` to
    /// verify.
    pub fn api_config(
        &self,
        clients: &ClientCertificates,
        leaf: &Leaf,
        alpn: &[&str],
    ) -> Result<Arc<rustls::ServerConfig>> {
        self.listening(clients.for_tls(), leaf, alpn)
    }

    /// Returns the chain to present with `leaf`, including the cross certificates for clients that trust a former CA.
    fn chain(&self, leaf: &Leaf) -> Result<Vec<CertificateDer<'static>>> {
        certificates(&format!("{}\n{}", leaf.certificate, self.keyring.cross_certificates.concat()))
    }

    pub fn clients(&self) -> Result<Arc<dyn ClientCertVerifier>> {
        let roots = Arc::new(self.roots()?);
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        verifier.context("build the client certificate verifier")
    }

    fn listening(
        &self,
        clients: Arc<dyn ClientCertVerifier>,
        leaf: &Leaf,
        alpn: &[&str],
    ) -> Result<Arc<rustls::ServerConfig>> {
        // Include the CAs, so that a joining node can compare them with the hash in its token.
        let mut chain = self.chain(leaf)?;
        chain.extend(certificates(&self.certificate)?);
        let mut config = crate::listener_tls::builder()?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain, private_key(&leaf.key)?)
            .context("use the server certificate")?;
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        Ok(Arc::new(config))
    }

    /// TLS for dialling servers of this cluster as `leaf`.
    pub fn client_config(&self, leaf: &Leaf, alpn: &[&str]) -> Result<Arc<rustls::ClientConfig>> {
        let mut config = pintle_wire::tls::cluster_client_builder()
            .with_root_certificates(self.roots()?)
            .with_client_auth_cert(self.chain(leaf)?, private_key(&leaf.key)?)
            .context("use the client certificate")?;
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        Ok(Arc::new(config))
    }
}

/// Converts the keys in `pem` to PKCS #8. Text without a key in another format is returned unchanged, for its reader to
/// validate.
fn as_pkcs8(pem: String) -> String {
    let keys: Vec<_> = PrivateKeyDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    if keys.iter().all(|key| matches!(key, PrivateKeyDer::Pkcs8(_))) {
        return pem;
    }
    keys.iter().map(|key| as_pem("PRIVATE KEY", &pintle_api::tokens::jwt::to_pkcs8(key))).collect()
}

pub fn as_pem(label: &str, der: &[u8]) -> String {
    let text = BASE64_STANDARD.encode(der);
    let lines: Vec<_> = text.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn ca_params(suffix: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&format!("pintle-ca-{suffix}"), &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    set_validity(&mut params, AUTHORITY_LIFETIME);
    params
}

/// Returns the hash that [`key_hashes`] gives for a certificate of the private key in `pem`.
fn key_id(pem: &str) -> Result<String> {
    Ok(hex::encode(Sha256::digest(KeyPair::from_pem(pem)?.subject_public_key_info())))
}

/// Which of the CAs in `bundle` has signed `certificate`.
pub fn issuer_position(bundle: &str, certificate: &CertificateDer<'_>) -> Option<usize> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    certificates(bundle).ok()?.iter().position(|ca| {
        X509Certificate::from_der(ca).is_ok_and(|(_, ca)| certificate.verify_signature(Some(ca.public_key())).is_ok())
    })
}

/// SHA-256 of the first certificate in `pem`, in hex.
pub fn fingerprint(pem: &str) -> Result<String> {
    Ok(hex::encode(Sha256::digest(&certificates(pem)?[0])))
}

/// The first eight bytes of the certificate's SHA-256, never zero.
pub fn cluster_id_of(certificate: &CertificateDer<'_>) -> u64 {
    Sha256::digest(certificate).first_chunk().map_or(1, |bytes| u64::from_be_bytes(*bytes).max(1))
}

/// SHA-256 of the public key of each certificate in `pem`. A renewed certificate keeps it.
pub(crate) fn key_hashes(pem: &str) -> Result<Vec<String>> {
    let hash = |der: &CertificateDer<'_>| {
        let (_, parsed) = X509Certificate::from_der(der).context("parse the CA certificate")?;
        Ok(hex::encode(Sha256::digest(parsed.public_key().raw)))
    };
    certificates(pem)?.iter().map(hash).collect()
}

/// Whether two CA bundles have a key in common.
pub(crate) fn share_key(one: &str, other: &str) -> Result<bool> {
    let other = key_hashes(other)?;
    Ok(key_hashes(one)?.iter().any(|hash| other.contains(hash)))
}

/// Creates a self-signed server certificate.
pub fn self_signed(organization: &str, names: &[String], lifetime: Duration) -> Result<Leaf> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.subject_alt_names = names.iter().map(|name| san(name)).collect::<Result<_>>()?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    set_validity(&mut params, lifetime);
    let certificate = params.self_signed(&key).context("sign a certificate with its own key")?;
    Ok(Leaf { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// The organisations in the subject of a certificate: groups, for Kubernetes.
pub fn organizations(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    parsed.subject().iter_organization().filter_map(|name| name.as_str().ok()).map(str::to_owned).collect()
}

/// Returns the expiry of the first certificate in `pem`, in Unix seconds.
pub fn end(pem: &str) -> Option<i64> {
    let der = certificates(pem).ok()?.into_iter().next()?;
    Some(x509_parser::parse_x509_certificate(&der).ok()?.1.validity().not_after.timestamp())
}

/// Loads the system's root CAs. `setting` is the option with which the user can name others.
pub fn system_roots(setting: &str) -> Result<rustls::RootCertStore> {
    let roots = pintle_wire::tls::CaBundle::system().map(|bundle| bundle.roots()).filter(|roots| !roots.is_empty());
    roots.with_context(|| format!("this machine has no CA bundle; name the CAs with {setting}"))
}

fn name(common_name: &str, organizations: &[&str]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    for organization in organizations {
        name.push(DnType::OrganizationName, *organization);
    }
    name.push(DnType::CommonName, common_name);
    name
}

fn san(name: &str) -> Result<SanType> {
    Ok(match name.parse::<IpAddr>() {
        Ok(address) => SanType::IpAddress(address),
        Err(_) => SanType::DnsName(name.try_into().ok().with_context(|| {
            format!("{name:?} is neither an address nor a DNS name: these have letters, digits, `-` and `.`")
        })?),
    })
}

fn set_validity(params: &mut CertificateParams, lifetime: Duration) {
    let now = pintle_base::clock::wall();
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + lifetime).into();
    let mut random = [0u8; 10];
    pintle_base::rng::fill(&mut random);
    let serial = pintle_apiserver::endpoints::edge::serial_number(pintle_base::clock::unix_millis(), random);
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

/// Writes `content` with mode 0600 from the start and makes it durable.
pub fn write_private(path: &Path, content: &str) -> Result<()> {
    write_private_for(path, content, None)
}

/// Like [`write_private`], for a file that another user and group own.
///
/// It is written to an unpredictable temporary name and then renamed, so that a symbolic link at `path` is replaced and
/// never followed.
pub(crate) fn write_private_for(path: &Path, content: &str, owner: Option<(u32, u32)>) -> Result<()> {
    let mut random = [0u8; 8];
    pintle_base::rng::fill(&mut random);
    let temporary = path.with_extension(format!("{}.tmp", hex::encode(random)));
    let write = || -> std::io::Result<()> {
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(content.as_bytes())?;
        if let Some((user, group)) = owner {
            std::os::unix::fs::fchown(&file, Some(user), Some(group))?;
        }
        file.sync_all()?;
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary))).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_private_directory_is_closed_to_others_also_if_it_was_open() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("a/b");
        fs::create_dir_all(&path).expect("create");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("open");
        for path in [path, directory.path().join("c")] {
            private_directory(&path).expect("private");
            assert_eq!(fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o700);
        }
    }

    #[test]
    fn a_private_file_replaces_a_link_and_leaves_what_it_names() {
        let directory = tempfile::tempdir().expect("tempdir");
        let (path, other) = (directory.path().join("config"), directory.path().join("other"));
        fs::write(&other, "theirs").expect("write");
        for link in [path.clone(), path.with_extension("tmp")] {
            std::os::unix::fs::symlink(&other, link).expect("link");
        }
        write_private(&path, "ours").expect("written");
        let read = |path: &Path| fs::read_to_string(path).expect("read");
        assert_eq!((read(&path), read(&other)), ("ours".to_owned(), "theirs".to_owned()));
        let metadata = fs::symlink_metadata(&path).expect("metadata");
        assert!(metadata.is_file() && metadata.permissions().mode() & 0o777 == 0o600);
        assert_eq!(fs::read_dir(directory.path()).expect("list").count(), 3, "nothing is left beside it");
    }

    #[test]
    fn organizations_are_read_from_the_subject() {
        let directory = tempfile::tempdir().expect("tempdir");
        let authority = Authority::load_or_create(directory.path(), "test").expect("create");
        let leaf = authority
            .issue(&Subject { common_name: "x", organizations: &["system:nodes"], names: &[] })
            .expect("issue");
        let certificate = certificates(&leaf.certificate).expect("PEM").remove(0);
        assert_eq!(organizations(&certificate), ["system:nodes"]);
        let two = Subject { common_name: "x", organizations: &["a", "b"], names: &[] };
        assert!(authority.issue(&two).is_err(), "a group is never dropped in silence");
        assert!(organizations(&CertificateDer::from(vec![0x30, 3, 2])).is_empty());
    }

    #[test]
    fn an_authority_survives_reloading_and_signs_leaves_rustls_accepts() {
        let directory = tempfile::tempdir().expect("tempdir");
        let first = Authority::load_or_create(directory.path(), "test").expect("create");
        let again = Authority::load_or_create(directory.path(), "other").expect("load");
        assert_eq!(first.fingerprint().expect("hash"), again.fingerprint().expect("hash"));
        assert_eq!(first.cluster_id().expect("id"), again.cluster_id().expect("id"));

        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let leaf = again.issue(&Subject { common_name: "s1", organizations: &["o"], names: &names }).expect("issue");
        let _ = pintle_wire::tls::crypto_provider().install_default();
        again.server_config(&leaf, &["h2"]).expect("server config");
        again.client_config(&leaf, &["h2"]).expect("client config");
    }

    #[test]
    fn tokens_of_every_key_in_the_file_are_accepted() {
        use pintle_api::tokens::jwt::Keys;
        let directory = tempfile::tempdir().expect("tempdir");
        let mut authority = Authority::load_or_create(directory.path(), "test").expect("create");
        let keys = |authority: &Authority| {
            Keys::from_pem(&authority.service_account_key, &authority.service_account_public_keys()).expect("keys")
        };
        let old = keys(&authority).sign(&"claims").expect("signed");
        let new_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key").serialize_pem();
        let unusable = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("key").serialize_pem();
        authority.service_account_key = format!("{new_key}{unusable}{}", authority.service_account_key);
        assert_eq!(keys(&authority).verify::<String>(&old).as_deref(), Ok("claims"));
        let new = keys(&authority).sign(&"claims").expect("signed");
        authority.service_account_key = new_key;
        assert!(keys(&authority).verify::<String>(&new).is_ok(), "the first key signs");
        assert!(keys(&authority).verify::<String>(&old).is_err());
    }

    #[test]
    fn keys_are_readable_by_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().expect("tempdir");
        Authority::load_or_create(directory.path(), "test").expect("create");
        for name in ["ca.key", "sa.key"] {
            let mode = fs::metadata(directory.path().join(name)).expect("exists").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
    }
}
