//! `pintle kubeconfig`: prints or merges a kubeconfig for a local or an installed cluster.

use std::time::Duration;

use anyhow::{Context, Result};
use pintle_cluster::membership::record;
use pintle_common::kubeconfig_file::{Access, default_path, merge_with_servers};
use pintle_common::pki::{Authority, Subject};
use pintle_local::state::Layout;

use crate::init::ADMINISTRATOR;
use crate::install::Installation;

#[derive(clap::Args)]
pub struct KubeconfigArgs {
    /// Name of the local cluster; if there is no default cluster, the server installed on this machine is used
    #[arg(long, visible_alias = "cluster", default_value = "default")]
    name: String,
    /// Merge into the first file of $KUBECONFIG, or else ~/.kube/config, instead of printing
    #[arg(long)]
    merge: bool,
    /// User name of the client certificate; an administrator unless --group is given
    #[arg(long, default_value = ADMINISTRATOR)]
    user: String,
    /// Group of the client certificate [default: system:masters, which may do everything]
    #[arg(long)]
    group: Option<String>,
    /// Validity of the client certificate
    #[arg(long, default_value = "365d", value_name = "TIME", value_parser = pintle_common::durations::seconds)]
    ttl: u64,
}

pub fn run(args: KubeconfigArgs) -> Result<()> {
    let layout = Layout::of(&args.name)?;
    let (pki_dir, context, address, members, mut local) = match Installation::selected_by(&args.name)? {
        Some(installed) => {
            let config = installed.require_server()?;
            let address = config.public_api()?;
            let members = record::current_members(&config.pki_dir, &config.name, &config.members);
            (config.pki_dir.clone(), "pintle".to_owned(), address, members, None)
        }
        None => {
            let state = layout.existing()?;
            (layout.pki(), state.context(), state.balancer.to_string(), Vec::new(), Some(state))
        }
    };
    if args.user != ADMINISTRATOR && args.group.is_none() {
        eprintln!(
            "warning: {} is an administrator (group system:masters): RBAC does not limit this certificate; for an \
             ordinary user, add --group GROUP, or use `pintle user add`",
            args.user
        );
    }
    let authority = Authority::load(&pki_dir)?;
    let group = args.group.as_deref().unwrap_or("system:masters");
    let subject = Subject { common_name: &args.user, organizations: &[group], names: &[] };
    let leaf = authority.issue_for(&subject, Duration::from_secs(args.ttl))?;
    let server = format!("https://{address}");
    let access = Access { context: &context, server: &server, authority: &authority.certificate, leaf: &leaf };
    if !args.merge {
        let document = access.document_with_servers(&members)?;
        print!("{}", serde_saphyr::to_string(&document).context("write kubeconfig as YAML")?);
        return Ok(());
    }
    let path = default_path()?;
    // Record the path, so that `cluster down` can remove the context again.
    if let Some(state) = &mut local {
        state.kubeconfig = Some(path.clone());
        layout.save(state)?;
    }
    if let (Some(previous), Some(state)) = (merge_with_servers(&path, &access, &members)?, &mut local) {
        state.previous_context = Some(previous);
        layout.save(state)?;
    }
    eprintln!("context \"{context}\" is now current in {}", path.display());
    Ok(())
}
