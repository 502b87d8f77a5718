//! A node's certificate, key and CA, in memory and on disk.
//!
//! The files are readable only by their owner, and each is replaced atomically by a rename. Certificate and key share
//! one file, so a certificate is never seen without its key.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use pintle_base::durable;
use pintle_client::remote::tls;
use sha2::{Digest, Sha256};
use x509_parser::prelude::FromDer;

use super::JoinError;
use crate::history;

const CA: &str = "ca.crt";
/// The CAs that rotations have replaced. They are not trusted; they only show that an old join token was for this
/// cluster.
const FORMER_CAS: &str = "former-ca.crt";
/// Certificate and key together: one rename replaces both.
const PAIR: &str = "client.pem";

/// A node's CA bundle, client certificate and private key.
#[derive(Clone)]
pub struct Identity {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: String,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive() // never print the key
    }
}

fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("pki")
}

/// Writes DER as a PEM certificate.
pub fn to_pem(der: &[u8]) -> Vec<u8> {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let mut pem = String::from("-----BEGIN CERTIFICATE-----\n");
    for line in text.as_bytes().chunks(64) {
        pem.push_str(&String::from_utf8_lossy(line));
        pem.push('\n');
    }
    pem.push_str("-----END CERTIFICATE-----\n");
    pem.into_bytes()
}

fn first_der(pem: &[u8]) -> Result<Vec<u8>, JoinError> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem).map_err(|error| JoinError::Certificate(error.to_string()))?;
    Ok(pem.contents)
}

/// Lower-case hexadecimal SHA-256 of the first certificate in `pem`.
pub fn hash_of_pem(pem: &[u8]) -> Result<String, JoinError> {
    Ok(hex::encode(Sha256::digest(first_der(pem)?)))
}

fn all_der(pem: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    x509_parser::pem::Pem::iter_from_buffer(pem).map_while(Result::ok).map(|pem| pem.contents)
}

/// Whether a certificate in `pem` has this [`hash_of_pem`].
pub(super) fn has_hash(pem: &[u8], hash: &str) -> bool {
    all_der(pem).any(|der| hex::encode(Sha256::digest(der)) == hash)
}

/// Whether two CA bundles have a public key in common.
pub(super) fn share_key(one: &[u8], other: &[u8]) -> bool {
    let key = |der: Vec<u8>| Some(x509_parser::parse_x509_certificate(&der).ok()?.1.public_key().raw.to_vec());
    let others: Vec<_> = all_der(other).filter_map(key).collect();
    all_der(one).filter_map(key).any(|key| others.contains(&key))
}

impl Identity {
    pub fn new(ca: Vec<u8>, certificate: Vec<u8>, key: String) -> Self {
        Self { ca, certificate, key }
    }

    pub fn ca(&self) -> &[u8] {
        &self.ca
    }

    pub fn ca_hash(&self) -> Result<String, JoinError> {
        hash_of_pem(&self.ca)
    }

    /// Internal. Whether this identity belongs to the cluster with the CA `bundle`.
    #[doc(hidden)]
    pub fn shares_ca_with(&self, bundle: &[u8]) -> bool {
        share_key(&self.ca, bundle)
    }

    pub(super) fn with_ca(&self, ca: Vec<u8>) -> Self {
        Self { ca, ..self.clone() }
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.ca == other.ca && self.key == other.key
    }

    /// Whether the first CA of the bundle has signed the certificate.
    pub(super) fn is_from_first_ca(&self) -> Result<bool, JoinError> {
        let (ca, own) = (first_der(&self.ca)?, first_der(&self.certificate)?);
        let parse = |der| x509_parser::parse_x509_certificate(der).map_err(|it| JoinError::Certificate(it.to_string()));
        let ((_, ca), (_, own)) = (parse(&ca)?, parse(&own)?);
        Ok(own.verify_signature(Some(ca.public_key())).is_ok())
    }

    /// Returns the former CAs and the CAs of the bundle, without duplicates.
    pub(super) fn known_cas(&self, data_dir: &Path) -> Result<Vec<u8>, JoinError> {
        let former = match fs::read(dir(data_dir).join(FORMER_CAS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|source| JoinError::Files { what: "read certificate files", source })?,
        };
        let all: std::collections::BTreeSet<_> = all_der(&former).chain(all_der(&self.ca)).collect();
        Ok(all.iter().flat_map(|der| to_pem(der)).collect())
    }

    /// Adds the bundle to the former CAs. Call it before the bundle is replaced.
    pub(super) fn remember_ca(&self, data_dir: &Path) -> Result<(), JoinError> {
        durable::replace_private(&dir(data_dir).join(FORMER_CAS), &self.known_cas(data_dir)?)
            .map_err(|source| JoinError::Files { what: "write certificate files", source })
    }

    /// Reads what [`Identity::store`] wrote; `None` if the node never joined.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, JoinError> {
        let read = |name: &str| match fs::read(dir(data_dir).join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(JoinError::Files { what: "read certificate files", source }),
            Ok(bytes) => Ok(Some(bytes)),
        };
        let (Some(ca), Some(pair)) = (read(CA)?, read(PAIR)?) else { return Ok(None) };
        let text = String::from_utf8_lossy(&pair);
        let broken = || JoinError::Certificate(format!("{PAIR} does not hold a certificate and a key"));
        let at = text.find("-----BEGIN PRIVATE KEY-----").ok_or_else(broken)?;
        let (certificate, key) = text.split_at(at);
        first_der(certificate.as_bytes())?;
        Ok(Some(Self::new(ca, certificate.as_bytes().to_vec(), key.to_owned())))
    }

    /// Writes the files, owner-readable only. A node that gets its first certificate is being joined on purpose, so it
    /// forgets the history that it followed before.
    pub fn store(&self, data_dir: &Path) -> Result<(), JoinError> {
        let write = || {
            let dir = dir(data_dir);
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            // A cancelled renewal may still be writing, through the same temporary files.
            let lock = fs::File::open(&dir)?;
            if let Err(error) = lock.lock() {
                tracing::debug!(%error, "writing the certificate files without a lock");
            }
            if !dir.join(PAIR).try_exists()? {
                match fs::remove_file(history::file(data_dir)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => (),
                }
            }
            durable::replace_private(&dir.join(CA), &self.ca)?;
            let mut pair = self.certificate.clone();
            if !pair.ends_with(b"\n") {
                pair.push(b'\n');
            }
            pair.extend_from_slice(self.key.as_bytes());
            durable::replace_private(&dir.join(PAIR), &pair)
        };
        write().map_err(|source| JoinError::Files { what: "write certificate files", source })
    }

    /// Returns a TLS client config that presents this identity.
    pub fn client_config(&self) -> Result<Arc<rustls::ClientConfig>, JoinError> {
        tls::client_config(&self.ca, Some((&self.certificate, self.key.as_bytes()))).map_err(JoinError::Tls)
    }

    /// (subject's common name, not before, not after)
    fn read(&self) -> Result<(String, SystemTime, SystemTime), JoinError> {
        let der = first_der(&self.certificate)?;
        let broken = |text: String| JoinError::Certificate(text);
        let (_, certificate) =
            x509_parser::certificate::X509Certificate::from_der(&der).map_err(|error| broken(error.to_string()))?;
        let name =
            certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok().map(str::to_owned));
        let time = |time: x509_parser::time::ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
        };
        let validity = certificate.validity();
        Ok((
            name.ok_or_else(|| broken("no common name".to_owned()))?,
            time(validity.not_before),
            time(validity.not_after),
        ))
    }

    pub fn user(&self) -> Result<String, JoinError> {
        self.read().map(|(name, ..)| name)
    }

    pub fn expires(&self) -> Result<SystemTime, JoinError> {
        self.read().map(|(_, _, end)| end)
    }

    /// Two thirds of the certificate's life.
    pub fn renew_at(&self) -> Result<SystemTime, JoinError> {
        let (_, begin, end) = self.read()?;
        let life = end.duration_since(begin).unwrap_or_default();
        Ok(begin + life.mul_f64(2.0 / 3.0))
    }
}

/// Identities for tests.
#[cfg(test)]
pub mod testing {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    /// A self-signed identity for `user`, valid from 2000 until the given year.
    pub fn made(user: &str, until: i32) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let mut params = CertificateParams::new(Vec::new()).expect("params");
        params.distinguished_name.push(DnType::CommonName, user);
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let certificate = params.self_signed(&key).expect("certificate");
        Identity::new(certificate.pem().into_bytes(), certificate.pem().into_bytes(), key.serialize_pem())
    }
}

#[cfg(test)]
mod tests {
    use super::super::*;
    use super::*;
    use crate::options::RuntimeChoice;
    use std::os::unix::fs::PermissionsExt;

    fn made(name: &str) -> Identity {
        testing::made(name, 4096)
    }

    #[tokio::test]
    async fn an_expired_certificate_does_not_keep_the_agent_from_starting() {
        let dir = tempfile::tempdir().expect("directory");
        testing::made("system:node:w1", 2001).store(dir.path()).expect("stored");
        let address = "10.0.0.1".parse().expect("address");
        let options = NodeOptions::new("w1", dir.path().to_path_buf(), address, RuntimeChoice::Simulated);
        let group = Group::new("join-test");
        let found = super::super::load_or_bootstrap(&options, &group).await.expect("no server and no token is needed");
        assert!(found.expires().expect("time") < clock::wall() && found.client_config().is_ok());
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| async {
            Err::<http::Response<String>, _>(io::Error::other("no server"))
        });
        let client = kube::Client::new(service, "default");
        let renewed = renew_once(&options, &found, &client, &group).await;
        assert!(matches!(renewed, Err(JoinError::Request(_))), "it asks with the expired certificate");
        let options = NodeOptions { token: Some("abcdef.0123456789abcdef".to_owned()), ..options };
        let renewed = renew_once(&options, &found, &client, &group).await;
        assert!(matches!(renewed, Err(JoinError::NoTrust)), "and then with its token");
    }

    #[test]
    fn what_is_stored_is_loaded_and_closed_to_others() {
        let dir = tempfile::tempdir().expect("directory");
        assert!(Identity::load(dir.path()).expect("readable").is_none());
        made("system:node:w1").store(dir.path()).expect("stored");
        let found = Identity::load(dir.path()).expect("readable").expect("there");
        assert_eq!(found.user().expect("user"), "system:node:w1");
        assert!(found.client_config().is_ok());
        assert!(found.renew_at().expect("time") < found.expires().expect("time"));
        for name in [CA, PAIR] {
            let mode = fs::metadata(dir.path().join("pki").join(name)).expect("meta").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        assert_eq!(format!("{found:?}"), "Identity { .. }");
    }

    #[tokio::test]
    async fn directories_of_others_are_refused() {
        let dir = tempfile::tempdir().expect("directory");
        let held = made("system:node:w1");
        held.store(dir.path()).expect("stored");
        let group = Group::new("join-test");
        let mut options = NodeOptions::new(
            "w1",
            dir.path().to_path_buf(),
            "10.0.0.1".parse().expect("address"),
            RuntimeChoice::Simulated,
        );
        options.trust = Some(Trust::CaHash(format!("sha256:{}", held.ca_hash().expect("hash"))));
        assert!(super::super::load_or_bootstrap(&options, &group).await.is_ok());
        options.node_name = "w2".into();
        assert!(matches!(super::super::load_or_bootstrap(&options, &group).await, Err(JoinError::OtherNode { .. })));
        options.node_name = "w1".into();
        held.remember_ca(dir.path()).expect("written");
        made("system:node:w1").store(dir.path()).expect("stored");
        assert!(
            super::super::load_or_bootstrap(&options, &group).await.is_ok(),
            "the token names a CA that was rotated"
        );
        options.trust = Some(Trust::CaHash("00".repeat(32)));
        assert!(matches!(
            super::super::load_or_bootstrap(&options, &group).await,
            Err(JoinError::ForeignCluster { .. })
        ));
        fs::write(dir.path().join("pki").join(PAIR), "garbage").expect("write");
        assert!(matches!(super::super::load_or_bootstrap(&options, &group).await, Err(JoinError::Certificate(_))));
        fs::remove_dir_all(dir.path().join("pki")).expect("remove");
        options.token = None;
        assert!(matches!(super::super::load_or_bootstrap(&options, &group).await, Err(JoinError::NoToken)));
    }
}
