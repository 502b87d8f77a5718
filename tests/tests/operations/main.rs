//! Operating a cluster for years, with the commands of the manual: servers join and leave, backups restore, keys
//! rotate, users and certificates end, and versions change.
//!
//! `PINTLE_KILLS` is the number of commands that [`interrupted`] kills; `make operations` has 200.

mod address;
mod backups;
mod clients;
mod credentials;
mod import;
mod interrupted;
mod life;
mod local;
mod manual;
mod membership;
mod rotation;
mod s3;
mod servers;
mod site;
mod upgrade;
