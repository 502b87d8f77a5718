//! Resolves a profile's `plugins`: which plugins run at each extension point, in which order and with which weight.
//! Pure.
//!
//! Invariant: a list of enabled plugins contains only registered plugins, each once.

use crate::field::Field;
use crate::plugins::registry::{Point, Row};

/// Plugins that upstream has removed or keeps behind disabled feature gates. A file may disable them without an error.
const ABSENT: [&str; 7] = [
    "AzureDiskLimits",
    "CinderLimits",
    "EBSLimits",
    "GCEPDLimits",
    "SelectorSpread",
    "TopologyPlacementGenerator",
    "PodGroupPodsCount",
];
/// The extension points of the last two plugins in [`ABSENT`].
const ABSENT_POINTS: [&str; 2] = ["placementGenerate", "placementScore"];

/// An enabled plugin.
#[derive(Clone)]
pub(super) struct Entry<'a> {
    pub row: &'a Row,
    weight: i64,
    /// Where the file names it, or would.
    pub field: Field<'a>,
}

/// The enabled and disabled plugins of one extension point.
struct Set<'a> {
    enabled: Vec<Entry<'a>>,
    disabled: Vec<&'a str>,
}

pub(super) struct Selection<'a> {
    /// `multiPoint`, merged with the default plugins.
    everywhere: Vec<Entry<'a>>,
    /// In the order of [`Point::ALL`].
    points: Vec<Set<'a>>,
}

impl<'a> Selection<'a> {
    pub fn read(plugins: Field<'a>, rows: &'a [Row]) -> Result<Self, String> {
        let names = Point::ALL.map(|(name, _)| name);
        let plugins = plugins.only(&[&names[..], &ABSENT_POINTS, &["multiPoint"]].concat())?;
        for name in ABSENT_POINTS {
            if let Some(entry) = Set::read(plugins.get(name), rows)?.enabled.first() {
                return Err(entry.field.invalid(format!("does not extend {name}")));
            }
        }
        let points = names.iter().map(|name| Set::read(plugins.get(name), rows)).collect::<Result<_, _>>()?;
        let multi = Set::read(plugins.get("multiPoint"), rows)?;
        let standard = rows.iter().filter(|row| row.is_default && !multi.disables(row));
        // A default plugin that is listed again keeps its position.
        let mut everywhere: Vec<Entry<'a>> = standard
            .map(|row| {
                let default = || Entry { row, weight: row.weight, field: plugins.clone() };
                find(&multi.enabled, row).cloned().unwrap_or_else(default)
            })
            .collect();
        for entry in multi.enabled {
            if find(&everywhere, entry.row).is_none() {
                everywhere.push(entry);
            }
        }
        Ok(Self { everywhere, points })
    }

    pub fn is_enabled(&self, row: &Row) -> bool {
        self.is_everywhere(row) || self.points.iter().any(|set| find(&set.enabled, row).is_some())
    }

    pub fn is_everywhere(&self, row: &Row) -> bool {
        find(&self.everywhere, row).is_some()
    }

    /// The plugins that the file names at `point` itself.
    pub fn named_at(&self, point: Point) -> &[Entry<'a>] {
        &self.points[point as usize].enabled
    }

    /// The plugins at `point` with their weights, including all of `multiPoint` whether or not they implement it.
    ///
    /// The order is upstream's: plugins listed both here and in `multiPoint`, then those only in `multiPoint`, then
    /// those only here.
    pub fn at(&self, point: Point) -> Vec<(i64, &'a Row)> {
        let set = &self.points[point as usize];
        let inherited: Vec<&Entry<'a>> = self.everywhere.iter().filter(|entry| !set.disables(entry.row)).collect();
        let (both, own): (Vec<_>, Vec<_>) =
            set.enabled.iter().partition(|entry| inherited.iter().any(|other| other.row.name == entry.row.name));
        let rest = inherited.into_iter().filter(|entry| find(&set.enabled, entry.row).is_none());
        both.into_iter().chain(rest).chain(own).map(|entry| (entry.weight, entry.row)).collect()
    }
}

impl<'a> Set<'a> {
    fn read(field: Field<'a>, rows: &'a [Row]) -> Result<Self, String> {
        let field = field.only(&["enabled", "disabled"])?;
        let mut set = Self { enabled: Vec::new(), disabled: Vec::new() };
        for item in field.get("enabled").items()? {
            let item = item.only(&["name", "weight"])?;
            let name = item.get("name");
            let row = row_of(&name, rows)?;
            if find(&set.enabled, row).is_some() {
                return Err(name.duplicate());
            }
            // As upstream, a default plugin that is named without a weight loses its default one.
            let unsaid = if row.is_default { 1 } else { row.weight };
            let weight = item.get("weight").integer()?.filter(|weight| *weight != 0).unwrap_or(unsaid);
            set.enabled.push(Entry { row, weight, field: name });
        }
        for item in field.get("disabled").items()? {
            let field = item.only(&["name", "weight"])?.get("name");
            let name = field.name()?;
            if name != "*" && !ABSENT.contains(&name) {
                row_of(&field, rows)?;
            }
            set.disabled.push(name);
        }
        Ok(set)
    }

    fn disables(&self, row: &Row) -> bool {
        self.disabled.iter().any(|name| *name == "*" || *name == row.name)
    }
}

/// The plugin that a `name` field names.
pub(super) fn row_of<'a>(field: &Field<'_>, rows: &'a [Row]) -> Result<&'a Row, String> {
    let name = field.name()?;
    rows.iter().find(|row| row.name == name).ok_or_else(|| field.invalid("plugin does not exist"))
}

fn find<'e, 'a>(entries: &'e [Entry<'a>], row: &Row) -> Option<&'e Entry<'a>> {
    entries.iter().find(|entry| entry.row.name == row.name)
}
