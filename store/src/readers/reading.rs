//! A consistent view that accounts for everything read from it.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use pintle_proto::store_v1::{Alarm, LeaseRecord};

use super::Turn;
use super::stopwatch::Stopwatch;
use crate::cache::Session;
use crate::limits;
use crate::mvcc::key::Interval;
use crate::mvcc::record::{Row, Version};
use crate::mvcc::view::{Source, View, Visit};

/// The stored state as a read sees it. Every visited row is charged.
pub(crate) struct Reading<'a> {
    view: View<'a>,
    cache: Option<Session>,
    account: Account,
    interrupted: Cell<bool>,
}

/// The rule by which a read may continue.
enum Account {
    /// No limit: the read is known to be short.
    Free,
    /// Stopped if it takes too long.
    Brief {
        left: Cell<u64>,
        stopwatch: Stopwatch,
    },
    Turn(RefCell<Turn>),
}

impl<'a> Reading<'a> {
    pub fn short(view: View<'a>) -> Self {
        Self { view, cache: None, account: Account::Free, interrupted: Cell::new(false) }
    }

    /// For a read that may be short. The cache's session must begin before the view is taken.
    pub fn brief(view: View<'a>, cache: Session) -> Self {
        let account = Account::Brief { left: Cell::new(limits::BRIEF_BYTES), stopwatch: Stopwatch::start() };
        let view = view.passing_few(limits::BRIEF_PASSED);
        Self { view, cache: Some(cache), account, interrupted: Cell::new(false) }
    }

    /// For a read that holds a turn. The cache's session must begin before the view is taken.
    pub fn long(view: View<'a>, cache: Session, turn: Turn) -> Self {
        Self { view, cache: Some(cache), account: Account::Turn(RefCell::new(turn)), interrupted: Cell::new(false) }
    }

    pub fn view(&self) -> &View<'a> {
        &self.view
    }

    /// Charges work on `bytes`. After a `Break` the result of the read is discarded.
    pub fn spend(&self, bytes: usize) -> ControlFlow<()> {
        let flow = match &self.account {
            Account::Free => return ControlFlow::Continue(()),
            Account::Turn(turn) => turn.borrow_mut().spend(bytes),
            Account::Brief { left, stopwatch } => {
                // Only a further row stops the read: if this was the last one, its result counts.
                let over = left.get() == 0 || stopwatch.has_reached(limits::BRIEF);
                left.set(left.get().saturating_sub(limits::ROW_COST + bytes as u64));
                if over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            }
        };
        self.interrupted.set(self.interrupted.get() || flow.is_break());
        flow
    }

    fn charged(&self, row: Row<'_>, visit: &mut Visit<'_>) -> ControlFlow<()> {
        let bytes = row.key.len() + row.value.len();
        visit(row)?;
        self.spend(bytes)
    }

    /// Whether the read was stopped and has to start again.
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.get() || self.view.has_passed_all()
    }
}

impl Source for Reading<'_> {
    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn compacted(&self) -> i64 {
        self.view.compacted()
    }

    fn lease_stamp(&self) -> u64 {
        self.view.lease_stamp()
    }

    fn key_count(&self) -> i64 {
        self.view.key_count()
    }

    fn alarms(&self) -> &[Alarm] {
        self.view.alarms()
    }

    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>> {
        self.view.newest(key)
    }

    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        match &self.cache {
            Some(cache) => cache.scan(&self.view, interval, at, &mut |row| self.charged(row, visit)),
            None => self.scan_once(interval, at, visit),
        }
    }

    fn scan_once(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.view.scan(interval, at, &mut |row| self.charged(row, visit))
    }

    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>> {
        self.view.lease(id)
    }

    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>> {
        self.view.lease_keys(id)
    }
}
