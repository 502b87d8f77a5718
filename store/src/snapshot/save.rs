//! Writes a view of the state as a bbolt file in two passes. The first computes the layout from sizes alone, the second
//! writes the pages, so memory does not grow with the data and nothing is spooled to disk.
//!
//! Always holds: both passes use one view, and a difference between them is an error, never a wrong file. Compacted
//! versions are left out, whether they were removed from disk yet or not.

use std::io::{self, Write};

use pintle_proto::mvccpb::KeyValue;
use prost::Message;

use super::schema::{self, ChangeKey, Row};
use crate::bolt::{Emitter, Layout};
use crate::engine::LOADING_KEY;
use crate::import;
use crate::mvcc::key;
use crate::mvcc::lookup::Lookup;
use crate::mvcc::record::{Change, Version, corrupt, decode_change};
use crate::mvcc::view::{Source, View};
use crate::version::CLUSTER_VERSION;

/// Contents of the buckets before and after the one with the changes, ordered by name.
struct Around {
    before: Vec<(&'static [u8], Vec<Row>)>,
    after: Vec<(&'static [u8], Vec<Row>)>,
}

impl Around {
    fn of(view: &View<'_>) -> io::Result<Self> {
        let auth = view.auth()?;
        let (users, roles) = (auth.users(), auth.roles());
        let users = users.iter().filter_map(|name| Some(schema::user_row(name, auth.user(name)?)));
        let roles = roles.iter().filter_map(|name| Some(schema::role_row(name, auth.role(name)?)));
        let head = vec![
            (schema::AUTH_ENABLED.to_vec(), vec![u8::from(auth.enabled)]),
            schema::number_row(schema::AUTH_REVISION, auth.revision),
        ];
        let version = (schema::CLUSTER_VERSION.to_vec(), CLUSTER_VERSION.as_bytes().to_vec());
        let mut meta = vec![schema::number_row(schema::CONSISTENT_INDEX, view.state.applied_index)];
        if view.compacted() > 0 {
            let compacted = ChangeKey { main: view.compacted(), sub: 0, deleted: false }.encode();
            meta.push((schema::COMPACT_FINISHED.to_vec(), compacted.clone()));
            meta.push((schema::COMPACT_SCHEDULED.to_vec(), compacted));
        }
        meta.push(schema::number_row(schema::TERM, view.state.applied_term));
        let quotas = sorted(view.quotas()?.all().iter().map(schema::quota_row));
        let quotas = (!quotas.is_empty()).then_some((schema::QUOTAS, quotas));
        let after = [
            (schema::LEASE, sorted(view.leases()?.into_iter().map(|(id, record)| schema::lease_row(id, record)))),
            (schema::MEMBERS, Vec::new()),
            (schema::MEMBERS_REMOVED, Vec::new()),
            (schema::META, meta),
        ];
        Ok(Self {
            before: vec![
                (schema::ALARM, sorted(view.alarms().iter().map(schema::alarm_row))),
                (schema::AUTH, head),
                (schema::AUTH_ROLES, sorted(roles)),
                (schema::AUTH_USERS, sorted(users)),
                (schema::CLUSTER, vec![version]),
            ],
            after: after.into_iter().chain(quotas).collect(),
        })
    }
}

fn sorted(rows: impl Iterator<Item = Row>) -> Vec<Row> {
    let mut rows: Vec<Row> = rows.collect();
    rows.sort();
    rows
}

/// A view with its layout, ready to be written.
pub(crate) struct Saving<'a> {
    view: &'a View<'a>,
    around: Around,
    layout: Layout,
}

impl<'a> Saving<'a> {
    /// Computes the layout, which reads every change once. `going` is called on the way and may stop it.
    pub fn begin(view: &'a View<'a>, going: &dyn Fn() -> io::Result<()>) -> io::Result<Self> {
        if view.meta(LOADING_KEY)?.is_some() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, import::LOADING));
        }
        let around = Around::of(view)?;
        let mut layout = Layout::builder();
        let lay = |layout: &mut crate::bolt::LayoutBuilder, buckets: &[(&[u8], Vec<Row>)]| -> io::Result<()> {
            for (name, rows) in buckets {
                layout.bucket(name)?;
                rows.iter().try_for_each(|(key, value)| layout.item(key.len(), value.len()))?;
            }
            Ok(())
        };
        lay(&mut layout, &around.before)?;
        layout.bucket(schema::KEY)?;
        for_each_kept(view, &mut |position, change| {
            going()?;
            let size = match change.size {
                Some(size) => size,
                None => stored(view, position, change)?.encoded_len(),
            };
            layout.item(ChangeKey::len(position.deleted), size)
        })?;
        lay(&mut layout, &around.after)?;
        Ok(Self { view, around, layout: layout.finish()? })
    }

    /// Length of the file.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    pub fn write<W: Write>(self, sink: W) -> io::Result<W> {
        let Self { view, around, layout } = self;
        let mut file = layout.write(sink);
        emit(&mut file, &around.before)?;
        file.bucket(schema::KEY)?;
        let mut row = Vec::new();
        for_each_kept(view, &mut |position, change| {
            row.clear();
            stored(view, position, change)?.encode(&mut row).map_err(io::Error::other)?;
            file.item(&position.encode(), &row)
        })?;
        emit(&mut file, &around.after)?;
        file.finish()
    }
}

fn emit<W: Write>(file: &mut Emitter<W>, buckets: &[(&[u8], Vec<Row>)]) -> io::Result<()> {
    for (name, rows) in buckets {
        file.bucket(name)?;
        rows.iter().try_for_each(|(key, value)| file.item(key, value))?;
    }
    Ok(())
}

/// The row of a change in the file.
fn stored(view: &View<'_>, position: ChangeKey, change: &Change<'_>) -> io::Result<KeyValue> {
    let version = view.version(change.key, position.main)?;
    let fits = |version: &Version| version.sub == position.sub && version.live.is_none() == position.deleted;
    let version = version.filter(fits).ok_or_else(|| corrupt("history: a version is missing"))?;
    Ok(version.to_stored_kv(change.key))
}

/// Visits the readable changes in order: all after the compact revision, and for each key the newest one up to it,
/// unless that is a deletion. A deletion exactly at the compact revision stays, because a watch may begin there.
fn for_each_kept(view: &View<'_>, visit: &mut dyn FnMut(ChangeKey, &Change<'_>) -> io::Result<()>) -> io::Result<()> {
    let (compacted, mut lookup) = (view.compacted(), Lookup::new(view));
    let mut changes = view.changes(0)?;
    while let Some((raw, change)) = changes.item() {
        let (main, sub) = key::parse_revision(raw).ok_or_else(|| corrupt("revision key"))?;
        let change = decode_change(change)?;
        let lasting = !change.deleted || main == compacted;
        let kept = main > compacted || (lasting && lookup.is_newest(change.key, main, compacted)?);
        if kept {
            visit(ChangeKey { main, sub, deleted: change.deleted }, &change)?;
        }
        changes.next();
    }
    changes.status().map_err(io::Error::other)
}
