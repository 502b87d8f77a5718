//! The servers of a whole cluster: their configuration, and an operator's commands.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::Full;
use jiff::Timestamp;
use pintle_base::ports;
use pintle_base::task::Group;
use serde_json::{Value, json};
use tower::Service;

use super::credentials::Credentials;
use super::{CA_FILE, WholeCluster};
use crate::conditions::lookups::with_host_name;
use crate::load::REQUEST_TIMEOUT;
use crate::nodes::Nodes;
use crate::objects::WHOLE;
use crate::operator::Performed;
use crate::operator::admin::retry;
use crate::wire::{Client, Security};
use crate::{clocks, shell};

/// The route that `pintle join` uses.
const MEMBERS: &str = "/pintle/v1/cluster/members";

/// Each phase takes a backup, which has a low priority on a busy machine.
const ROTATION_TIMEOUT: &str = "--timeout=4m";

fn name(server: usize) -> String {
    format!("s{}", server + 1)
}

fn read_yaml(path: &Path) -> Result<Value> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    serde_saphyr::from_str(&text).with_context(|| format!("parse {}", path.display()))
}

fn write_yaml(path: &Path, document: &Value) -> Result<()> {
    fs::write(path, serde_saphyr::to_string(document)?).with_context(|| format!("write {}", path.display()))
}

impl WholeCluster {
    pub(super) fn config(&self, server: usize) -> PathBuf {
        self.path(&name(server)).join("config.yaml")
    }

    /// Stops a server, moves its data to its own disk, and puts a link in front of its peer port.
    pub(super) async fn take_over(&mut self, server: usize, nodes: &Nodes, group: &Group) -> Result<()> {
        self.manage(&["kill", &name(server), "--signal=TERM"]).await?;
        let (mut config, data) = (read_yaml(&self.config(server))?, nodes.data_dir(server)?);
        shell::output(Command::new("mv").arg(self.path(&name(server)).join("data")).arg(data)).await?;
        shell::output(Command::new("sync").arg("--file-system").arg(data)).await?;
        let advertised = config["listen-peer"].as_str().context("the configuration has no listen-peer")?.parse()?;
        let listen = SocketAddr::from(([127, 0, 0, 1], ports::free().context("no free port")?));
        nodes.links.serve(server, advertised, listen, group).await?;
        (config["data-dir"], config["listen-peer"]) = (json!(data), json!(listen));
        self.members = config["members"].as_array().context("the configuration has no members")?.clone();
        write_yaml(&self.config(server), &config)
    }

    /// Gives the stopped servers host names as peer addresses. Each records its own in the membership when it starts.
    pub(super) fn use_host_names(&mut self) -> Result<()> {
        for member in &mut self.members {
            let address = with_host_name(member["peer"].as_str().context("a server has a peer address")?)?;
            member["peer"] = json!(address);
        }

        for server in 0..self.members.len() {
            let mut config = read_yaml(&self.config(server))?;
            config["members"] = json!(self.members);
            write_yaml(&self.config(server), &config)?;
        }
        Ok(())
    }

    /// Runs a `pintle` command as the administrator, at one server.
    async fn administer(&self, server: usize, arguments: &[&str]) -> Result<String> {
        let (mut kubeconfig, path) = (read_yaml(&self.path("admin.kubeconfig"))?, self.path("direct.kubeconfig"));
        let api = self.members[server]["api"].as_str().context("a server has an API address")?;
        kubeconfig["clusters"][0]["cluster"]["server"] = json!(format!("https://{api}"));
        write_yaml(&path, &kubeconfig)?;
        let mut command = Command::new(&self.pintle);
        shell::output(command.env("KUBECONFIG", path).args(arguments)).await
    }

    /// The entry of `server` in `pintle member list`, if it is a member.
    async fn membership(&self, server: usize, through: usize) -> Result<Option<Value>> {
        let status: Value = serde_json::from_str(&self.administer(through, &["member", "list", "-o", "json"]).await?)?;
        let members = status["members"].as_array().context("the list has no members")?;
        Ok(members.iter().find(|member| member["member"]["name"] == name(server)).cloned())
    }

    pub async fn remove_server(&self, server: usize, through: usize) -> Result<()> {
        retry("remove the server", || async {
            if self.membership(server, through).await?.is_some() {
                self.administer(through, &["member", "remove", &name(server)]).await?;
            }
            Ok(())
        })
        .await
    }

    /// Adds a server at its old addresses, and configures it to join.
    pub async fn add_server(&self, server: usize, through: usize) -> Result<()> {
        let joined = retry("add the server", || async {
            let request = json!({"time": Timestamp::now(), "member": self.members[server]});
            self.apis[through].call(Method::POST, MEMBERS, WHOLE, &request).await.map_err(|why| anyhow!("{why:?}"))
        });
        let mut config = read_yaml(&self.config(server))?;
        (config["members"], config["join"]) = (joined.await?["members"].take(), json!(true));
        write_yaml(&self.config(server), &config)
    }

    pub async fn wait_until_it_votes(&self, server: usize, through: usize) -> Result<()> {
        retry("wait until the server votes", || async {
            let member = self.membership(server, through).await?;
            ensure!(member.is_some_and(|member| member["voter"] == true), "it is a learner");
            Ok(())
        })
        .await
    }

    /// Takes a backup at a server, and reads all of it.
    pub async fn back_up(&self, server: usize) -> Result<String> {
        let [file, secret] = ["saved.backup", "backup-secret"].map(|name| self.path(name).display().to_string());
        fs::write(&secret, self.administer(server, &["backup", "secret"]).await?)?;
        self.administer(server, &["backup", "save", &file]).await?;
        self.administer(server, &["backup", "verify", &file, "--secret-file", &secret]).await?;
        let bytes = fs::metadata(&file)?.len();
        fs::remove_file(&file)?;
        Ok(format!("a backup of {} kB is verified", bytes / 1000))
    }

    /// Makes a stopped server the only member of a cluster with the data of `snapshot`.
    pub async fn restore(&self, server: usize, snapshot: &Path, data_dir: &Path) -> Result<()> {
        let mut command = Command::new(&self.pintle);
        shell::output(command.arg("restore").arg(snapshot).arg("--config").arg(self.config(server))).await?;

        // The old data of repeated restores would fill the server's small disk.
        for entry in fs::read_dir(data_dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("replaced-") {
                fs::remove_dir_all(entry.path()).context("remove the data from before the restore")?;
            }
        }
        Ok(())
    }

    pub async fn rotate_keys(&self, server: usize) -> Result<String> {
        self.administer(server, &["rotate", "service-account-key", "--grace=1s", ROTATION_TIMEOUT]).await?;
        self.administer(server, &["rotate", "encryption-key", ROTATION_TIMEOUT]).await?;
        Ok("the service account key and the encryption key are rotated".to_owned())
    }

    /// Rotates the CA in two steps. In between, while both CAs are accepted, the run's clients get a new certificate.
    pub async fn rotate_ca(&self, server: usize) -> Result<Performed> {
        let shared = self.credentials.as_ref().context("the cluster is not created")?;
        let old_security = Security(Some(shared.current().tls));
        let ca_file = self.path(CA_FILE);
        let old_ca = fs::read_to_string(&ca_file)?;

        self.administer(server, &["rotate", "ca", "--keep-old", ROTATION_TIMEOUT]).await?;
        let (found, renewed) = self.discover().await?;
        shared.replace(renewed);

        self.administer(server, &["rotate", "ca", ROTATION_TIMEOUT]).await?;
        ensure!(!fs::read_to_string(&ca_file)?.contains(old_ca.trim()), "the old CA is still in {CA_FILE}");
        // From now on the clients reject a server that still has a certificate of the old CA.
        shared.replace(Credentials::new(shared.current().tls, &ca_file)?);

        let new_security = Security(Some(shared.client_config()));
        let mut accepting = Vec::new();
        for (member, endpoint) in found.endpoints.iter().enumerate() {
            // The new certificate goes first, so that an outage does not pass for a rejection.
            let client = Client::new(endpoint, &new_security)?;
            retry("connect with the new certificate", || client.status(REQUEST_TIMEOUT)).await?;
            if Client::new(endpoint, &old_security)?.status(REQUEST_TIMEOUT).await.is_ok() {
                accepting.push(member);
            }
        }

        let count = found.endpoints.len();
        let rejecting = count - accepting.len();
        Ok(Performed {
            members: (0..count).collect(),
            evidence: format!("the CA is replaced, and {rejecting} of {count} servers reject the old certificate"),
            finding: accepting.first().map(|member| format!("m{member} accepts a certificate of the retired CA")),
        })
    }

    /// Completes an upgrade, after the servers.
    pub async fn upgrade_nodes_and_confirm(&self) -> Result<()> {
        self.restart_agents().await?;
        retry("confirm the upgrade", || self.administer(0, &["upgrade", "confirm"])).await.map(drop)
    }

    /// Waits until a server's clock has this offset, and returns that as evidence.
    pub async fn confirm_clock(&self, server: usize, seconds: i64) -> Result<String> {
        let date = || async {
            let request = http::Request::get("/livez").body(Full::<Bytes>::default())?;
            let response = self.apis[server].api.clone().call(request).await?;
            let date = response.headers().get(http::header::DATE).context("the response has no date")?;
            Ok(jiff::fmt::rfc2822::parse(date.to_str()?)?.timestamp())
        };
        clocks::reports(&name(server), seconds, date).await
    }
}
