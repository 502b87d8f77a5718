//! A fair time-slicing scheduler for range reads, so that long lists delay neither other reads nor the threads that
//! serve requests.
//!
//! A read runs on a thread of [`pool`] while it has a turn. There are fewer turns than cores. A turn ends after about a
//! millisecond and passes to the next read by fair queuing over flows ([`pintle_base::fair`]), which are charged for
//! their work. Within a flow, reads with the least work so far come first. So a short read waits for at most one slice
//! of each other flow, however long their lists are. The thread whose slice ended runs the short read before it
//! continues, without waking another thread. Reads that need less than a slice bypass the scheduler.
//!
//! A read that is not done after its first slice is large. It needs one of a bounded number of permits, since it holds
//! memory, a thread and a view of the state; no flow gets more than half of them. Without a free permit the read waits,
//! holding nothing, and restarts later.
//!
//! A large read costs more than its slices: its result also has to be sent and received. So a reader thread that had to
//! wait for its core sleeps after a slice, if other requests were served meanwhile.
//!
//! Always holds: the number of running reads is `running`, not counting those that run within another's pause.

mod pool;
mod reading;
mod stopwatch;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use pintle_base::fair;
use pintle_base::priority::CoreTime;
use tokio::sync::oneshot;

use self::pool::Pool;
pub(crate) use self::reading::{Caches, Reading};
use self::stopwatch::Stopwatch;
use crate::error::StoreError;
use crate::limits;

/// Rows read between two clock checks.
const ROWS_UNTIMED: u32 = 64;

pub(crate) struct Readers {
    state: Mutex<State>,
    /// Number of turns.
    turns: usize,
    /// Counts other requests that were served.
    others: AtomicU64,
    pool: Pool,
}

#[derive(Default)]
struct State {
    running: usize,
    waiting: fair::Queue<Waiter>,
    /// Large reads: all, and by flow.
    large: usize,
    large_of: BTreeMap<u64, usize>,
    large_waiting: fair::Queue<oneshot::Sender<LargeReadPermit>>,
}

/// A read that waits for a turn.
enum Waiter {
    /// A new read.
    Job(Job),
    /// A large read between two slices, whose thread is parked.
    Thread(Arc<Parked>),
}

/// A read that has not begun.
struct Job {
    flow: u64,
    permit: Option<LargeReadPermit>,
    waiter_guard: Weak<()>,
    run: Box<dyn FnOnce(Turn) + Send>,
}

#[derive(Default)]
struct Parked {
    woken: Mutex<bool>,
    changed: Condvar,
}

impl Parked {
    fn wake(&self) {
        *self.woken.lock() = true;
        self.changed.notify_one();
    }

    fn wait(&self) {
        let mut woken = self.woken.lock();
        while !*woken {
            self.changed.wait(&mut woken);
        }
    }
}

impl Readers {
    /// Starts the threads; in a simulation those of the runtime do their work. One core always stays free for
    /// everything else.
    pub fn start(simulated: bool) -> io::Result<Arc<Self>> {
        if simulated {
            return Ok(Arc::new(Self::new(1, Pool::Runtime)));
        }
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self::with_turns(cores.saturating_sub(1).max(1))
    }

    fn new(turns: usize, pool: Pool) -> Self {
        Self { state: Mutex::default(), turns, others: AtomicU64::new(0), pool }
    }

    /// Number of reads under way, including those that pause.
    pub fn reading(&self) -> u64 {
        let state = self.state.lock();
        state.running.max(state.large) as u64
    }

    fn with_turns(turns: usize) -> io::Result<Arc<Self>> {
        // A read that pauses between slices is large and keeps its thread.
        let pool = Pool::start(turns + limits::RANGE_READERS)?;
        Ok(Arc::new(Self::new(turns, pool)))
    }

    /// Records that a request was served which reads no large range.
    pub fn served_another(&self) {
        self.others.fetch_add(1, Ordering::Relaxed);
    }

    /// Lets the current thread rest if cores are scarce and others need them.
    fn rest(&self) {
        thread_local! {
            /// CPU time and served requests at this thread's last check.
            static LAST: Cell<(CoreTime, u64)> = Cell::default();
        }
        let now = (CoreTime::own(), self.others.load(Ordering::Relaxed));
        let last = LAST.get();
        let (rest, looked) = rest_after(now.0.since(last.0), now.1 != last.1);
        if looked {
            LAST.set(now);
        }
        if !rest.is_zero() {
            std::thread::sleep(rest);
        }
    }

    /// Runs `read` when it gets a turn. Dropping `waiter_guard` stops it.
    ///
    /// # Errors
    /// [`StoreError::Overloaded`] if too many reads wait, in total or of this flow.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        flow: u64,
        permit: Option<LargeReadPermit>,
        waiter_guard: &Arc<()>,
        read: impl FnOnce(Turn) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, result) = oneshot::channel();
        let run = Box::new(move |turn| {
            if !sender.is_closed() {
                let read = catch_unwind(AssertUnwindSafe(|| read(turn)));
                let read = read.inspect_err(|panic| tracing::error!(panic = text(&**panic), "a read panicked"));
                let _ = sender.send(read.ok()); // the caller may have gone away
            }
        });
        let job = Job { flow, permit, waiter_guard: Arc::downgrade(waiter_guard), run };
        if let Some(job) = self.enter(job)? {
            self.begin(job);
        }
        result.await.ok().flatten().ok_or(StoreError::Stopped)
    }

    /// Takes a free turn for a job and returns the job; otherwise queues it.
    fn enter(&self, job: Job) -> Result<Option<Job>, StoreError> {
        let mut state = self.state.lock();
        if state.running < self.turns && state.waiting.is_empty() {
            state.running += 1;
            return Ok(Some(job));
        }
        let many = state.waiting.len() >= limits::RANGES_WAITING;
        if many || state.waiting.waiting(job.flow) >= limits::RANGES_WAITING_OF_FLOW {
            return Err(StoreError::Overloaded);
        }
        state.waiting.push(job.flow, 0, Waiter::Job(job));
        Ok(None)
    }

    /// Gives a turn to a thread, which begins with `job`.
    fn begin(self: &Arc<Self>, job: Job) {
        let readers = Arc::clone(self);
        self.pool.run(move || {
            let mut next = Some(job);
            while let Some(job) = next {
                readers.read(job, false);
                readers.rest();
                next = readers.next();
            }
        });
    }

    fn read(self: &Arc<Self>, job: Job, within_another: bool) {
        let Job { flow, permit, waiter_guard, run } = job;
        run(Turn {
            readers: Arc::clone(self),
            flow,
            large: permit,
            waiter_guard,
            within_another,
            slice: 0,
            before: 0,
            rows: 0,
            stopwatch: Stopwatch::start(),
        });
    }

    /// Ends the turn of a thread. Returns the job that this thread runs next, if any.
    fn next(&self) -> Option<Job> {
        let mut state = self.state.lock();
        match state.waiting.pop() {
            None => {
                state.running -= 1;
                None
            }
            Some((_, Waiter::Job(job))) => Some(job),
            Some((_, Waiter::Thread(parked))) => {
                parked.wake();
                None
            }
        }
    }

    /// Ends a slice of a large read. Returns when the read gets its next turn.
    fn pause(self: &Arc<Self>, flow: u64, work: u64, before: u64) {
        let parked = Arc::<Parked>::default();
        {
            let mut state = self.state.lock();
            state.waiting.charge(flow, work);
            if state.waiting.is_empty() {
                return;
            }
            state.waiting.push(flow, before, Waiter::Thread(Arc::clone(&parked)));
        }
        loop {
            let next = self.state.lock().waiting.pop();
            match next {
                // Short reads run here, within the pause.
                Some((_, Waiter::Job(job))) if job.permit.is_none() => {
                    self.read(job, true);
                    if *parked.woken.lock() {
                        // Another thread passed its turn to this one, which now has one too many.
                        return self.hand_on();
                    }
                }
                Some((_, Waiter::Job(job))) => {
                    self.begin(job);
                    return parked.wait();
                }
                Some((_, Waiter::Thread(other))) => {
                    if !Arc::ptr_eq(&other, &parked) {
                        other.wake();
                        parked.wait();
                    }
                    return;
                }
                // Another thread has just taken this one from the queue, and passes it a turn.
                None => {
                    self.state.lock().running -= 1;
                    return parked.wait();
                }
            }
        }
    }

    /// Passes a turn to the next read.
    fn hand_on(self: &Arc<Self>) {
        if let Some(job) = self.next() {
            self.begin(job);
        }
    }

    /// Takes a large-read permit, if one is free and no read waits for one.
    fn try_large(self: &Arc<Self>, flow: u64) -> Option<LargeReadPermit> {
        let mut state = self.state.lock();
        if !state.large_waiting.is_empty() || !state.may_be_large(flow) {
            return None;
        }
        state.add_large(flow);
        Some(LargeReadPermit { readers: Arc::clone(self), flow, held: true })
    }

    /// Waits for a large-read permit.
    pub async fn large(self: &Arc<Self>, flow: u64) -> Result<LargeReadPermit, StoreError> {
        let permit = {
            let mut state = self.state.lock();
            if state.large_waiting.len() >= limits::RANGES_WAITING
                || state.large_waiting.waiting(flow) >= limits::RANGES_WAITING_OF_FLOW
            {
                return Err(StoreError::Overloaded);
            }
            let (sender, permit) = oneshot::channel();
            state.large_waiting.push(flow, 0, sender);
            permit
        };
        self.offer_large();
        permit.await.map_err(|_| StoreError::Stopped)
    }

    /// Gives free permits to waiting reads.
    fn offer_large(self: &Arc<Self>) {
        loop {
            let (flow, sender) = {
                let mut guard = self.state.lock();
                let State { large, large_of, large_waiting, .. } = &mut *guard;
                if *large >= limits::RANGE_READERS {
                    return;
                }
                let few = |flow| large_of.get(&flow).copied().unwrap_or(0) < limits::RANGE_READERS_OF_FLOW;
                let Some((flow, sender)) = large_waiting.pop_of(few) else { return };
                large_waiting.charge(flow, 1);
                guard.add_large(flow);
                (flow, sender)
            };
            if let Err(mut permit) = sender.send(LargeReadPermit { readers: Arc::clone(self), flow, held: true }) {
                permit.held = false; // the read was cancelled
                self.state.lock().remove_large(flow);
            }
        }
    }
}

impl State {
    fn may_be_large(&self, flow: u64) -> bool {
        let of_flow = self.large_of.get(&flow).copied().unwrap_or(0);
        self.large < limits::RANGE_READERS && of_flow < limits::RANGE_READERS_OF_FLOW
    }

    fn add_large(&mut self, flow: u64) {
        debug_assert!(self.may_be_large(flow), "permits are granted only within both limits");
        self.large += 1;
        *self.large_of.entry(flow).or_default() += 1;
    }

    fn remove_large(&mut self, flow: u64) {
        self.large -= 1;
        if let Some(count) = self.large_of.get_mut(&flow) {
            *count -= 1;
            if *count == 0 {
                self.large_of.remove(&flow);
            }
        }
    }
}

/// A permit for one large read, released on drop.
pub(crate) struct LargeReadPermit {
    readers: Arc<Readers>,
    flow: u64,
    held: bool,
}

impl Drop for LargeReadPermit {
    fn drop(&mut self) {
        if self.held {
            self.readers.state.lock().remove_large(self.flow);
            self.readers.offer_large();
        }
    }
}

/// The right to run now, with the account of the work done.
pub(crate) struct Turn {
    readers: Arc<Readers>,
    flow: u64,
    large: Option<LargeReadPermit>,
    /// Expires when nobody waits for the read any more.
    waiter_guard: Weak<()>,
    /// Whether the read runs within another one's pause, and therefore cannot pause itself.
    within_another: bool,
    /// Work in this slice, and in those before.
    slice: u64,
    before: u64,
    rows: u32,
    /// Times the slice.
    stopwatch: Stopwatch,
}

impl Turn {
    /// Charges one row, and lets other reads run if the slice is over. Stops the read if it became large and gets no
    /// permit.
    fn spend(&mut self, bytes: usize) -> ControlFlow<()> {
        self.slice += limits::ROW_COST + bytes as u64;
        self.rows = self.rows.wrapping_add(1);
        let timed = self.rows.is_multiple_of(ROWS_UNTIMED) || bytes > limits::SLICE_BYTES / 8;
        let over = self.slice >= limits::SLICE_BYTES as u64 || (timed && self.stopwatch.has_reached(limits::SLICE));
        if over { self.end_slice() } else { ControlFlow::Continue(()) }
    }

    fn end_slice(&mut self) -> ControlFlow<()> {
        if self.waiter_guard.strong_count() == 0 || self.within_another {
            return ControlFlow::Break(());
        }
        if self.large.is_none() {
            self.large = self.readers.try_large(self.flow);
            if self.large.is_none() {
                return ControlFlow::Break(());
            }
        }
        let work = std::mem::take(&mut self.slice);
        self.before += work;
        self.readers.rest();
        self.readers.pause(self.flow, work, self.before);
        self.stopwatch = Stopwatch::start();
        ControlFlow::Continue(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.readers.state.lock().waiting.charge(self.flow, self.slice);
    }
}

/// How long a thread with this CPU time sleeps, and whether its measurement restarts.
fn rest_after(had: CoreTime, others_were_served: bool) -> (Duration, bool) {
    match had.waited > had.ran / 2 {
        true if others_were_served => ((had.ran * limits::READER_REST).min(limits::READER_REST_MOST), true),
        true => (Duration::ZERO, true),
        false => (Duration::ZERO, had.ran > limits::READER_LOOK), // old measurements say little about now
    }
}

fn text(panic: &(dyn std::any::Any + Send)) -> &str {
    let owned = || panic.downcast_ref::<String>().map(String::as_str);
    panic.downcast_ref::<&str>().copied().or_else(owned).unwrap_or("unknown panic")
}
