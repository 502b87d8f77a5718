//! Operating a cluster for years, with the commands of the manual: servers join and leave, backups restore, users and
//! certificates end.
//!
//! `PINTLE_KILLS` is the number of commands that [`interrupted`] kills; `make operations` has 200.

mod address;
mod backups;
mod credentials;
mod import;
mod interrupted;
mod life;
mod membership;
mod s3;
mod servers;
