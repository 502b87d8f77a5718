//! Shows the user which step is running, for steps whose time grows with the data.

use std::time::Duration;

use pintle_base::clock;

/// Shorter steps print nothing.
const FIRST_REPORT: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Runs `work`, and prints `what` with the elapsed time meanwhile.
pub(super) fn run<T>(what: &'static str, work: impl Future<Output = T>) -> impl Future<Output = T> {
    run_with(move |elapsed| eprintln!("{what}: {} s so far", elapsed.as_secs()), work)
}

/// Runs `work`, and calls `report` with the elapsed time meanwhile.
pub(super) fn run_with<T>(mut report: impl FnMut(Duration), work: impl Future<Output = T>) -> impl Future<Output = T> {
    // Boxed outside the future, which would otherwise need room for it twice.
    let mut work = Box::pin(work);
    async move {
        let began = clock::now();
        let mut delay = FIRST_REPORT;
        loop {
            if let Ok(done) = clock::timeout(delay, work.as_mut()).await {
                return done;
            }
            report(began.elapsed());
            delay = REPORT_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn reports(duration: Duration) -> Vec<u64> {
        let mut seconds = Vec::new();
        run_with(|elapsed| seconds.push(elapsed.as_secs()), clock::sleep(duration)).await;
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn step_is_reported_from_its_first_second_until_it_ends() {
        assert!(reports(Duration::from_millis(900)).await.is_empty());
        assert_eq!(reports(Duration::from_secs(6)).await, [1, 3, 5]);
    }
}
