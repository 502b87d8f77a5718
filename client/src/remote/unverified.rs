//! A verifier that accepts any server certificate. It authenticates nothing; all other code uses [`super::tls`].

pub use pintle_wire::tls::AnyServer;
