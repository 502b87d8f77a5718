//! How nodes and other servers appear in a request. Authentication, authorization and auditing all need this.

use http::HeaderName;

use super::attributes::UserInfo;

pub(crate) const NODES_GROUP: &str = "system:nodes";
pub(crate) const NODE_USER_PREFIX: &str = "system:node:";

/// Who impersonates the user of a forwarded request: a JSON array of name, UID, groups and extras. It is audited, and
/// grants nothing.
pub(crate) const IMPERSONATOR: HeaderName = HeaderName::from_static("x-remote-impersonator");

/// A request extension: another server has sent the request, as its certificate proves.
#[derive(Clone, Copy)]
pub(crate) struct FromServer;

/// The node's name if this user is a node agent.
pub(crate) fn node_name(user: &UserInfo) -> Option<&str> {
    let name = user.name.strip_prefix(NODE_USER_PREFIX).filter(|name| !name.is_empty())?;
    user.in_group(NODES_GROUP).then_some(name)
}
