//! Day-2 operations with the commands of the manual: servers join and leave, backups are restored, keys rotate, users
//! are revoked, certificates expire, and versions change.
//!
//! `PINTLE_KILLS` is the number of commands that [`interrupted`] kills; `make operations` sets 200.

mod address;
pub mod backups;
mod clients;
pub mod credentials;
mod damage;
mod histories;
mod import;
mod interrupted;
mod life;
mod local;
pub mod manual;
mod membership;
mod model;
mod namespaces;
mod progress;
mod rotation;
mod s3;
mod seaweed;
pub mod servers;
mod site;
mod status;
mod takeover;
mod upgrade;
mod verification;
