//! `pintle join`: makes this machine a server of a running cluster. Writes files, and starts nothing.
//!
//! Flow: request the cluster's keys and settings → check this machine → add the server as a learner → write the files.
//!
//! Invariants: the token goes only to a server with the CA that it pins; every step can be repeated; old data is moved
//! aside. The new server votes only once it runs and has caught up, so an abandoned join does not affect the quorum.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::{clock, durable, text};
use pintle_client::remote::tls::{self, CaPin};
use pintle_cluster::bundle::Bundle;
use pintle_cluster::data_dir;
use pintle_common::admin_api::{self, JoinRequest, JoinResponse};
use pintle_common::admin_client::refused;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::join_token::ServerToken;
use pintle_common::{https, pki};
use pintle_diagnose::Refusal;
use pintle_raft as raft;
use pintle_store::snapshot::RAFT_DIR;

use crate::bundle;
use crate::init::{self, SERVICE_DIRECTORY};
use crate::server::ServerConfig;
use crate::{member, networks};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A new token takes a moment to reach every server, and an election a moment to end.
const RETRY_FOR: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(300);

#[derive(clap::Args)]
pub(crate) struct JoinArgs {
    /// A running server: HOST or HOST:PORT of its API
    #[arg(value_name = "SERVER")]
    server: String,
    #[command(flatten)]
    token: TokenArgs,
    #[command(flatten)]
    machine: NewServerArgs,
    /// Join as a witness, which only votes and stores data: no API server, scheduler or controllers
    #[arg(long)]
    witness: bool,
}

#[derive(clap::Args)]
pub(crate) struct TokenArgs {
    /// Token to join with; `pintle token create` prints one for a node, and with --server for a server
    #[arg(long, env = "PINTLE_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that holds the token; unlike a command line, other users cannot read it
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
}

impl TokenArgs {
    pub(crate) fn read(&self) -> Result<Option<String>> {
        let token = match &self.token_file {
            Some(path) => Some(text::read(path).with_context(|| format!("read token file {}", path.display()))?),
            None => self.token.clone(),
        };
        Ok(token.map(|token| token.trim().to_owned()))
    }
}

/// Describes a server that gets its keys and settings from a [`Bundle`]. An existing `server.yaml` is kept.
#[derive(clap::Args)]
pub(crate) struct NewServerArgs {
    /// Name of this server [default: the host name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// IP address at which other machines reach this one [default: the source address of the default route]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<IpAddr>,
    /// Directory for configuration and certificates
    #[arg(long, default_value = SERVICE_DIRECTORY, value_name = "DIRECTORY")]
    pub(crate) directory: PathBuf,
    /// Data directory of the server [default: /var/lib/pintle]
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data_dir: Option<PathBuf>,
}

impl NewServerArgs {
    pub(crate) fn config_path(&self) -> PathBuf {
        self.directory.join("server.yaml")
    }

    /// The configuration at `path`, if there is one. A flag that contradicts it is refused, since it would have no
    /// effect.
    pub(crate) fn existing(&self, path: &Path) -> Result<Option<ServerConfig>> {
        if !path.exists() {
            return Ok(None);
        }
        let config = ServerConfig::read(path)?;
        let me = config.myself()?;
        let contradictions = [
            ("--name", self.name.as_ref().is_some_and(|name| !name.eq_ignore_ascii_case(&config.name))),
            ("--address", self.address.is_some_and(|address| me.ip().ok() != Some(address))),
            ("--data-dir", self.data_dir.is_some() && self.data_dir()? != config.data_dir),
        ];
        match contradictions.iter().find(|(_, differs)| *differs) {
            Some((flag, _)) => {
                let text = format!("{flag} contradicts {}; leave the flag out, or move that file away", path.display());
                Err(exit::with(Exit::Conflict, text))
            }
            None => Ok(Some(config)),
        }
    }

    /// Keeps an address from `--address` from being replaced automatically.
    pub(crate) fn record_address_choice(&self) -> Result<()> {
        if self.address.is_some() { crate::address::mark_fixed(&std::path::absolute(&self.directory)?) } else { Ok(()) }
    }

    pub(crate) fn data_dir(&self) -> Result<PathBuf> {
        std::path::absolute(self.data_dir.clone().unwrap_or(ServerConfig::default().data_dir))
            .context("find --data-dir")
    }

    /// The configuration of a new server, which lists only itself.
    pub(crate) fn config(&self, bundle: &Bundle) -> Result<ServerConfig> {
        let name = self.name.clone().map_or_else(init::host_name, Ok)?.to_lowercase();
        let usage = |text: String| exit::with(Exit::Usage, text);
        let address = self.address.map_or_else(networks::default_address, Ok);
        let address = address.map_err(|error| usage(format!("{error:#}; name an address with --address")))?;
        if address.is_unspecified() || std::net::UdpSocket::bind((address, 0)).is_err() {
            return Err(usage(format!("--address {address} is not an address of this machine")));
        }
        let directory = std::path::absolute(&self.directory).context("find --directory")?;
        bundle::config(bundle, &name, address, &directory, &self.data_dir()?)
    }
}

pub(crate) async fn run(args: JoinArgs) -> Result<()> {
    let token = args.token.read()?;
    let token = token.ok_or_else(|| {
        exit::with(Exit::Usage, "--token is missing; `pintle token create --server` prints one".into())
    })?;
    let join = Join::prepare(&args.server, ServerToken::parse(&token)?, &args.machine, args.witness).await?;
    let config = join.finish().await?;
    args.machine.record_address_choice()?;
    println!("{} is a member of the cluster, and votes once it runs and has caught up.\n\nnext:", config.name);
    init::print_start(&std::path::absolute(&args.machine.directory)?);
    println!("  pintle member list");
    Ok(())
}

/// Normalizes `HOST`, `HOST:PORT` or a URL to `host:port`.
pub(crate) fn server_address(text: &str) -> String {
    let text = text.trim();
    let text = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    match text.trim_matches(['[', ']']).parse() {
        Ok(address) => SocketAddr::new(address, init::API).to_string(),
        Err(_) if text.contains(':') => text.to_owned(),
        Err(_) => format!("{text}:{}", init::API),
    }
}

/// A join that has changed nothing yet.
pub(crate) struct Join {
    cluster: Cluster,
    bundle: Bundle,
    directory: PathBuf,
    /// The configuration that this server will run with, except for `members`.
    pub(crate) config: ServerConfig,
    has_config_file: bool,
    is_member: bool,
}

impl Join {
    pub(crate) async fn prepare(
        server: &str,
        token: ServerToken,
        machine: &NewServerArgs,
        witness: bool,
    ) -> Result<Self> {
        let existing = machine.existing(&machine.config_path())?;
        let cluster = Cluster { server: server_address(server), token };
        let JoinResponse { bundle, members } = cluster.request(None).await?;
        let has_config_file = existing.is_some();
        let mut config = existing.map_or_else(|| machine.config(&bundle), Ok)?;
        bundle.check_keys(&config.pki_dir)?;
        bundle::check_settings(&bundle, &config)?;
        if config.rehearsal && !has_config_file && config.data_dir.join(RAFT_DIR).exists() {
            let text = format!(
                "{} may belong to a real server, and a rehearsal never replaces that; name another with --data-dir",
                config.data_dir.display()
            );
            return Err(exit::with(Exit::Conflict, text));
        }
        let mut me = config.myself()?.clone();
        let is_member = has_config_file && members.iter().any(|member| (member.id, &member.name) == (me.id, &me.name));
        if witness && !me.witness {
            if is_member {
                let text = format!(
                    "{0} is a full server; run `pintle member remove {0}` before it joins as a witness",
                    me.name
                );
                return Err(exit::with(Exit::Conflict, text));
            }
            (me.witness, me.api) = (true, String::new());
        }
        if !is_member {
            let others = members.into_iter().filter(|member| member.name != me.name);
            // Use an id that no other member has until the cluster assigns one.
            config.members = others.chain([MemberConfig { id: u64::MAX, ..me.clone() }]).collect();
        }
        Ok(Self { cluster, bundle, directory: machine.directory.clone(), config, has_config_file, is_member })
    }

    /// Whether this machine has the configuration of a member that the cluster does not have any more.
    pub(crate) fn replaces_member(&self) -> bool {
        self.has_config_file && !self.is_member
    }

    /// Adds the server to the cluster and writes its files.
    pub(crate) async fn finish(self) -> Result<ServerConfig> {
        let Self { cluster, mut bundle, directory, mut config, has_config_file, is_member } = self;
        let claimed = raft::claimed(&config.data_dir.join(RAFT_DIR)).ok().flatten();
        let id = config.myself()?.id;
        if is_member && claimed.is_none_or(|(_, claimed)| claimed == id) {
            bundle.write_keys(&config.pki_dir)?;
            return init::write_files(&directory, &config).map(|_| config);
        }
        let _lock = member::claim(&config.data_dir).context("stop the server first")?;
        if !is_member {
            // Take the bundle again, because a key rotation may have advanced meanwhile. From here on it waits for this
            // server.
            JoinResponse { bundle, members: config.members } = cluster.request(Some(config.myself()?.clone())).await?;
            config.join = true;
        }
        // Do this before writing the configuration, which marks the join as complete.
        if let Some(aside) = data_dir::set_aside(&config.data_dir)? {
            eprintln!("The old data is in {}.", aside.display());
        }
        pki::private_directory(&directory)?;
        bundle.adopt_keys(&config.pki_dir)?;
        let path = directory.join("server.yaml");
        if has_config_file {
            let old = path.with_added_extension("old");
            std::fs::copy(&path, &old).with_context(|| format!("write {}", old.display()))?;
        } else {
            bundle.write_files(&std::path::absolute(&directory)?)?;
        }
        durable::replace_private(&path, serde_saphyr::to_string(&config)?.as_bytes())
            .with_context(|| format!("write {}", path.display()))?;
        init::write_files(&directory, &config).map(|_| config)
    }
}

/// A server of the cluster, and the token for it.
struct Cluster {
    server: String,
    token: ServerToken,
}

impl Cluster {
    async fn request(&self, member: Option<MemberConfig>) -> Result<JoinResponse<Bundle>> {
        let pin = CaPin::parse(&self.token.ca_hash)?;
        let (tls, path) = (tls::pinned(&pin)?, format!("{}{}", admin_api::ROOT, admin_api::MEMBERS));
        let mut request = JoinRequest { proof: self.token.proof.clone(), member, ..JoinRequest::default() };
        let deadline = clock::now() + RETRY_FOR;
        loop {
            request.time = jiff::Timestamp::now();
            let sent =
                https::post_with_token(&tls, &self.server, &path, &self.token.bootstrap, serde_json::to_vec(&request)?);
            let response = clock::timeout(REQUEST_TIMEOUT, sent).await.context("no response in time").flatten();
            match response.map_err(|error| self.unreachable(&error, &pin))? {
                (200, body) => return serde_json::from_slice(&body).context("decode the server's response"),
                (401 | 429 | 503, _) if clock::now() < deadline => clock::sleep(RETRY_PAUSE).await,
                (401, _) => {
                    let text = "the token is wrong, expired or revoked; create one with `pintle token create --server`";
                    return Err(exit::with(Exit::Usage, text.to_owned()));
                }
                (code, body) => return Err(refused(Refusal::of(code, &body))),
            }
        }
    }

    fn unreachable(&self, error: &anyhow::Error, pin: &CaPin) -> anyhow::Error {
        use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        let server = &self.server;
        let tls = error.downcast_ref::<std::io::Error>().and_then(|error| error.get_ref()?.downcast_ref());
        let (code, text) = match tls {
            _ if pin.only_foreign() => {
                (Exit::Usage, format!("the token is for another cluster than the one at {server}"))
            }
            Some(rustls::Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => (
                Exit::Conflict,
                format!("the certificate of {server} is not valid by this machine's clock; set both clocks right"),
            ),
            _ => (
                Exit::Unhealthy,
                format!(
                    "cannot reach {server} ({}); check the address and the firewall, and run `pintle status` there",
                    error.root_cause()
                ),
            ),
        };
        exit::with(code, text)
    }
}
