//! Tests of configurations against values from upstream and from other keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

const PLACE: &[u8] = b"/registry/secrets/a/s";
const PLAIN: &[u8] = br#"{"kind":"Secret","apiVersion":"v1","metadata":{"name":"s","namespace":"a"}}"#;
const KEY: &[u8] = b"0123456789abcdef0123456789abcdef";

/// Encryption by providers, each a line of YAML, for `resources`.
pub(crate) fn encryption(resources: &str, providers: &[String]) -> Encryption {
    let mut text = format!(
        "apiVersion: {}\nkind: {}\nresources:\n- resources: {resources}\n  providers:\n",
        config::VERSIONS[0],
        config::KIND
    );
    providers.iter().for_each(|line| text.push_str(&format!("  - {line}\n")));
    let directory = tempfile::tempdir().expect("directory");
    let path = directory.path().join("encryption.yaml");
    std::fs::write(&path, text).expect("written");
    let rules = Rules::read(&Text::read(&path).expect("read")).expect("a configuration");
    let encryption = Encryption::default();
    encryption.update(|sources| sources.file = rules);
    encryption
}

/// A provider with keys of these names. Each name has a secret of its own.
pub(crate) fn cipher(provider: &str, names: &[&str]) -> String {
    let key = |name: &&str| {
        let mut secret = KEY.to_vec();
        secret[..name.len()].copy_from_slice(name.as_bytes());
        format!("{{name: {name}, secret: {}}}", STANDARD.encode(secret))
    };
    format!("{provider}: {{keys: [{}]}}", names.iter().map(key).collect::<Vec<_>>().join(", "))
}

async fn open(encryption: &Encryption, value: &Bytes) -> Result<bool, String> {
    match encryption.open(PLACE, value).await {
        Ok(opened) => {
            assert_eq!(&opened.value[..], PLAIN);
            Ok(opened.stale)
        }
        Err(sealed) => Err(sealed.why.into()),
    }
}

/// PLAIN as encrypted by upstream v1.36.3 with KEY, truncated to the cipher's key length.
fn vectors() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = include_str!("vectors.txt").lines().filter_map(|line| line.split_once(' '));
    lines.map(|(name, value)| (name, STANDARD.decode(value).expect("base64")))
}

#[test]
fn values_encrypted_by_upstream_are_decrypted() {
    for (name, sealed) in vectors().filter(|(name, _)| *name != "kms") {
        let length = |name: &str| name.parse::<usize>().expect("a length");
        let cipher = match name.split_at(6) {
            ("aesgcm", size) => ciphers::aes_gcm(&KEY[..length(size)]),
            ("aescbc", size) => ciphers::aes_cbc(&KEY[..length(size)]),
            _ => ciphers::secretbox(KEY),
        };
        let cipher = cipher.expect("a key");
        assert_eq!(cipher.open(&sealed, PLACE).as_deref(), Ok(PLAIN), "{name}");
        for cut in [0, 1, 15, 16, 17, 28, sealed.len() - 1] {
            assert_ne!(cipher.open(&sealed[..cut], PLACE).as_deref(), Ok(PLAIN), "{name} {cut}");
        }
    }
}

#[tokio::test]
async fn first_key_encrypts_and_all_keys_decrypt() {
    for provider in ["aescbc", "aesgcm", "secretbox"] {
        let identity = || "identity: {}".to_owned();
        let plain = encryption("[secrets]", &[identity(), cipher(provider, &["one"])]);
        let before = encryption("[secrets]", &[cipher(provider, &["one"]), identity()]);
        let both = encryption("[secrets]", &[cipher(provider, &["two", "one"])]);
        let after = encryption("[secrets]", &[cipher(provider, &["two"])]);
        let seal = |by: &Encryption| by.seal(PLACE, Bytes::from_static(PLAIN)).expect("sealed");
        let (bare, one, two) = (seal(&plain), seal(&before), seal(&both));
        assert_eq!(&bare[..], PLAIN);
        assert!(one.starts_with(format!("k8s:enc:{provider}:v1:one:").as_bytes()));
        assert!(two.starts_with(format!("k8s:enc:{provider}:v1:two:").as_bytes()));
        assert_eq!((open(&before, &bare).await, open(&before, &one).await), (Ok(true), Ok(false)));
        assert_eq!((open(&both, &one).await, open(&both, &two).await), (Ok(true), Ok(false)));
        assert_eq!((open(&plain, &one).await, open(&plain, &bare).await), (Ok(true), Ok(false)));
        let unknown = open(&after, &one).await.expect_err("the key is gone");
        assert!(unknown.starts_with("no matching key was found for the provided "), "{unknown}");
        assert_eq!(open(&after, &bare).await, Err("no matching prefix found".into()));
        let none = Encryption::default();
        assert_eq!(open(&none, &one).await, Err("identity transformer tried to read encrypted data".into()));
        assert_eq!(open(&none, &bare).await, Ok(false));
    }
}

#[test]
fn wildcards_match_resources_not_listed_elsewhere() {
    let sealed = |resources: &str, key: &str| {
        let encryption = encryption(resources, &[cipher("aesgcm", &["k"])]);
        encryption.seal(key.as_bytes(), Bytes::from_static(b"{}")).expect("sealed").starts_with(SEALED)
    };
    let (map, deployment) = ("/registry/configmaps/a/m", "/registry/deployments/a/d");
    let custom = "/registry/example.com/things/a/t";
    for (resources, want) in [
        ("['*.*']", [true, true, true]),
        ("['*.']", [true, false, false]),
        ("['*.apps']", [false, true, false]),
        ("[things.example.com]", [false, false, true]),
    ] {
        assert_eq!([map, deployment, custom].map(|key| sealed(resources, key)), want, "{resources}");
    }
    assert!(!sealed("['*.*']", "/registry/ranges/x"), "no object");
}

#[tokio::test]
async fn file_provider_decrypts_and_kms_plugin_encrypts() {
    let running = kms::tests::start("key1");
    let kms = format!("kms: {{apiVersion: v2, name: a, endpoint: '{}'}}", running.endpoint);
    let encryption = encryption("[secrets]", &[kms, "identity: {}".into()]);
    assert!(encryption.plugins().is_some_and(|health| health.is_err()));
    assert!(encryption.seal(PLACE, Bytes::from_static(PLAIN)).is_err(), "never in the clear");
    encryption.rules.load().plugins[0].renew().await.expect("well");
    assert_eq!(encryption.plugins(), Some(Ok(())));
    let sealed = encryption.seal(PLACE, Bytes::from_static(PLAIN)).expect("sealed");
    assert!(sealed.starts_with(b"k8s:enc:kms:v2:a:"));
    assert_eq!(open(&encryption, &sealed).await, Ok(false));
    let (_, upstreams) = vectors().find(|(name, _)| *name == "kms").expect("a vector");
    let upstreams = [&b"k8s:enc:kms:v2:a:"[..], &upstreams].concat().into();
    assert_eq!(open(&encryption, &upstreams).await, Ok(false));
}
