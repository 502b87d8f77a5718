//! Authentication ([`authn`]), authorization ([`authz`]), service account [`tokens`] and [`audit`] logging.

pub mod audit;
pub mod authn;
pub mod authz;
pub mod tokens;
