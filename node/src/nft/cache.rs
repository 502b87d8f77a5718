//! Keeps nft's listings while the ruleset is unchanged. Several tasks verify their rules every few seconds, and running
//! nft each time would be the largest cost of an idle agent.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_netlink::nftables::{self, Generation};

use crate::limits;
use crate::program::ProgramError;

/// Listings by their command.
pub(super) struct Cache(Mutex<BTreeMap<String, Listing>>);

struct Listing {
    generation: Generation,
    at: Instant,
    text: String,
}

impl Cache {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the earlier output of `command` if that is still valid, and otherwise awaits `listing`.
    pub(super) async fn get_or_list(
        &self,
        command: String,
        listing: impl Future<Output = Result<String, ProgramError>>,
    ) -> Result<String, ProgramError> {
        // First, so that a change during the listing invalidates it.
        let Ok(generation) = nftables::generation().await else { return listing.await };
        if let Some(text) = self.look_up(&command, generation) {
            return Ok(text);
        }

        let text = listing.await?;
        if text.len() <= limits::NFT_CACHED_BYTES {
            self.0.lock().insert(command, Listing { generation, at: clock::now(), text: text.clone() });
        }
        Ok(text)
    }

    fn look_up(&self, command: &str, generation: Generation) -> Option<String> {
        let mut listings = self.0.lock();
        listings.retain(|_, listing| listing.generation == generation && listing.at.elapsed() < limits::NFT_CACHE_AGE);
        listings.get(command).map(|listing| listing.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use pintle_base::testing::skip;

    use super::*;
    use crate::nft::testing::{alone, sh};

    async fn listed(cache: &Cache, output: &str) -> String {
        cache.get_or_list("list".to_owned(), std::future::ready(Ok(output.to_owned()))).await.expect("listing")
    }

    #[test]
    fn ruleset_is_listed_again_only_after_a_change() {
        alone(|| async {
            if nftables::generation().await.is_err_and(|error| error.errno() == Some(nix::libc::ENOPROTOOPT)) {
                skip("needs Linux 5.14");
                return;
            }
            let cache = Cache::new();
            for change in ["nft add table ip other", "nft flush ruleset"] {
                sh(change).await;
                assert_eq!(listed(&cache, change).await, change);
                assert_eq!(listed(&cache, "listed again").await, change);
            }
        });
    }
}
