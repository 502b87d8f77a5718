//! A consistent view that accounts for everything read from it.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use pintle_proto::store_v1::{Alarm, LeaseRecord};

use super::Turn;
use super::stopwatch::Stopwatch;
use crate::key_index::Detail;
use crate::mvcc::key::Interval;
use crate::mvcc::record::{Row, Version};
use crate::mvcc::view::{Source, View, Visit};
use crate::{cache, key_index, limits};

/// The stored state as a read sees it. Every visited row is charged.
pub(crate) struct Reading<'a> {
    view: View<'a>,
    caches: Option<Caches>,
    account: Account,
    interrupted: Cell<bool>,
}

/// The sessions of a read with the caches. They must begin before its view is taken.
pub(crate) struct Caches {
    pub ranges: cache::Session,
    pub keys: key_index::Session,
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
        Self { view, caches: None, account: Account::Free, interrupted: Cell::new(false) }
    }

    /// For a read that may be short.
    pub fn brief(view: View<'a>, caches: Caches) -> Self {
        let account = Account::Brief { left: Cell::new(limits::BRIEF_BYTES), stopwatch: Stopwatch::start() };
        let view = view.passing_few(limits::BRIEF_PASSED);
        Self { view, caches: Some(caches), account, interrupted: Cell::new(false) }
    }

    /// For a read that holds a turn.
    pub fn long(view: View<'a>, caches: Caches, turn: Turn) -> Self {
        Self { view, caches: Some(caches), account: Account::Turn(RefCell::new(turn)), interrupted: Cell::new(false) }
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

    /// Scans the view, through the key index if the read has one.
    fn scan_view(&self, detail: Detail, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        match &self.caches {
            Some(caches) => caches.keys.scan(&self.view, interval, at, detail, &|bytes| self.spend(bytes), visit),
            None => self.view.scan(interval, at, visit),
        }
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
        let mut charged = |row: Row<'_>| self.charged(row, visit);
        let Some(caches) = &self.caches else { return self.view.scan(interval, at, &mut charged) };

        let scan_view =
            |piece: &Interval, at: i64, visit: &mut Visit<'_>| self.scan_view(Detail::Values, piece, at, visit);
        caches.ranges.scan(&scan_view, self.revision(), interval, at, &mut charged)
    }

    fn scan_keys(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_view(Detail::Keys, interval, at, &mut |row| self.charged(row, visit))
    }

    fn scan_once(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        self.scan_view(Detail::KeysOnce, interval, at, &mut |row| self.charged(row, visit))
    }

    fn lease(&self, id: i64) -> io::Result<Option<LeaseRecord>> {
        self.view.lease(id)
    }

    fn lease_keys(&self, id: i64) -> io::Result<Vec<Bytes>> {
        self.view.lease_keys(id)
    }
}
