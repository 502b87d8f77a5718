//! Notices that an installed machine has lost its configured address, and says how to move to the new one.

use std::net::IpAddr;

use super::{AGENT_CONFIG, Installation, SERVER_CONFIG, config_path};

/// The problem and its solution, if the configuration names an address that is not among `own`.
pub(super) fn problem(installed: &Installation, own: &[IpAddr]) -> Option<String> {
    let of_server = installed.server.as_ref().and_then(|server| server.myself().ok()?.ip().ok());
    let of_agent = installed.agent.as_ref().and_then(|agent| agent.node_ip);
    let of_agent = of_agent.into_iter().flat_map(|addresses| std::iter::once(addresses.first).chain(addresses.ipv6));
    let lost =
        of_server.into_iter().chain(of_agent).find(|address| !address.is_loopback() && !own.contains(address))?;

    let steps = steps(installed.server.is_some(), &lost.to_string(), "the new address");
    Some(format!("{lost} is not an address of this machine. Give it that address again, or {steps}"))
}

/// How to change the address of an installed machine. docs/operate/members.md has the same steps.
pub(crate) fn steps(is_server: bool, old: &str, new: &str) -> String {
    let agent_file = config_path(AGENT_CONFIG);
    if !is_server {
        return format!(
            "replace {old} with {new} in {}, and run `systemctl restart pintle-agent`",
            agent_file.display()
        );
    }

    format!(
        "replace {old} with {new} in {} and in each node's {}, restart pintle-server and pintle-agent with systemctl, \
         and run `pintle renew --for 0` for a new admin.kubeconfig. `pintle kubeconfig --merge` updates your own. That \
         keeps all data. If several servers have moved, see docs/operate/members.md",
        config_path(SERVER_CONFIG).display(),
        agent_file.display()
    )
}
