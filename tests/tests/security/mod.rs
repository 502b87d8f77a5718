//! Who can do what, and how access is withdrawn. `docs/security` describes what these tests check.

mod advisories;
mod connections;
mod hardening;
mod ingress;
mod keys;
mod leaked_administrator;
mod limits;
mod records;
mod revocation;
mod threat_model;
