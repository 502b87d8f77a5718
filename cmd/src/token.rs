//! `pintle token`: creates, lists and revokes join tokens.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Method;
use pintle_api::tokens::bootstrap::{SINGLE_USE, USED_BY};
use pintle_common::admin_api;
use pintle_common::admin_client::{self, administrator, refused};
use pintle_common::exit::{self, Exit};
use pintle_common::https::Https;
use pintle_common::join_token::{FOR_SERVERS, SECRETS, TokenOptions, create_with, field, id_of, secret_path};
use pintle_common::pki::{self, Authority};
use pintle_diagnose::Refusal;
use pintle_local::state::{DEFAULT, Layout};
use serde_json::{Value, json};

use crate::access::{Access, AccessArgs};
use crate::admin::warn_of_unconfirmed;
use crate::install::Installation;

const NODE_TTL: u64 = 24 * 3600;
/// Short, since such a token yields all keys of the cluster.
const SERVER_TTL: u64 = 3600;

#[derive(clap::Subcommand)]
pub enum TokenCommand {
    /// Create and print a token that nodes or servers can join with
    Create {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Time until it expires [default: 1d; 1h with --server]
        #[arg(long, value_name = "TIME", value_parser = pintle_common::durations::seconds)]
        ttl: Option<u64>,
        /// Let only one node join with the token
        #[arg(long)]
        single_use: bool,
        /// Create a token for servers; its holder can get all keys of the cluster
        #[arg(long, conflicts_with = "single_use")]
        server: bool,
        /// Prepare the cluster for kubelets, and print the `kubeadm join` command
        #[arg(long, conflicts_with = "server")]
        kubeadm: bool,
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
    #[arg(long, default_value = DEFAULT, conflicts_with_all = ["kubeconfig", "context", "local_cluster"])]
    name: String,
    #[command(flatten)]
    access: AccessArgs,
}

pub async fn run(command: TokenCommand) -> Result<()> {
    match command {
        TokenCommand::Create { cluster, ttl, server: true, .. } => {
            let (path, lifetime) =
                (format!("{}{}", admin_api::ROOT, admin_api::TOKENS), json!({"seconds": ttl.unwrap_or(SERVER_TTL)}));
            let token = Target::find(&cluster).await?.call(Method::POST, &path, &lifetime).await.map_err(refused)?;
            println!("{}", token.as_str().context("the server's response is not a token")?);
        }
        TokenCommand::Create { cluster, ttl, single_use, kubeadm, .. } => {
            let wanted = TokenOptions { lifetime: Duration::from_secs(ttl.unwrap_or(NODE_TTL)), single_use };
            let target = Target::find(&cluster).await?;
            let arguments = if kubeadm { Some(target.prepare_kubeadm().await?) } else { None };
            let post = async |secret: &Value| target.call(Method::POST, SECRETS, secret).await;
            let token = create_with(post, &target.ca_hash().await?, wanted).await?;
            match arguments {
                // kubeadm takes the bootstrap token, which follows the prefix and the CA's hash.
                Some(arguments) => {
                    println!("kubeadm join {arguments} --token {}", token.splitn(3, '.').last().unwrap_or_default())
                }
                None => println!("{token}"),
            }
        }
        TokenCommand::List { cluster } => list(&Target::find(&cluster).await?).await?,
        TokenCommand::Revoke { token, cluster } => revoke(&Target::find(&cluster).await?, &token).await?,
    }
    Ok(())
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
        match self {
            Self::Kubeconfig(access) if method == Method::GET => access.json(path.to_owned()).await,
            Self::Kubeconfig(access) => access.send(method, path.to_owned(), body).await,
            Self::Own { https, server, .. } => admin_client::call(https, *server, method, path, body).await,
        }
    }

    /// Returns the arguments of `kubeadm join`, without the token.
    async fn prepare_kubeadm(&self) -> Result<String> {
        let path = format!("{}{}", admin_api::ROOT, admin_api::KUBEADM);
        let arguments = self.call(Method::POST, &path, &json!({})).await.map_err(refused)?;
        Ok(serde_json::from_value::<Vec<String>>(arguments).context("read the server's response")?.join(" "))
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

async fn revoke(target: &Target, token: &str) -> Result<()> {
    let id = id_of(token)?;
    // This comes first, because an admission webhook can block the deletion.
    let path = format!("{}{}/{id}", admin_api::ROOT, admin_api::TOKENS);
    let revoked = target.call(Method::DELETE, &path, &json!({})).await;

    match target.call(Method::DELETE, &secret_path(id), &json!({})).await {
        Ok(_) => (),
        Err(Refusal { code: 404, .. }) => return Err(exit::with(Exit::NotFound, format!("there is no token {id}"))),
        Err(refusal) if revoked.is_ok() => {
            bail!("the token is revoked, but its Secret is not deleted: {}; run this command again", refusal.message)
        }
        Err(refusal) => bail!("revoke the token: {}", refusal.message),
    }

    match revoked {
        Ok(servers) => warn_of_unconfirmed(&serde_json::from_value::<Vec<String>>(servers).unwrap_or_default()),
        Err(refusal) => {
            eprintln!("warning: the token is deleted, but a restore would bring it back: {}", refused(refusal))
        }
    }
    Ok(())
}
