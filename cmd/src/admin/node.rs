//! `pintle node`: removes nodes from a running cluster.

use anyhow::Result;
use http::Method;
use pintle_cluster::revocation::nodes::{self, Options, Removal};
use pintle_common::admin_client::segment;
use pintle_common::output::plain;

use super::{Admin, warn_of_unconfirmed};
use crate::access::AccessArgs;

#[derive(clap::Subcommand)]
pub(crate) enum NodeCommand {
    /// Remove a node for good: revoke its certificates and the join tokens that it may hold, and delete its Node
    Remove {
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        /// Also remove a node that still has pods, or whose Node is already deleted
        #[arg(long)]
        force: bool,
        /// Leave the join tokens valid, for a machine that is wiped or trusted
        #[arg(long)]
        keep_tokens: bool,
        #[command(flatten)]
        access: AccessArgs,
    },
}

pub(crate) async fn run(command: NodeCommand) -> Result<()> {
    let NodeCommand::Remove { name, force, keep_tokens, access } = command;
    let path = format!("{}/{}", nodes::ROUTE, segment(&name));
    let admin = Admin::open(&access).await?;
    let removal: Removal = admin.send(Method::DELETE, &path, &Options { force, keep_tokens }).await?;

    println!("{name} is removed. Its certificates and its pods' tokens are refused.");
    println!("Its containers keep running until you turn it off, or run `pintle uninstall` there.");
    if !removal.tokens.is_empty() {
        let tokens = plain(&removal.tokens.join(", "));
        if keep_tokens {
            eprintln!("warning: it can join again if it has one of these tokens: {tokens}");
        } else {
            println!("Revoked the join tokens that it may hold: {tokens}. For a new one, run: pintle token create");
        }
    }

    if !removal.finalizers.is_empty() {
        eprintln!("warning: its Node stays until these finalizers are done: {}", plain(&removal.finalizers.join(", ")));
    }
    if removal.is_server {
        eprintln!("warning: {name} is still a server, which has all keys; see `pintle member remove`");
    }
    warn_of_unconfirmed(&removal.unconfirmed);
    Ok(())
}
