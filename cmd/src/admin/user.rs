//! `pintle user`: kubeconfigs for people, and their revocation. `pintle renew`: certificates after a long shutdown.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use http::Method;
use pintle_common::admin_api::{self, Credentials, Lifetime, NewUser, UserEntry};
use pintle_common::admin_client::segment;
use pintle_common::exit::{self, Exit};
use pintle_common::kubeconfig_file::Access;
use pintle_common::output::plain;
use pintle_common::pki::{Authority, Leaf};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Admin, duration, print_table, warn_of_unconfirmed};
use crate::access::AccessArgs;
use crate::init::{self, ADMIN_KUBECONFIG, SERVICE_DIRECTORY};
use crate::server::ServerConfig;

#[derive(clap::Subcommand)]
pub(crate) enum UserCommand {
    /// Give a user a role, and print a kubeconfig for them
    Add {
        name: String,
        /// A ClusterRole, such as view, edit, admin or cluster-admin
        #[arg(long)]
        role: String,
        /// Namespace in which the role applies; repeat for each [default: the whole cluster]
        #[arg(short, long = "namespace", value_name = "NAME")]
        namespaces: Vec<String>,
        /// How long the kubeconfig is valid
        #[arg(long, default_value = "365d", value_name = "TIME", value_parser = duration)]
        ttl: Duration,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// List the users that were added or revoked
    List {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Revoke a user's certificates and OIDC tokens, close their connections, and delete the bindings of `user add`
    Revoke {
        /// The user, as `kubectl auth whoami` shows it; pintle-admin for admin.kubeconfig
        name: String,
        /// Succeed although no binding names the user and one names a similar user
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
}

/// A server's response to a revocation, which has taken effect in any case. Earlier releases send `null`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Revocation {
    /// No binding names the user. It may still have certificates, with the permissions of a group.
    pub(crate) is_unknown: bool,
    /// The users that the caller may have meant.
    pub(crate) similar: Vec<String>,
    /// The user had all permissions, or was the caller, and so may have been the last administrator.
    pub(crate) was_administrator: bool,
    /// The servers that may not know of the revocation yet.
    pub(crate) unconfirmed: Vec<String>,
    /// The server had to respond before it knew that, or had deleted the bindings.
    pub(crate) is_unfinished: bool,
}

#[derive(clap::Args)]
pub(crate) struct RenewArgs {
    /// Directory of this server's server.yaml; if there is none, the kubeconfig is used unchanged
    #[arg(long, default_value = SERVICE_DIRECTORY, value_name = "DIRECTORY")]
    directory: PathBuf,
    /// How long nodes may renew expired certificates; 0 closes the window
    #[arg(long = "for", default_value = "1h", value_name = "TIME", value_parser = duration)]
    window: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

pub(crate) async fn run(command: UserCommand) -> Result<()> {
    match command {
        UserCommand::Add { name, role, namespaces, ttl, access } => {
            let admin = Admin::open(&access).await?;
            let user = NewUser { name, role, namespaces, lifetime: Lifetime { seconds: ttl.as_secs() } };
            let Credentials { ca, certificate, key } = admin.send(Method::POST, admin_api::USERS, &user).await?;
            let (context, server) = (format!("pintle-{}", user.name), admin.0.server.to_string());
            let (server, leaf) = (server.trim_end_matches('/'), Leaf { certificate, key });
            let mut document = Access { context: &context, server, authority: &ca, leaf: &leaf }.document();
            if let Some(namespace) = user.namespaces.first() {
                document["contexts"][0]["context"]["namespace"] = json!(namespace);
            }
            print!("{}", serde_saphyr::to_string(&document).context("write the kubeconfig as YAML")?);
        }
        UserCommand::List { access } => {
            let users: Vec<UserEntry> = Admin::open(&access).await?.get(admin_api::USERS).await?;
            let row = |user: UserEntry| {
                [user.name, user.roles.join(", "), user.revoked.map(|time| format!("{time:.0}")).unwrap_or_default()]
            };
            print_table(["NAME", "ROLES", "REVOKED UP TO"], users.into_iter().map(row));
        }
        UserCommand::Revoke { name, force, access } => {
            let separator = if name.is_empty() || name.contains(['/', '%']) { "?name=" } else { "/" };
            let path = format!("{}{separator}{}", admin_api::USERS, segment(&name));
            let admin = Admin::open(&access).await?;
            let revocation: Option<Revocation> = admin.send(Method::DELETE, &path, &json!({})).await?;
            if revocation.is_none() {
                eprintln!(
                    "warning: the server runs an earlier release, which refuses no tokens and closes no connections; \
                     upgrade it"
                );
            }

            let revocation = revocation.unwrap_or_default();
            if !force {
                report_unknown(&name, &revocation)?;
            }
            report_revocation(&name, &revocation);
        }
    }
    Ok(())
}

fn report_revocation(name: &str, revocation: &Revocation) {
    println!("All certificates issued to {name} so far are refused.");
    if name == init::ADMINISTRATOR {
        println!("For a new {ADMIN_KUBECONFIG}, run on each server: pintle renew --for 0");
    }
    if revocation.was_administrator || name == init::ADMINISTRATOR {
        println!("If no administrator is left, run as root on a server: pintle kubeconfig --merge");
        println!("An administrator may have copied the cluster's keys; `pintle rotate all` replaces them.");
    }

    warn_of_unconfirmed(&revocation.unconfirmed);
    if revocation.is_unfinished {
        eprintln!("warning: not all servers have confirmed the revocation yet; see `pintle status`");
    }
}

/// Fails if the operator has probably meant another user, who then still has access.
fn report_unknown(name: &str, revocation: &Revocation) -> Result<()> {
    if !revocation.similar.is_empty() {
        let text = format!(
            "no user or binding {name:?} is known; did you mean {}, whose access is unchanged? Any certificates of \
             {name:?} are revoked; if that is what you want, --force accepts the name",
            plain(&revocation.similar.join(" or "))
        );
        return Err(exit::with(Exit::NotFound, text));
    }

    if revocation.is_unknown {
        eprintln!(
            "warning: no user or binding {name:?} is known, which is expected only for a certificate that has its \
             permissions from a group; check the name with `pintle user list`"
        );
    }
    Ok(())
}

pub(crate) async fn renew(args: RenewArgs) -> Result<()> {
    let (config, mut access) = (args.directory.join("server.yaml"), args.access);
    if config.exists() && !access.is_given() {
        let (config, path) = (ServerConfig::read(&config)?, args.directory.join(ADMIN_KUBECONFIG));
        init::write_kubeconfig(&path, &config, &Authority::load(&config.pki_dir)?)?;
        println!("{} is renewed.", path.display());
        access = AccessArgs::file(path);
    }
    let lifetime = Lifetime { seconds: args.window.as_secs() };
    let until: jiff::Timestamp = Admin::open(&access).await?.send(Method::PUT, admin_api::RENEWAL, &lifetime).await?;
    if !args.window.is_zero() {
        println!("Until {until:.0}, nodes renew their expired certificates. Watch them return: kubectl get nodes -w");
    }
    Ok(())
}
