//! The controller runtime: caches are warm on every server, and controllers act only on the leader.
//!
//! Flow: reflector (informer) event → [`Intake`] → the term's work queue → worker → [`Controller::reconcile`] → fenced
//! write.
//!
//! Invariants: handlers are registered once; queues, workers and clients live for one term. A controller starts when
//! the caches that it reads have caught up with a consistent read, so it never repeats its predecessor's writes. It
//! reconciles recent and new changes at once, and all of its keys when its turn comes ([`resync`]). A panic in a
//! reconcile fails only that key; any other panic restarts only that controller. The same holds for work that makes no
//! [`progress`].

mod delete;
pub(crate) mod dependencies;
mod error;
mod evict;
mod expectations;
#[cfg(test)]
pub(crate) mod fake_api;
mod finalizer;
mod intake;
mod isolate;
mod kinds;
#[cfg(test)]
mod newer_fields;
mod owned_pods;
pub mod ownership;
mod pause;
pub mod pods;
mod reports;
mod resync;
mod subjects;
#[cfg(test)]
mod tests;
mod update;
mod workers;
mod written;

use std::collections::HashMap;
use std::future::Future;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Namespace;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{self, Outage};
use pintle_client::reflector::CacheSync;
use pintle_client::watchdog::Watchdog;
use pintle_client::{
    Clients, Key, LeaderGate, LeaderLease, Recorder, Reflectors, SharedReflector, WorkQueue, failures, progress,
};
use tokio::task::JoinSet;

pub(crate) use delete::path_segment;
pub use delete::{Deleted, delete_same};
pub use error::{ReconcileError, api, is_already_exists, is_conflict, is_not_found};
pub(crate) use error::{is_refused, is_terminating, message};
pub(crate) use evict::evict;
pub use expectations::Expectations;
pub(crate) use finalizer::{add_finalizer, remove_finalizer};
pub use intake::Intake;
pub(crate) use isolate::isolate;
pub use kinds::Kinds;
pub use owned_pods::PodOwner;
pub(crate) use owned_pods::{Failure, OwnedPods, offer, owner_of, pause};
use pause::PausedKeys;
pub(crate) use pause::paused_until;
pub(crate) use reports::Reports;
use resync::Turns;
use subjects::Subjects;
pub(crate) use update::{update, update_status, update_subresource, update_with};
pub use written::Written;

pub use crate::compat::runtime::{hold, release};
use crate::limits;
use crate::selection::Selection;

/// How often a key that waits for a quarantined object is checked again.
const QUARANTINE_POLL: Duration = Duration::from_secs(5);

/// The shared dependencies of all controllers. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub clients: Clients,
    pub reflectors: Reflectors,
    pub group: task::Group,
}

impl Context {
    pub fn new(clients: Clients, reflectors: Reflectors, group: task::Group) -> Self {
        Self { clients, reflectors, group }
    }

    /// A recorder of events that name `component` as their source.
    pub fn recorder(&self, component: &str) -> Recorder {
        Recorder::start(self.clients.unfenced(), component, "", &self.group)
    }
}

/// One term of leadership. Cheap to clone.
#[derive(Clone)]
pub struct Lead {
    pub term: u64,
    /// Writes through it are refused once the term is over (I9).
    pub client: kube::Client,
}

/// The result of a successful reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing until the next event.
    Done,
    /// Requeue after this long, unless an event comes earlier.
    After(Duration),
}

/// A reconciler of keys; the crate's documentation shows how one looks.
pub trait Controller: Send + Sync + 'static {
    const NAME: &'static str;
    const WORKERS: usize = limits::WORKERS;
    /// The longest backoff of a key that failed.
    const RETRY_LONGEST: Duration = limits::RETRY_LONGEST;

    /// Registers event handlers that put keys into `intake`. Called once, before any term.
    fn watch(&self, intake: &Intake);

    /// Returns every key to reconcile when a term begins.
    fn all(&self) -> Vec<Key>;

    /// Clears the state of an earlier term.
    fn begin(&self) {}

    /// Moves the cluster towards the desired state of the object at `key`. May be dropped at any await: when the term
    /// ends, or when it waits for long without finishing a request.
    fn reconcile(&self, key: &Key, lead: &Lead) -> impl Future<Output = Result<Outcome, ReconcileError>> + Send;
}

/// Something that runs while leading.
trait Led: Send + Sync {
    fn name(&self) -> &'static str;
    fn lead(self: Arc<Self>, lead: Lead, turn: resync::Turn) -> BoxFuture<'static, ()>;
}

#[derive(Clone)]
struct Registered {
    led: Arc<dyn Led>,
    watchdog: Watchdog,
    /// The caches that it reads.
    reflectors: Reflectors,
}

impl Registered {
    async fn lead(self, lead: Lead, caches: Arc<CacheSync>, turns: Arc<Mutex<Turns>>) {
        let Self { led, watchdog, reflectors } = self;
        caches.wait(&reflectors).await;

        let first_turn = Mutex::new(Some(turns.lock().take()));
        let running = watchdog.run(move || {
            let turn = first_turn.lock().take();
            match turn {
                Some(turn) => Arc::clone(&led).lead(lead.clone(), turn),
                None => restart(Arc::clone(&led), lead.clone(), reflectors.clone()),
            }
        });
        running.await;
    }
}

/// A restarted controller has forgotten its writes, so its caches must show them first. It waits for no other controller.
fn restart(led: Arc<dyn Led>, lead: Lead, reflectors: Reflectors) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // The server's check of the informers reports a cache that stays behind.
        progress::idle_while(|| true, reflectors.catch_up()).await;
        let turn = Turns::default().take();
        led.lead(lead, turn).await;
    })
}

/// The controllers of this process.
pub struct Runtime {
    context: Context,
    lease: LeaderLease,
    led: Vec<Registered>,
    selection: Selection,
}

impl Runtime {
    /// Creates a runtime that publishes the leader in `lease`.
    pub fn new(context: Context, lease: LeaderLease) -> Self {
        Self { context, lease, led: Vec::new(), selection: Selection::default() }
    }

    /// Ignores later registrations that `selection` does not need.
    pub(crate) fn only(self, selection: Selection) -> Self {
        Self { selection, ..self }
    }

    /// Adds the controller that `new` returns, in a [scope](Self::scope) of its own.
    pub(crate) fn build<C: Controller>(&mut self, new: impl FnOnce(&Context) -> C) -> Arc<Subjects> {
        self.scope(|runtime, context| runtime.register(new(context)))
    }

    /// As [`build`](Self::build), for a controller that stays out of a namespace while that is restored.
    pub(crate) fn build_pausable<C: Controller>(&mut self, new: impl FnOnce(&Context) -> C) -> Arc<Subjects> {
        self.scope(|runtime, context| runtime.register_with(new(context), Some(context.reflectors.of())))
    }

    /// The controllers that `add` registers wait only for the caches requested from its context, or earlier from that
    /// of an enclosing scope. They must read no others.
    pub(crate) fn scope<T>(&mut self, add: impl FnOnce(&mut Self, &Context) -> T) -> T {
        let context = Context { reflectors: self.context.reflectors.scoped(), ..self.context.clone() };
        let outer = std::mem::replace(&mut self.context, context.clone());
        let added = add(self, &context);
        self.context = outer;
        added
    }

    pub fn add<C: Controller>(&mut self, controller: C) {
        self.register(controller);
    }

    /// As [`add`](Self::add), for a controller whose keys need to be described further.
    pub(crate) fn register<C: Controller>(&mut self, controller: C) -> Arc<Subjects> {
        self.register_with(controller, None)
    }

    /// With `namespaces`, the controller respects their pauses.
    fn register_with<C: Controller>(
        &mut self,
        controller: C,
        namespaces: Option<SharedReflector<Namespace>>,
    ) -> Arc<Subjects> {
        let intake = Intake::default();
        if !self.selection.needs(C::NAME) {
            return intake.subjects;
        }
        controller.watch(&intake);
        self.push(Arc::new(Keyed {
            name: C::NAME,
            workers: C::WORKERS,
            retry_longest: C::RETRY_LONGEST,
            controller: Box::new(controller),
            intake: intake.clone(),
            paused: namespaces.map(|namespaces| PausedKeys::new(namespaces, &intake)),
            reflectors: self.context.reflectors.clone(),
            recorder: self.context.recorder(C::NAME),
        }));
        intake.subjects
    }

    /// Adds work without keys: `run` is called in each term, and dropped with it. It should not return before.
    pub fn add_loop<F, W>(&mut self, name: &'static str, run: F)
    where
        F: Fn(Lead) -> W + Send + Sync + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        // Nothing shows whether it has work, so only a blocked thread counts as a stall.
        self.add_watched_loop(name, move |lead| progress::idle_while(|| true, run(lead)));
    }

    /// As [`add_loop`](Self::add_loop), for a loop that reports its [`progress`], and is restarted if it makes none.
    pub(crate) fn add_watched_loop<F, W>(&mut self, name: &'static str, run: F)
    where
        F: Fn(Lead) -> W + Send + Sync + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        if self.selection.needs(name) {
            self.push(Arc::new(Looped { name, run }));
        }
    }

    fn push(&mut self, led: Arc<dyn Led>) {
        let watchdog = Watchdog::new(Outage::CONTROLLERS, led.name());
        self.led.push(Registered { led, watchdog, reflectors: self.context.reflectors.clone() });
    }

    /// Starts to wait for leadership in the context's group.
    pub fn start(self, gate: LeaderGate) {
        let (stop, group) = (self.context.group.token(), self.context.group.clone());
        let this = Arc::new(self);
        group.spawn("controllers", gate.run(stop, move |term| Arc::clone(&this).lead(term)));
    }

    async fn lead(self: Arc<Self>, term: u64) {
        let started = clock::now();
        let lead = Lead { term, client: self.context.clients.fenced(term) };
        let mut tasks = JoinSet::new();
        let (lease, client) = (self.lease.clone(), lead.client.clone());
        tasks.spawn(async move { lease.hold(client).await });

        let caches = Arc::new(CacheSync::default());
        let turns = Arc::new(Mutex::new(Turns::default()));
        for registered in &self.led {
            tasks.spawn(registered.clone().lead(lead.clone(), Arc::clone(&caches), Arc::clone(&turns)));
        }
        tasks.spawn(async move {
            caches.wait_as(Outage::CONTROLLERS, &self.context.reflectors).await;
            tracing::info!(term, controllers = self.led.len(), waited = ?started.elapsed(), "controllers lead");
        });

        while let Some(ended) = tasks.join_next().await {
            match ended {
                // The Lease and the waits for caches are not supervised. A panic there stops the process.
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                Ok(()) | Err(_) => (),
            }
        }
    }
}

/// A [`Controller`] as a trait object, so that queue, workers and retries are compiled once for all controllers.
trait AnyController: Send + Sync {
    fn all(&self) -> Vec<Key>;
    fn begin(&self);
    fn reconcile<'a>(&'a self, key: &'a Key, lead: &'a Lead) -> BoxFuture<'a, Result<Outcome, ReconcileError>>;
}

impl<C: Controller> AnyController for C {
    fn all(&self) -> Vec<Key> {
        Controller::all(self)
    }

    fn begin(&self) {
        Controller::begin(self);
    }

    fn reconcile<'a>(&'a self, key: &'a Key, lead: &'a Lead) -> BoxFuture<'a, Result<Outcome, ReconcileError>> {
        Box::pin(Controller::reconcile(self, key, lead))
    }
}

struct Keyed {
    name: &'static str,
    workers: usize,
    retry_longest: Duration,
    controller: Box<dyn AnyController>,
    intake: Intake,
    paused: Option<PausedKeys>,
    reflectors: Reflectors,
    recorder: Recorder,
}

/// The keys whose last reconcile in this term did not succeed.
#[derive(Default)]
struct Failed {
    /// It panicked or was stuck.
    aborted: Mutex<HashMap<Key, failures::Failure>>,
    errors: Mutex<Reports>,
}

impl Led for Keyed {
    fn name(&self) -> &'static str {
        self.name
    }

    fn lead(self: Arc<Self>, lead: Lead, turn: resync::Turn) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.controller.begin();
            let queue = WorkQueue::named(self.name);
            // Open the queue before adding all keys: an event in between causes at worst a second reconcile.
            let _open = self.intake.open(queue.clone());
            queue.resync(self.intake.take_recent());
            let resync = self.resync(turn, &queue);
            let failed = Failed::default();
            let workers = workers::drain(&queue, self.workers, |key| self.work(key, &queue, &failed, &lead));
            tokio::join!(resync, progress::idle_while(|| queue.is_empty(), workers));
        })
    }
}

impl Keyed {
    /// Queues all keys. If finding them panics, the workers go on with changes while it is retried.
    async fn resync(&self, turn: resync::Turn, queue: &WorkQueue<Key>) {
        let scan = || queue.resync(self.controller.all());
        let mut is_scanned = false;
        turn.run(|| is_scanned = task::catch(scan).is_ok()).await;
        if !is_scanned {
            task::supervise(Outage::CONTROLLERS, self.name, || async move { scan() }).await;
        }
    }

    #[tracing::instrument(skip_all, fields(controller = self.name, key = %key))]
    async fn work(&self, key: Key, queue: &WorkQueue<Key>, failed: &Failed, lead: &Lead) {
        let subjects = &self.intake.subjects;
        if let Some(other) = self.reflectors.quarantined().iter().find(|other| subjects.must_wait(&key, other)) {
            tracing::debug!(kind = other.kind, object = %other.key, "reconcile waits for a quarantined object");
            return queue.add_after(key, QUARANTINE_POLL);
        }

        if let Some(since) = self.paused.as_ref().and_then(|paused| paused.waits_since(&key)) {
            let about = subjects.reference(&key);
            if about.uid.is_some() && since.elapsed() >= limits::PAUSE_POLL {
                let text = "Waiting for the restore of the namespace; see its condition RestoreIncomplete";
                self.recorder.warning(about, "NamespacePaused", text);
            }
            return queue.add_after(key, limits::PAUSE_POLL);
        }

        let about = Arc::new(subjects.reference(&key));
        let reconcile = task::catch_async(async { self.controller.reconcile(&key, lead).await });
        let Some(finished) = progress::attempt(&about, reconcile).await else {
            let failure = failures::Failure::stuck(self.name, Arc::unwrap_or_clone(about));
            failed.aborted.lock().insert(key.clone(), failure);
            return queue.add_after(key, limits::RETRY_AWAITED);
        };
        let reconciled = match finished.output {
            Ok(reconciled) => reconciled,
            Err(panic) => {
                let failure = failures::Failure::panicked(self.name, Arc::unwrap_or_clone(about), &panic);
                failed.aborted.lock().insert(key.clone(), failure);
                return queue.add_after(key, limits::RETRY_AWAITED);
            }
        };
        failed.aborted.lock().remove(&key);

        match reconciled {
            Ok(outcome) => {
                failed.errors.lock().succeeded(&key);
                queue.forget(&key);
                if let Outcome::After(delay) = outcome {
                    queue.add_after(key, delay);
                }
            }
            Err(error) => {
                let event = failed.errors.lock().failed(&key, &error, finished.has_failure_event, clock::now());
                // Without a UID, the object does not exist.
                if about.uid.is_some()
                    && let Some(cause) = event
                {
                    self.recorder.warning(Arc::unwrap_or_clone(about), "FailedReconcile", cause);
                }

                let failures = queue.failures(&key);
                if error.is_conflict() {
                    tracing::debug!(error = %Chain(&error), "reconcile conflicted with a newer object, will retry");
                } else {
                    tracing::warn!(error = %Chain(&error), failures, "reconcile failed, will retry");
                }
                queue.add_after_failure(key.clone());
                // The earlier of the two counts.
                queue.add_after(key, self.retry_longest);
            }
        }
    }
}

struct Looped<F> {
    name: &'static str,
    run: F,
}

impl<F, W> Led for Looped<F>
where
    F: Fn(Lead) -> W + Send + Sync + 'static,
    W: Future<Output = ()> + Send + 'static,
{
    fn name(&self) -> &'static str {
        self.name
    }

    fn lead(self: Arc<Self>, lead: Lead, turn: resync::Turn) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            turn.run(|| ()).await;
            progress::note();
            (self.run)(lead).await;
            tracing::debug!(controller = self.name(), "loop ended before its term");
        })
    }
}
