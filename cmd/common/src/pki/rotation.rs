//! The three phases in which a key is replaced. No I/O.
//!
//! Invariant: servers that are one phase apart accept what the other signs or encrypts. Each phase can be applied
//! twice.

use std::fmt;

use anyhow::{Context, Result, anyhow, bail};
use pintle_apiserver::storage::encryption::RotatedKey;
use rcgen::{Issuer, KeyPair};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

use super::{Authority, as_pem, ca_params, certificates, key_hashes, key_id};

/// A client that trusts the CA of so many rotations ago still trusts the servers. Verifiers limit a chain's length.
const CROSS_CERTIFICATES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum KeyKind {
    /// The CA that signs the certificates of servers, nodes and users
    Ca,
    /// The key that signs service account tokens
    ServiceAccountKey,
    /// The key that encrypts Secrets in the store; turns encryption on if it is off
    EncryptionKey,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ca => "ca",
            Self::ServiceAccountKey => "service-account-key",
            Self::EncryptionKey => "encryption-key",
        })
    }
}

/// Holds a private key, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NewKey {
    Ca { certificate: String, key: String, cross_certificate: String },
    ServiceAccount(String),
    Encryption(RotatedKey),
}

impl NewKey {
    pub fn generate(kind: KeyKind, current: &Authority) -> Result<Self> {
        match kind {
            KeyKind::Ca => Self::generate_ca(current),
            KeyKind::ServiceAccountKey => {
                Ok(Self::ServiceAccount(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem()))
            }
            KeyKind::EncryptionKey => {
                let secret = ring::rand::generate(&ring::rand::SystemRandom::new());
                Ok(Self::Encryption(RotatedKey::new(secret.map_err(|_| anyhow!("no random numbers"))?.expose())))
            }
        }
    }

    /// Pods read `ca.crt` once, at their start. The cross certificate keeps them connected without a restart.
    fn generate_ca(current: &Authority) -> Result<Self> {
        let der = current.der()?;
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).context("read ca.crt")?;
        if parsed.basic_constraints()?.is_some_and(|it| it.value.path_len_constraint == Some(0)) {
            bail!("ca.crt has pathlen:0, so it cannot sign its successor; first renew it without that constraint");
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        // Verifiers look an issuer up by its name, so no two CAs share one.
        let mut params = ca_params(&key_id(&key.serialize_pem())?[..12]);
        let certificate = params.self_signed(&key)?.pem();
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_pem(&current.certificate, KeyPair::from_pem(&current.key)?)?;
        let cross_certificate = params.signed_by(&key, &issuer)?.pem();
        Ok(Self::Ca { certificate, key: key.serialize_pem(), cross_certificate })
    }

    /// Names the key in the later phases.
    pub fn id(&self) -> Result<String> {
        match self {
            Self::Ca { key, .. } | Self::ServiceAccount(key) => key_id(key),
            Self::Encryption(key) => Ok(key.name.clone()),
        }
    }
}

impl Authority {
    /// Phase 1: accepts the new key. `replaceable` are the keys of the encryption configuration that write now.
    pub fn add_key(&mut self, new: NewKey, replaceable: Vec<String>) -> Result<()> {
        let id = new.id()?;
        match new {
            NewKey::Ca { certificate, key, cross_certificate } => {
                self.keyring.backup_secret = Some(self.backup_secret()?.expose());
                if !key_hashes(&self.certificate)?.contains(&id) {
                    self.certificate = format!("{}\n{certificate}", self.certificate.trim_end());
                }
                self.keyring.ca_keys = vec![self.key.clone(), key];
                self.keyring.ca_lineage = self.lineage()?;
                let chain = &mut self.keyring.cross_certificates;
                chain.insert(0, cross_certificate);
                chain.dedup();
                chain.truncate(CROSS_CERTIFICATES);
            }
            NewKey::ServiceAccount(key) => {
                if self.service_account_keys().iter().all(|(known, _)| *known != id) {
                    self.service_account_key = format!("{}\n{key}", self.service_account_key.trim_end());
                }
            }
            NewKey::Encryption(key) => {
                let rotated = &mut self.keyring.encryption;
                rotated.keys.retain(|known| *known != key);
                rotated.keys.push(key);
                // Until phase 2 the last rotated key, if any, takes their place. All servers have it.
                rotated.replaces = replaceable;
            }
        }
        Ok(())
    }

    /// Phase 2: signs or encrypts with the key `id`, and still accepts the others.
    pub fn use_key(&mut self, kind: KeyKind, id: &str) -> Result<()> {
        self.put_first(kind, id, usize::MAX)
    }

    /// Phase 3: accepts only the key `id`. Encryption keys stay, since stored objects may need them.
    pub fn retire_others(&mut self, kind: KeyKind, id: &str) -> Result<()> {
        self.put_first(kind, id, 1)?;
        self.keyring.ca_keys.clear();
        Ok(())
    }

    fn put_first(&mut self, kind: KeyKind, id: &str, keep: usize) -> Result<()> {
        let missing = || anyhow!("this server lacks the new {kind}; copy the files in pki-dir from another server");
        let reorder = |mut all: Vec<(String, String)>| {
            all.sort_by_key(|(other, _)| other != id);
            all.first().filter(|(first, _)| first == id).ok_or_else(missing)?;
            anyhow::Ok(all.into_iter().take(keep).map(|(_, pem)| pem).collect())
        };
        match kind {
            KeyKind::Ca => {
                let pems = certificates(&self.certificate)?.into_iter().map(|der| as_pem("CERTIFICATE", &der));
                self.certificate = reorder(key_hashes(&self.certificate)?.into_iter().zip(pems).collect())?;
                self.select_ca_key()?;
            }
            KeyKind::ServiceAccountKey => self.service_account_key = reorder(self.service_account_keys())?,
            KeyKind::EncryptionKey => {
                self.keyring.encryption.keys.iter().find(|key| key.name == id).ok_or_else(missing)?;
                self.keyring.encryption.active = Some(id.to_owned());
            }
        }
        Ok(())
    }

    /// Id and PEM of each key in `sa.key`.
    fn service_account_keys(&self) -> Vec<(String, String)> {
        let keys = PrivateKeyDer::pem_slice_iter(self.service_account_key.as_bytes()).flatten();
        let pems = keys.map(|key| as_pem("PRIVATE KEY", key.secret_der()));
        pems.map(|pem| (key_id(&pem).unwrap_or_default(), pem)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use pintle_api::tokens::jwt::Keys;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::UnixTime;

    use super::super::Subject;
    use super::*;

    /// The keys in `directory` before the rotation, and after each phase.
    fn rotate(directory: &Path, kind: KeyKind) -> [Authority; 4] {
        let before = Authority::load_or_create(directory, "test").expect("keys");
        let (new, serial) = (NewKey::generate(kind, &before).expect("key"), before.keyring.serial);
        let (id, encoded) = (new.id().expect("id"), serde_json::to_string(&new).expect("JSON"));
        let twice = |step: u64, change: &dyn Fn(&mut Authority) -> Result<()>| {
            let once = Authority::update(directory, serial + step, change).expect("applied");
            let mut again = once.clone();
            change(&mut again).expect("applied again");
            assert!(again == once && once == Authority::load(directory).expect("loads"), "phase {step}");
            once
        };
        [
            before,
            twice(1, &|keys| keys.add_key(serde_json::from_str(&encoded)?, Vec::new())),
            twice(2, &|keys| keys.use_key(kind, &id)),
            twice(3, &|keys| keys.retire_others(kind, &id)),
        ]
    }

    fn accepts_client(server: &Authority, client: &Authority) -> bool {
        let leaf = client.issue(&Subject { common_name: "c", organizations: &[], names: &[] }).expect("issued");
        let chain = client.chain(&leaf).expect("chain");
        server.clients().expect("verifier").verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).is_ok()
    }

    fn trusts_server(client: &Authority, server: &Authority) -> bool {
        let leaf = server.issue(&Subject { common_name: "s", organizations: &[], names: &["s".to_owned()] });
        let chain = server.chain(&leaf.expect("issued")).expect("chain");
        let roots = Arc::new(client.roots().expect("roots"));
        let provider = Arc::new(pintle_wire::tls::crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build().expect("built");
        verifier
            .verify_server_cert(&chain[0], &chain[1..], &"s".try_into().expect("name"), &[], UnixTime::now())
            .is_ok()
    }

    fn accepts_token(server: &Authority, signer: &Authority) -> bool {
        let keys = |of: &Authority| Keys::from_pem(&of.service_account_key, &of.service_account_public_keys());
        let token = keys(signer).and_then(|keys| keys.sign(&"claims")).expect("signed");
        keys(server).expect("keys").verify::<String>(&token).is_ok()
    }

    #[test]
    fn neighbouring_phases_accept_each_other_and_the_last_refuses_the_old_key() {
        let _ = pintle_wire::tls::crypto_provider().install_default();
        let directory = tempfile::tempdir().expect("tempdir");
        type Accepts = fn(&Authority, &Authority) -> bool;
        for (kind, accepts) in [(KeyKind::Ca, accepts_client as Accepts), (KeyKind::ServiceAccountKey, accepts_token)] {
            let phases = rotate(directory.path(), kind);
            assert!(phases.windows(2).all(|pair| accepts(&pair[0], &pair[1]) && accepts(&pair[1], &pair[0])), "{kind}");
            assert!(!accepts(&phases[3], &phases[0]), "{kind}");
        }
    }

    #[test]
    fn the_first_ca_still_trusts_servers_and_identifies_the_cluster_after_four_rotations() {
        let _ = pintle_wire::tls::crypto_provider().install_default();
        let directory = tempfile::tempdir().expect("tempdir");
        let first = Authority::load_or_create(directory.path(), "test").expect("keys");
        for rotation in 1..=CROSS_CERTIFICATES + 1 {
            let [.., last] = rotate(directory.path(), KeyKind::Ca);
            assert_eq!(trusts_server(&first, &last), rotation <= CROSS_CERTIFICATES);
            assert!(last.knows_ca(&first.certificate).expect("parses"));
            assert_eq!(last.backup_secret().expect("secret"), first.backup_secret().expect("secret"));
        }
    }

    #[test]
    fn a_replacement_that_fails_at_any_file_leaves_usable_keys_and_can_be_repeated() {
        let _ = pintle_wire::tls::crypto_provider().install_default();
        let source = tempfile::tempdir().expect("tempdir");
        let [old, .., new] = rotate(source.path(), KeyKind::Ca);
        for file in ["keyring.json", "ca.crt", "ca.key"] {
            let directory = tempfile::tempdir().expect("tempdir");
            old.install(directory.path(), |_| false).expect("written");
            let obstacle = directory.path().join(format!("{file}.new"));
            fs::create_dir_all(obstacle.join("full")).expect("create");
            assert!(new.install(directory.path(), |_| false).is_err(), "{file}");
            let between = Authority::load(directory.path()).expect("loads");
            assert!(between.check().is_ok() && between.keyring.serial == 0, "{file}");
            fs::remove_dir_all(obstacle).expect("remove");
            new.install(directory.path(), |_| false).expect("written");
            assert_eq!(fs::read_to_string(directory.path().join("ca.key")).expect("read"), new.key);
            assert!(Authority::load(directory.path()).expect("loads").keyring == new.keyring);
        }
    }
}
