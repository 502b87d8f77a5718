//! The encryption keys of a cluster over time: the newest configuration, which a restored server runs with, and the
//! older ones that restored data may still need.
//!
//! Invariants: no key is written to a disk, and no error contains a key or a value.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use nix::sys::memfd::{MFdFlags, memfd_create};
use pintle_apiserver::storage::encryption::{Encryption, RotatedKeys};
use pintle_base::task::Group;
use tokio::sync::OnceCell;

use crate::bundle::{Bundle, ENCRYPTION};

const ENCRYPTED: &[u8] = b"k8s:enc:";
const AES_CBC: &[u8] = b"k8s:enc:aescbc:";
/// The magic prefix of kube-apiserver's protobuf encoding.
const PROTOBUF: &[u8] = b"k8s\0";
/// How upstream's error begins if a KMS plugin does not unwrap a data key.
const PLUGIN_FAILED: &str = "failed to decrypt DEK";
/// The longest provider and key name that an error repeats.
const LABEL_BYTES: usize = 120;

/// Cheap to clone.
#[derive(Clone)]
pub struct Keys {
    newest: Encryption,
    /// Newest first.
    older: Arc<[Older]>,
}

/// Loaded on first use, because its KMS plugin may be long gone.
struct Older {
    source: Source,
    loaded: OnceCell<Result<Encryption, String>>,
}

/// What a bundle says about encryption. Holds keys, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
struct Source {
    configuration: Option<String>,
    rotated: RotatedKeys,
}

/// A decrypted value.
pub(super) struct Opened {
    pub(super) plain: Bytes,
    /// Whether the newest configuration can read the stored value.
    pub(super) is_current: bool,
}

/// Why a value was not decrypted.
pub(super) enum Locked {
    /// The newest configuration leaves it to a KMS plugin that does not decrypt it here. It may well be intact.
    NeedsPlugin(String),
    Undecryptable(String),
}

impl Keys {
    /// The keys of a restore. `older` is oldest first, and may include `newest`.
    ///
    /// # Errors
    /// The newest encryption configuration is invalid, so no server would start with it.
    pub async fn new(newest: &Bundle, older: &[Bundle]) -> Result<Self> {
        let source = Source::of(newest);
        let encryption = source.load().await.context("load the newest encryption configuration in the backups")?;
        Ok(Self::with(encryption, Some(&source), older))
    }

    /// The keys of a running server, and those in `older`, which is oldest first.
    pub fn of_server(running: &Encryption, older: &[Bundle]) -> Self {
        Self::with(running.clone(), None, older)
    }

    fn with(newest: Encryption, newest_source: Option<&Source>, bundles: &[Bundle]) -> Self {
        let mut older: Vec<Older> = Vec::new();
        for source in bundles.iter().rev().map(Source::of) {
            let is_known = newest_source == Some(&source) || older.iter().any(|known| known.source == source);
            if !is_known {
                older.push(Older { source, loaded: OnceCell::new() });
            }
        }
        Self { newest, older: older.into() }
    }

    /// The plain text of the `value` that was stored under `key`. Tries the newest keys first.
    pub async fn decrypt(&self, key: &[u8], value: &Bytes) -> Result<Bytes> {
        match self.open(key, value).await {
            Ok(opened) => Ok(opened.plain),
            Err(Locked::NeedsPlugin(reason) | Locked::Undecryptable(reason)) => {
                Err(anyhow!("{} cannot be decrypted: {reason}", key.escape_ascii()))
            }
        }
    }

    pub(super) async fn open(&self, key: &[u8], value: &Bytes) -> Result<Opened, Locked> {
        let newest_failure = match attempt(&self.newest, key, value).await {
            Ok(plain) => return Ok(Opened { plain, is_current: true }),
            Err(failure) => failure,
        };
        // A configuration without `identity` refuses plain text.
        if !is_encrypted(value) {
            return Ok(Opened { plain: value.clone(), is_current: false });
        }

        let label = label(value);
        if newest_failure.contains(PLUGIN_FAILED) {
            let reason = format!("{label} needs its KMS plugin on this machine ({newest_failure})");
            return Err(Locked::NeedsPlugin(reason));
        }

        let mut reason = format!("no known key decrypts it; it was written with {label}");
        for older in self.older.iter() {
            let encryption = match older.encryption().await {
                Ok(encryption) => encryption,
                Err(error) => {
                    reason = format!("{reason}; an older encryption configuration is invalid ({error})");
                    continue;
                }
            };
            match attempt(encryption, key, value).await {
                Ok(plain) => return Ok(Opened { plain, is_current: false }),
                Err(failure) if failure.contains(PLUGIN_FAILED) => {
                    reason = format!(
                        "the newest configuration no longer has {label}; start that KMS plugin on this machine, so \
                         that the object can be encrypted again ({failure})"
                    );
                }
                Err(_) => (),
            }
        }
        Err(Locked::Undecryptable(reason))
    }

    /// The value as the newest configuration would store it; `None` if it is stored like that already.
    pub(super) async fn rewritten(&self, key: &[u8], value: &Bytes, opened: Opened) -> Result<Option<Bytes>> {
        let rewritten = if opened.is_current {
            self.newest.reencrypt(key, value).await
        } else {
            self.newest.encrypt(key, opened.plain).map(Some)
        };
        rewritten.context("encrypt with the newest key; if a KMS plugin has that, start it on this machine")
    }
}

impl Older {
    async fn encryption(&self) -> &Result<Encryption, String> {
        let load = || async { self.source.load().await.map_err(|error| format!("{error:#}")) };
        self.loaded.get_or_init(load).await
    }
}

impl Source {
    fn of(bundle: &Bundle) -> Self {
        Self { configuration: bundle.files.get(ENCRYPTION).cloned(), rotated: bundle.keys.keyring.encryption.clone() }
    }

    async fn load(&self) -> Result<Encryption> {
        let encryption = match &self.configuration {
            Some(text) => parse(text).await?,
            None => Encryption::default(),
        };
        encryption.set_rotated_keys(&self.rotated)?;
        Ok(encryption)
    }
}

/// Loads a configuration as a server does, but from a file in memory.
async fn parse(configuration: &str) -> Result<Encryption> {
    let descriptor = memfd_create(c"encryption", MFdFlags::MFD_CLOEXEC).context("create a file in memory")?;
    let mut file = File::from(descriptor);
    file.write_all(configuration.as_bytes()).context("write a file in memory")?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));

    // The group's only tasks poll KMS plugins, and end by themselves when the configuration is dropped.
    let loaded = Encryption::load(&path, false, &Group::new("backup-keys")).await;
    loaded.map_err(|error| anyhow!("{}", error.to_string().replace(&*path.to_string_lossy(), "the file")))
}

async fn attempt(encryption: &Encryption, key: &[u8], value: &Bytes) -> Result<Bytes, String> {
    let plain = encryption.decrypt(key, value).await.map_err(|sealed| sealed.why.into_string())?;

    // `aescbc` is not authenticated. With another secret of the same name, one value in 256 has a valid padding, and
    // decrypts to random bytes.
    let is_plausible = || plain.starts_with(PROTOBUF) || std::str::from_utf8(&plain).is_ok();
    if value.starts_with(AES_CBC) && !is_plausible() {
        return Err("the key has another secret".to_owned());
    }
    Ok(plain)
}

pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTED)
}

/// Names the provider and key of an encrypted value, which begins with `k8s:enc:PROVIDER:VERSION:KEY:`.
fn label(value: &[u8]) -> String {
    let head = &value[..value.len().min(LABEL_BYTES)];
    let fields: Vec<&[u8]> = head.splitn(6, |byte| *byte == b':').collect();
    match fields[..] {
        [_, _, provider, _, name, _] => format!("the {} key \"{}\"", provider.escape_ascii(), name.escape_ascii()),
        _ => "an unknown provider".to_owned(),
    }
}
