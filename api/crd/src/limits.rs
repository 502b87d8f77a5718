//! Limits on the cost of one CRD or one custom resource, each with its reason (I11).

/// Deepest nesting of a schema. Schemas, and objects along them, are walked by recursion; the deepest real ones stay
/// below 40.
pub const SCHEMA_DEPTH_MAX: usize = 100;

/// Most comparisons of a value with a schema in one validation. Alternatives (`anyOf`) visit the same value repeatedly,
/// so a schema and an object of a few megabytes could occupy a CPU for hours. Real objects need tens of thousands.
pub const VALIDATION_STEPS_MAX: usize = 20_000_000;

/// Most errors reported for one custom resource or CRD. Nobody reads more.
pub const ERRORS_MAX: usize = pintle_api::limits::FIELD_ERRORS_MAX;

/// Most unknown fields that are named for one object, as for the built-in kinds.
pub const UNKNOWN_FIELDS_MAX: usize = pintle_api::limits::FIELD_REPORTS_MAX;

/// Most selectable fields of a version. Upstream's limit.
pub const SELECTABLE_FIELDS_MAX: usize = 8;

/// Longest cell of a table, in bytes: a column may name a whole object.
pub const CELL_BYTES_MAX: usize = 16 * 1024;

/// Most values that one step of a JSONPath may select: `..` after `..` would multiply them.
pub const PATH_RESULTS_MAX: usize = 10_000;

/// Most nested filters and unions of a JSONPath, which are parsed by recursion.
pub const PATH_DEPTH_MAX: usize = 16;

/// Most values that defaulting may add to one object. A list of empty items that each get a large default could
/// otherwise grow without bound. Equal to the limit for a decoded object.
pub const DEFAULT_VALUES_MAX: usize = pintle_api::limits::VALUES_MAX;

/// Most bytes of names and strings that defaulting may add to one object: more than can be stored.
pub(crate) const DEFAULT_BYTES_MAX: usize = 2 << 20;

/// Estimated memory of the regular expressions of one CRD, in the `pattern` keywords and rules of all its versions. A
/// stored CRD with more can be updated, but cannot grow.
pub(crate) const PATTERNS_BYTES_MAX: usize = 128 << 20;

/// What an ordinary `pattern` costs of that limit. Equal ones in one version count once.
pub(crate) const PATTERN_COST_BYTES: usize = 64 * 1024;
