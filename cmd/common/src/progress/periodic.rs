//! Progress reports for long steps, on standard error, at most one line every two seconds.

use std::time::Duration;

use pintle_base::clock::{self, Instant};

/// The interval between two lines.
const PAUSE: Duration = Duration::from_secs(2);

pub struct Progress {
    what: String,
    total: u64,
    started: Instant,
    reported: Instant,
}

impl Progress {
    pub fn new(what: &str, total: u64) -> Self {
        let now = clock::now();
        Self { what: what.to_owned(), total, started: now, reported: now }
    }

    pub fn report(&mut self, done: u64) {
        if self.reported.elapsed() >= PAUSE {
            self.reported = clock::now();
            eprintln!("    {}: {}", self.what, format_progress(done, self.total, self.started.elapsed()));
        }
    }

    /// Prints the step's duration, if it took at least a second.
    pub fn end(&self) {
        if self.started.elapsed() >= Duration::from_secs(1) {
            eprintln!("    {}: done in {:.1} s", self.what, self.started.elapsed().as_secs_f64());
        }
    }
}

fn format_progress(done: u64, total: u64, took: Duration) -> String {
    if done == 0 {
        return format!("0 of {total}");
    }
    #[allow(clippy::cast_precision_loss)] // a guess
    let left = took.as_secs_f64() * (total.saturating_sub(done)) as f64 / done as f64;
    format!("{done} of {total}, {left:.0} s left")
}

/// Awaits `work`, and prints the elapsed time every two seconds.
pub async fn during<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    let started = clock::now();
    loop {
        match clock::timeout(PAUSE, &mut work).await {
            Ok(done) => return done,
            Err(_) => eprintln!("    {what}: {:.0} s", started.elapsed().as_secs_f64()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_follows_from_what_is_done() {
        assert_eq!(format_progress(25, 100, Duration::from_secs(10)), "25 of 100, 30 s left");
        assert_eq!(format_progress(0, 100, Duration::from_secs(10)), "0 of 100");
    }
}
