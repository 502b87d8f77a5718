//! Internal: the identity of the running build.
//!
//! Only the binary knows it, and sets it at startup. Compiled into a library, it would recompile all crates above that
//! library after every commit.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Sets the result of [`version`]. Only the first call has an effect.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// `RELEASE+TIME.COMMIT`, with the suffix `.dirty` if the sources differed from that commit. In a program that does not
/// call [`set_version`], it is only `RELEASE`.
pub fn version() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}

/// The abbreviated commit, or `unknown`.
pub fn commit() -> &'static str {
    let build = version().split_once('+').map(|(_, build)| build);
    build.and_then(|build| build.split('.').nth(1)).unwrap_or("unknown")
}

/// Whether the sources differed from [`commit`].
pub fn is_dirty() -> bool {
    version().ends_with(".dirty")
}

/// [`version`] for use after the `+` of a Kubernetes version, where a second `+` is not allowed.
pub fn version_as_metadata() -> String {
    version().replace('+', "-")
}
