//! The cluster's keys as the controllers hold them. A rotation replaces them while the controllers run.

use pintle_api::tokens::jwt;

use crate::csr;
use crate::replaceable::Replaceable;

/// Replaces the keys that the controllers were started with.
#[non_exhaustive]
pub struct KeyUpdates {
    pub(crate) signer: Replaceable<csr::Authority>,
    pub(crate) token_keys: Replaceable<jwt::Keys>,
    /// One for each controller that publishes the CA bundle.
    pub(crate) published: [Replaceable<String>; 2],
}

impl KeyUpdates {
    /// The first certificate of `authority` belongs to its key; all of them are published.
    pub fn replace(&self, authority: csr::Authority, token_keys: jwt::Keys) {
        self.token_keys.set(token_keys);
        self.published.iter().for_each(|bundle| bundle.set(authority.certificate.clone()));
        self.signer.set(authority);
    }
}
