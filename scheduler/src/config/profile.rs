//! Builds one entry of `profiles`: instantiates its plugins from `pluginConfig`, and registers them at the extension
//! points in the [`Selection`].
//!
//! Invariants: a plugin is instantiated once per profile, and only an enabled one sees the cluster's sources. A Filter
//! or Score never runs without its own PreFilter or PreScore.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::selection::{Selection, row_of};
use super::{API_VERSION, percentage};
use crate::field::Field;
use crate::framework::{Points, Profile, QueueSort, Sources};
use crate::plugins::registry::{Point, Row};

/// The plugin that sorts the queue, and its arguments.
pub(super) type Order = (&'static str, Map<String, Value>);

/// The `args` of the plugins that have an entry in `pluginConfig`.
type Arguments<'a> = BTreeMap<&'static str, Field<'a>>;

/// Makes a profile without extenders. One that `is_alone` needs no name.
pub(super) fn build(
    field: &Field<'_>,
    is_alone: bool,
    rows: &[Row],
    sources: &Sources,
) -> Result<(Profile, Order), String> {
    let field = field.clone().only(&["schedulerName", "percentageOfNodesToScore", "plugins", "pluginConfig"])?;
    let name = field.get("schedulerName");
    let name = if is_alone && !name.is_given() { "default-scheduler" } else { name.name()? };
    let arguments = read_arguments(&field.get("pluginConfig"), rows)?;
    let plugins = field.get("plugins");
    let made = Made::new(Selection::read(plugins.clone(), rows)?, &arguments, rows, sources)?;
    let sort = made.queue_sort().map_err(|count| {
        let why =
            format!("only one queue sort plugin required for profile with scheduler name {name:?}, but got {count}");
        plugins.get("queueSort").error(why)
    })?;
    let mut sort_args = arguments.get(sort.0).and_then(|args| args.value.as_object().cloned()).unwrap_or_default();
    sort_args.retain(|name, value| !value.is_null() && name != "kind" && name != "apiVersion");
    let enabled = || rows.iter().filter_map(|row| made.points.get(row.name));
    let profile = Profile {
        scheduler_name: name.to_owned(),
        percentage: percentage(&field)?,
        queue_sort: sort.1,
        pre_enqueue: made.at(Point::PreEnqueue, |points| &points.pre_enqueue),
        pre_filter: made.before(Point::PreFilter, Point::Filter, |points| &points.pre_filter),
        filter: made.at(Point::Filter, |points| &points.filter),
        post_filter: made.at(Point::PostFilter, |points| &points.post_filter),
        pre_score: made.before(Point::PreScore, Point::Score, |points| &points.pre_score),
        score: made
            .rows(Point::Score)
            .filter_map(|(weight, _, points)| Some((weight, points.score.clone()?)))
            .collect(),
        reserve: made.at(Point::Reserve, |points| &points.reserve),
        permit: made.at(Point::Permit, |points| &points.permit),
        pre_bind: made.at(Point::PreBind, |points| &points.pre_bind),
        bind: made.at(Point::Bind, |points| &points.bind),
        post_bind: made.at(Point::PostBind, |points| &points.post_bind),
        precedence: enabled().filter_map(|points| points.precedence.clone()).collect(),
        rebalance: enabled().find_map(|points| points.rebalance.clone()),
        extender: None,
    };
    if profile.bind.is_empty() {
        let why = format!("at least one bind plugin is needed for profile with scheduler name {name:?}");
        return Err(plugins.get("bind").error(why));
    }
    Ok((profile, (sort.0, sort_args)))
}

fn read_arguments<'a>(configs: &Field<'a>, rows: &[Row]) -> Result<Arguments<'a>, String> {
    let mut arguments = Arguments::new();
    for config in configs.items()? {
        let config = config.only(&["name", "args"])?;
        let (name, args) = (row_of(&config.get("name"), rows)?.name, config.get("args"));
        args.typed("an object", Value::as_object)?;
        for (field, wanted) in [(args.get("kind"), &*format!("{name}Args")), (args.get("apiVersion"), API_VERSION)] {
            if field.is_given() {
                field.one_of(&[(wanted, ())])?;
            }
        }
        if arguments.insert(name, args).is_some() {
            return Err(config.get("name").duplicate());
        }
    }
    Ok(arguments)
}

/// The enabled plugins of a profile.
struct Made<'a> {
    selection: Selection<'a>,
    points: BTreeMap<&'static str, Points>,
}

impl<'a> Made<'a> {
    fn new(
        selection: Selection<'a>,
        arguments: &Arguments<'_>,
        rows: &[Row],
        sources: &Sources,
    ) -> Result<Self, String> {
        let mut points = BTreeMap::new();
        for row in rows {
            let make = |sources| match arguments.get(row.name) {
                Some(args) => (row.build)(args.value, sources).map_err(|error| args.within(&error)),
                None => (row.build)(&Value::Null, sources)
                    .map_err(|error| format!("initializing plugin {:?}: {error}", row.name)),
            };
            if selection.is_enabled(row) {
                points.insert(row.name, make(sources)?);
            } else if arguments.contains_key(row.name) {
                make(&Sources::default())?;
            }
        }
        for (name, point) in Point::ALL {
            let extends = |row: &Row| row.upstream.contains(&point) || point.is_in(&points[row.name]);
            if let Some(entry) = selection.named_at(point).iter().find(|entry| !extends(entry.row)) {
                return Err(entry.field.invalid(format!("does not extend {name}")));
            }
        }
        Ok(Self { selection, points })
    }

    /// The plugins that are selected at `point` and have it, with their weights.
    fn rows(&self, point: Point) -> impl Iterator<Item = (i64, &'a Row, &Points)> {
        let selected = self.selection.at(point).into_iter().map(|(weight, row)| (weight, row, &self.points[row.name]));
        selected.filter(move |(.., points)| point.is_in(points))
    }

    fn at<T: Clone>(&self, point: Point, pick: fn(&Points) -> &Option<T>) -> Vec<T> {
        self.rows(point).filter_map(|(.., points)| pick(points).clone()).collect()
    }

    /// The plugins at `point`, and those at `later` that prepare their work there.
    fn before<T: Clone>(&self, point: Point, later: Point, pick: fn(&Points) -> &Option<T>) -> Vec<T> {
        let selected: Vec<&str> = self.rows(point).map(|(_, row, _)| row.name).collect();
        let needed = self.rows(later).filter(|(_, row, _)| !selected.contains(&row.name));
        self.rows(point).chain(needed).filter_map(|(.., points)| pick(points).clone()).collect()
    }

    /// Returns the single QueueSort plugin, or their number if it is not one. One enabled in `multiPoint` replaces the
    /// default.
    fn queue_sort(&self) -> Result<(&'static str, Arc<dyn QueueSort>), usize> {
        let mut sorts: Vec<_> = self.rows(Point::QueueSort).collect();
        if sorts.iter().any(|(_, row, _)| !row.is_default && self.selection.is_everywhere(row)) {
            let named = self.selection.named_at(Point::QueueSort);
            sorts.retain(|(_, row, _)| !row.is_default || named.iter().any(|entry| entry.row.name == row.name));
        }
        match sorts[..] {
            [(_, row, Points { queue_sort: Some(sort), .. })] => Ok((row.name, Arc::clone(sort))),
            _ => Err(sorts.len()),
        }
    }
}
