//! Bit rot in a simulated member, whose clients and peers go on using it. It must neither serve nor spread wrong data.
//!
//! The real repair needs a new process and sockets. Here, a member that notices damage rejoins as after a lost disk.
//!
//! Always holds: only one member is damaged at a time. A flipped bit that nothing notices is restored.

use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::{clock, rng};
use pintle_harness::faults::Flip;
use pintle_harness::operator::Members;
use pintle_harness::progress;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::Cluster;

/// How long a member serves from damaged files, before its restart and again after it.
const EXPOSURE: Duration = Duration::from_secs(4);

impl Cluster {
    /// Flips a bit in a file of a running member. Leaves the member stopped, with intact files or none.
    pub async fn rot_bit(&mut self, member: usize) -> Result<()> {
        let flip = Flip::in_any_file(self.dir(member)?, &mut SmallRng::seed_from_u64(rng::u64()))?;
        let is_noticed = self.notices_damage(member).await?;
        tracing::info!(member, file = %flip.path.display(), is_noticed, "flipped a bit");

        let clients: Vec<_> = (0..self.count()).map(|member| self.client(member)).collect();
        progress::wait_for_quorum(&clients).await.with_context(|| format!("with damage in {}", flip.path.display()))?;
        if is_noticed { self.lose_disk(member) } else { flip.undo().context("restore the bit") }
    }

    /// Lets the member run with warm caches and then with cold ones, and stops it. Returns whether it exited, refused
    /// to start, or failed a scrub.
    async fn notices_damage(&mut self, member: usize) -> Result<bool> {
        clock::sleep(EXPOSURE).await;
        let has_exited = self.kill(member).await?.is_some();
        if has_exited || Cluster::start(self, member).await.is_err() {
            return Ok(true);
        }

        clock::sleep(EXPOSURE).await;
        let is_intact = self.passes_scrub(member);
        let has_exited = self.kill(member).await?.is_some();
        Ok(has_exited || !is_intact)
    }

    fn passes_scrub(&self, member: usize) -> bool {
        let running = self.members[member].running.lock();
        running.as_ref().is_some_and(|running| {
            running.store.verify_files(&mut |_| Ok(())).is_ok()
                && running.raft.handle.verify_files(&mut |_| Ok(())).is_ok()
        })
    }
}
