//! Join tokens, with which a new node or server verifies the cluster and authenticates once.
//!
//! A node token has the form `pintle1.<sha256 of the cluster's CA>.<id>.<secret>`. Id and secret are a bootstrap token,
//! stored as Secret `bootstrap-token-<id>` in kube-system. The hash lets the node verify the server before it sends the
//! secret.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Method;
use pintle_api::tokens::bootstrap::SINGLE_USE;
use pintle_base::clock;
use pintle_diagnose::Refusal;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};

use crate::admin_client;
use crate::exit::{self, Exit};
use crate::https::Https;

const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
pub const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
/// Entry of the Secret that marks a server's token in listings. It grants nothing.
pub const FOR_SERVERS: &str = "for-servers";
const SERVER_PREFIX: &str = "pintle1-server.";

/// The token of a server: `pintle1-server.<CA hash>.<id>.<secret>.<proof>`. `cmd/src/server/admin/tokens.rs`
/// explains the proof.
pub struct ServerToken {
    pub ca_hash: String,
    /// `<id>.<secret>`
    pub bootstrap: String,
    pub proof: String,
}

impl ServerToken {
    /// Whether `text` has the prefix of a server token.
    pub fn is_meant(text: &str) -> bool {
        text.starts_with(SERVER_PREFIX)
    }

    pub fn parse(text: &str) -> Result<Self> {
        let is_hash = |part: &str| part.len() == 64 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_text = |part: &str, length| part.len() == length && part.bytes().all(|byte| ALPHABET.contains(&byte));
        let problem = match text.strip_prefix(SERVER_PREFIX).map(|rest| rest.split('.').collect::<Vec<_>>()).as_deref()
        {
            Some(&[ca_hash, id, secret, proof])
                if is_hash(ca_hash) && is_text(id, 6) && is_text(secret, 16) && is_hash(proof) =>
            {
                return Ok(Self { ca_hash: ca_hash.into(), bootstrap: format!("{id}.{secret}"), proof: proof.into() });
            }
            None if text.starts_with("pintle1.") => "this is a node's token",
            _ => "the token is incomplete or mistyped",
        };
        Err(exit::with(Exit::Usage, format!("{problem}; a server needs one from `pintle token create --server`")))
    }

    pub fn expose(&self) -> String {
        format!("{SERVER_PREFIX}{}.{}.{}", self.ca_hash, self.bootstrap, self.proof)
    }
}

/// The options of a new token.
pub struct TokenOptions {
    pub lifetime: Duration,
    /// Limits the token to one node. Otherwise any number of new nodes can use it.
    pub single_use: bool,
}

/// A new bootstrap token, `<id>.<secret>`, and the Secret that makes it valid.
pub fn new_secret(lifetime: Duration) -> Result<(String, Value)> {
    let (id, secret) = (random_text(6)?, random_text(16)?);
    let expiration = jiff::Timestamp::now().checked_add(lifetime).context("the token's expiry is out of range")?;
    let expiration = expiration.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{id}"), "namespace": "kube-system"},
        "stringData": {
            "token-id": id, "token-secret": secret, "expiration": expiration,
            "usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true",
            "auth-extra-groups": "system:bootstrappers:pintle",
        },
    });
    Ok((format!("{id}.{secret}"), object))
}

/// Stores a new bootstrap token and returns the node join token that contains it.
pub async fn create(https: &Https, server: SocketAddr, fingerprint: &str, wanted: TokenOptions) -> Result<String> {
    let post = async |secret: &Value| admin_client::call(https, server, Method::POST, SECRETS, secret).await;
    create_with(post, fingerprint, wanted).await
}

/// Like [`create`], with a function that posts the token's Secret to [`SECRETS`].
pub async fn create_with(
    post: impl AsyncFn(&Value) -> Result<Value, Refusal>,
    ca_hash: &str,
    wanted: TokenOptions,
) -> Result<String> {
    let (bootstrap, mut object) = new_secret(wanted.lifetime)?;
    if wanted.single_use {
        object["stringData"][SINGLE_USE] = json!("true");
    }
    let deadline = clock::now() + Duration::from_secs(30);
    loop {
        match post(&object).await {
            Ok(_) => return Ok(format!("pintle1.{ca_hash}.{bootstrap}")),
            // A new cluster may not have its system namespaces yet.
            Err(Refusal { code: 404 | 500..=599, .. }) if clock::now() < deadline => {
                clock::sleep(Duration::from_millis(100)).await;
            }
            Err(refusal) => bail!("store the token: {}", refusal.message),
        }
    }
}

/// A value of a token's Secret.
pub fn field(secret: &serde_json::Value, name: &str) -> Option<String> {
    use base64::Engine;
    let bytes = base64::engine::general_purpose::STANDARD.decode(secret["data"][name].as_str()?).ok()?;
    String::from_utf8(bytes).ok()
}

/// Whether the token exists and has not expired.
pub async fn is_valid(https: &Https, server: SocketAddr, token: &str) -> Result<bool> {
    match https.get(server, &secret_path(id_of(token)?)).await? {
        (200, body) => {
            let expiration = field(&serde_json::from_slice(&body)?, "expiration");
            Ok(expiration
                .is_none_or(|time| time.parse().is_ok_and(|time: jiff::Timestamp| time > jiff::Timestamp::now())))
        }
        (404, _) => Ok(false),
        (status, body) => bail!("read the token: {}", Refusal::of(status, &body).message),
    }
}

pub fn id_of(token: &str) -> Result<&str> {
    let id = match token.split('.').collect::<Vec<_>>()[..] {
        [id] => id,
        [_, _, id, _] | [_, _, id, _, _] | [id, _] => id,
        _ => bail!("this is neither a token nor the id of one"),
    };
    if id.len() != 6 || !id.bytes().all(|byte| ALPHABET.contains(&byte)) {
        bail!("a token id is six lower-case letters and digits");
    }
    Ok(id)
}

pub fn secret_path(id: &str) -> String {
    format!("{SECRETS}/bootstrap-token-{id}")
}

/// Returns `length` uniformly random characters of the alphabet, from the system's generator.
fn random_text(length: usize) -> Result<String> {
    let random = SystemRandom::new();
    let mut text = String::with_capacity(length);
    while text.len() < length {
        let mut byte = [0u8];
        random.fill(&mut byte).map_err(|_| anyhow::anyhow!("the system gives no random bytes"))?;
        // 252 is the largest multiple of 36 a byte can hold; what lies above would favour some characters.
        if byte[0] < 252 {
            text.push(char::from(ALPHABET[usize::from(byte[0]) % ALPHABET.len()]));
        }
    }
    Ok(text)
}
