//! Join tokens, with which a new node or server verifies the cluster and authenticates once.
//!
//! A node token has the form `pintle1.<sha256 of the cluster's CA>.<id>.<secret>`. Id and secret are a bootstrap token,
//! stored as Secret `bootstrap-token-<id>` in kube-system. The hash lets the node verify the server before it sends the
//! secret.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Method;
use pintle_api::tokens::bootstrap::{SINGLE_USE, USED_BY};
use pintle_base::clock;
use pintle_why::Refusal;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};

use crate::access::{Access, AccessArgs};
use crate::admin::{refused, wire};
use crate::cluster::control::administrator;
use crate::cluster::state::{DEFAULT, Layout};
use crate::exit::{self, Exit};
use crate::https::Https;
use crate::install::Installation;
use crate::pki::{self, Authority};

const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
pub(crate) const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
/// Entry of the Secret that marks a server's token in listings. It grants nothing.
pub(crate) const FOR_SERVERS: &str = "for-servers";
const SERVER_PREFIX: &str = "pintle1-server.";
const NODE_TTL: u64 = 24 * 3600;
/// Short, since such a token yields all keys of the cluster.
const SERVER_TTL: u64 = 3600;

#[derive(clap::Subcommand)]
pub enum TokenCommand {
    /// Create and print a token that nodes or servers can join with
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Seconds until it expires [default: a day; an hour with --server]
        #[arg(long, value_name = "SECONDS")]
        ttl: Option<u64>,
        /// Let only one node join with the token
        #[arg(long)]
        single_use: bool,
        /// Create a token for servers; its holder can get all keys of the cluster
        #[arg(long, conflicts_with = "single_use")]
        server: bool,
    },
    /// List the tokens that exist, without their secrets
    List {
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Revoke a token; nodes and servers that already joined are not affected
    Revoke {
        /// The token, or its id
        token: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

#[derive(clap::Args)]
pub struct ClusterArgs {
    /// Name of the local cluster; if there is no default cluster, the server installed on this machine is used, or else
    /// the kubeconfig's cluster
    #[arg(long, default_value = DEFAULT, conflicts_with_all = ["kubeconfig", "context"])]
    name: String,
    #[command(flatten)]
    access: AccessArgs,
}

pub async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create { cluster, ttl, server: true, .. } => {
            let (path, lifetime) =
                (format!("{}{}", wire::ROOT, wire::TOKENS), json!({"seconds": ttl.unwrap_or(SERVER_TTL)}));
            let token = Target::find(&cluster).await?.call(Method::POST, &path, &lifetime).await.map_err(refused)?;
            println!("{}", token.as_str().context("the server's response is not a token")?);
        }
        TokenCommand::Create { cluster, ttl, single_use, .. } => {
            let wanted = TokenOptions { lifetime: Duration::from_secs(ttl.unwrap_or(NODE_TTL)), single_use };
            let target = Target::find(&cluster).await?;
            println!("{}", store(&target, &target.ca_hash().await?, wanted).await?);
        }
        TokenCommand::List { cluster } => list(&Target::find(&cluster).await?).await?,
        TokenCommand::Revoke { token, cluster } => revoke(&Target::find(&cluster).await?, &token).await?,
    }
    Ok(())
}

/// The token of a server: `pintle1-server.<CA hash>.<id>.<secret>.<proof>`. `server/admin/tokens.rs` explains the proof.
pub(crate) struct ServerToken {
    pub(crate) ca_hash: String,
    /// `<id>.<secret>`
    pub(crate) bootstrap: String,
    pub(crate) proof: String,
}

impl ServerToken {
    /// Whether `text` has the prefix of a server token.
    pub(crate) fn is_meant(text: &str) -> bool {
        text.starts_with(SERVER_PREFIX)
    }

    pub(crate) fn parse(text: &str) -> Result<Self> {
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

    pub(crate) fn expose(&self) -> String {
        format!("{SERVER_PREFIX}{}.{}.{}", self.ca_hash, self.bootstrap, self.proof)
    }
}

/// The cluster whose tokens the command manages.
enum Target {
    /// A cluster whose keys are on this machine.
    Own {
        https: Https,
        server: SocketAddr,
        ca_hash: String,
    },
    Kubeconfig(Access),
}

impl Target {
    async fn find(args: &ClusterArgs) -> Result<Self> {
        if args.access.is_given() {
            return Access::open(&args.access).await.map(Self::Kubeconfig);
        }
        let own = |authority: &Authority, server| {
            Ok(Self::Own { https: administrator(authority)?, server, ca_hash: authority.fingerprint()? })
        };
        if let Some(installed) = Installation::selected_by(&args.name)? {
            let config = installed.require_server()?;
            let server = config.api_addresses().first().and_then(|address| address.parse().ok());
            return own(
                &Authority::load(&config.pki_dir)?,
                server.context("the server's api address is not address:port")?,
            );
        }
        let layout = Layout::of(&args.name)?;
        match layout.existing() {
            Ok(state) => own(&Authority::load(&layout.pki())?, state.balancer),
            Err(missing) if args.name == DEFAULT && layout.load()?.is_none() => {
                Access::open(&args.access).await.map(Self::Kubeconfig).map_err(|_| missing)
            }
            Err(error) => Err(error),
        }
    }

    async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value, Refusal> {
        let (https, server) = match self {
            Self::Kubeconfig(access) if method == Method::GET => return access.json(path.to_owned()).await,
            Self::Kubeconfig(access) => return access.send(method, path.to_owned(), body).await,
            Self::Own { https, server, .. } => (https, *server),
        };
        let failed = |message: String| Refusal { code: 0, message };
        let body = (method != Method::GET).then(|| body.to_string().into_bytes());
        match https.send(server, method.as_str(), path, body).await.map_err(|error| failed(format!("{error:#}")))? {
            (200..300, body) => serde_json::from_slice(&body).map_err(|error| failed(error.to_string())),
            (code, body) => Err(Refusal::of(code, &body)),
        }
    }

    async fn ca_hash(&self) -> Result<String> {
        if let Self::Own { ca_hash, .. } = self {
            return Ok(ca_hash.clone());
        }
        // Use the CA certificate that the servers currently publish; the kubeconfig's may predate a renewal.
        let path = "/api/v1/namespaces/kube-system/configmaps/kube-root-ca.crt";
        let published = self.call(Method::GET, path, &Value::Null).await.map_err(refused)?;
        pki::fingerprint(published["data"]["ca.crt"].as_str().unwrap_or_default())
    }
}

/// The options of a new token.
pub struct TokenOptions {
    pub lifetime: Duration,
    /// Limits the token to one node. Otherwise any number of new nodes can use it.
    pub single_use: bool,
}

/// A new bootstrap token, `<id>.<secret>`, and the Secret that makes it valid.
pub(crate) fn new_secret(lifetime: Duration) -> Result<(String, Value)> {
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
    store(&Target::Own { https: https.clone(), server, ca_hash: fingerprint.to_owned() }, fingerprint, wanted).await
}

async fn store(target: &Target, ca_hash: &str, wanted: TokenOptions) -> Result<String> {
    let (bootstrap, mut object) = new_secret(wanted.lifetime)?;
    if wanted.single_use {
        object["stringData"][SINGLE_USE] = json!("true");
    }
    let deadline = clock::now() + Duration::from_secs(30);
    loop {
        match target.call(Method::POST, SECRETS, &object).await {
            Ok(_) => return Ok(format!("pintle1.{ca_hash}.{bootstrap}")),
            // A new cluster may not have its system namespaces yet.
            Err(Refusal { code: 404 | 500..=599, .. }) if clock::now() < deadline => {
                clock::sleep(Duration::from_millis(100)).await;
            }
            Err(refusal) => bail!("store the token: {}", refusal.message),
        }
    }
}

async fn list(target: &Target) -> Result<()> {
    let path = format!("{SECRETS}?fieldSelector=type%3Dbootstrap.kubernetes.io%2Ftoken");
    let list = target.call(Method::GET, &path, &Value::Null).await;
    let list = list.map_err(|refusal| anyhow::anyhow!("list tokens: {}", refusal.message))?;
    println!("{:<8} {:<22} FOR", "ID", "EXPIRES");
    for secret in list["items"].as_array().into_iter().flatten() {
        let field = |name: &str| field(secret, name);
        let good_for = match (field(SINGLE_USE).as_deref(), field(USED_BY)) {
            (_, Some(node)) => format!("used by {node}"),
            (Some("true"), None) => "one node".to_owned(),
            _ if field(FOR_SERVERS).is_some() => "new servers".to_owned(),
            _ => "new nodes".to_owned(),
        };
        println!(
            "{:<8} {:<22} {good_for}",
            field("token-id").unwrap_or_default(),
            field("expiration").unwrap_or_else(|| "never".into())
        );
    }
    Ok(())
}

/// A value of a token's Secret.
fn field(secret: &serde_json::Value, name: &str) -> Option<String> {
    use base64::Engine;
    let bytes = base64::engine::general_purpose::STANDARD.decode(secret["data"][name].as_str()?).ok()?;
    String::from_utf8(bytes).ok()
}

/// Whether the token exists and has not expired.
pub(crate) async fn is_valid(https: &Https, server: SocketAddr, token: &str) -> Result<bool> {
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

pub(crate) fn id_of(token: &str) -> Result<&str> {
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

pub(crate) fn secret_path(id: &str) -> String {
    format!("{SECRETS}/bootstrap-token-{id}")
}

async fn revoke(target: &Target, token: &str) -> Result<()> {
    let id = id_of(token)?;
    match target.call(Method::DELETE, &secret_path(id), &json!({})).await {
        Ok(_) => Ok(()),
        Err(Refusal { code: 404, .. }) => Err(exit::with(Exit::NotFound, format!("there is no token {id}"))),
        Err(refusal) => bail!("revoke the token: {}", refusal.message),
    }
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
