//! The error of changes that involve both the kernel's network objects and nftables.

use crate::program::ProgramError;

/// Why interfaces, addresses, routes or their rules were not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Netlink(#[from] pintle_netlink::Error),
    #[error(transparent)]
    Rules(#[from] ProgramError),
}
