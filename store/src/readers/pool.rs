//! The threads that read ranges: few, and with a low priority, so that serving requests comes first on busy cores.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use parking_lot::Mutex;
use pintle_base::priority::set_niceness;

use crate::limits;

type Job = Box<dyn FnOnce() + Send>;

pub(super) enum Pool {
    /// Dedicated threads. They end once the pool is dropped and their jobs are done.
    Threads(Mutex<Sender<Job>>),
    /// Tokio's blocking pool.
    Runtime,
}

impl Pool {
    pub fn start(threads: usize) -> io::Result<Self> {
        let (jobs, queue) = channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for number in 0..threads {
            let queue = Arc::clone(&queue);
            std::thread::Builder::new().name(format!("store-reader-{number}")).spawn(move || work(&queue))?;
        }
        Ok(Self::Threads(Mutex::new(jobs)))
    }

    /// Runs `job` on the next free thread. It must not panic.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        match self {
            Self::Threads(jobs) => {
                if jobs.lock().send(Box::new(job)).is_err() {
                    tracing::error!("all reader threads have exited");
                }
            }
            Self::Runtime => drop(tokio::task::spawn_blocking(job)),
        }
    }
}

fn work(queue: &Mutex<Receiver<Job>>) {
    set_niceness(limits::READER_NICENESS);
    loop {
        // One thread waits for the next job while holding the lock; the others wait for the lock.
        let job = queue.lock().recv();
        match job {
            Ok(job) => job(),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_run_at_lower_priority() {
        let pool = Pool::start(2).unwrap();
        let (tell, receiver) = channel();
        pool.run(move || {
            tell.send(pintle_base::priority::own_niceness()).unwrap();
        });
        let expected = pintle_base::priority::own_niceness().max(Some(limits::READER_NICENESS));
        assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(60)), Ok(expected));
    }
}
