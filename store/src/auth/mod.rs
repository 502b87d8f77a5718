//! Users, roles and permissions: etcd's authentication and RBAC.
//!
//! Users and roles are replicated and change only through the log ([`state`]). Every command carries its caller and is
//! authorized when it is applied, against the users and roles at that point ([`access`]). So all members reach the same
//! decision, and a command that a lagging member accepted is rejected there. Reads are authorized by the member that
//! serves them.
//!
//! Always holds: a request is allowed only if everything it could read or write is, whichever branch a transaction
//! takes.

pub(crate) mod access;
mod intervals;
mod jwt;
mod password;
mod state;
pub(crate) mod token;

pub use self::jwt::{JwtError, JwtOptions};
pub(crate) use self::password::Passwords;
pub(crate) use self::state::{AuthState, Grant, HEAD_KEY, ROLE_PREFIX, ROOT, Rows, USER_PREFIX};
pub use self::token::TokenOptions;
pub(crate) use self::token::Tokens;
pub use crate::error::AuthError;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use pintle_proto::store_v1::Caller;

/// The identity that a [`crate::Store`] handle acts for.
#[derive(Clone, Debug, Default)]
pub(crate) enum Actor {
    /// The member itself, which may do everything.
    #[default]
    Member,
    /// An unauthenticated client.
    Anonymous,
    /// A client whose token is not valid, or no longer.
    BadToken,
    User(Arc<Caller>),
}

/// The connection of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// Number of the connection, from 1 on.
    pub connection: u64,
    pub address: SocketAddr,
}

/// The flow of an actor: work is shared fairly among flows. Each user is one; without a login, each connection is. Flow
/// 0 is the member itself.
pub(crate) fn flow(actor: &Actor, peer: Option<Peer>) -> u64 {
    const OF_USER: u64 = 1 << 63;
    match actor {
        Actor::User(caller) => {
            let mut hasher = DefaultHasher::new();
            caller.name.hash(&mut hasher);
            hasher.finish() | OF_USER
        }
        Actor::Member | Actor::Anonymous | Actor::BadToken => peer.map_or(0, |peer| peer.connection),
    }
}
