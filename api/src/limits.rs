//! Limits on the cost of one object, each with its reason (I11).

/// Largest request body that is decoded. Upstream's limit; a few times what one Raft proposal may carry.
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Deepest nesting of lists and objects. Decoders recurse, so this bounds their stack; CRD schemas, the deepest real
/// objects, stay below 100.
/// A JSON body may have one level less.
pub const DEPTH_MAX: usize = 128;

/// Most values (members and elements) in one decoded object. A two-byte protobuf element or a three-byte JSON one
/// becomes some hundred bytes of tree: without this bound 3 MiB of input would cost gigabytes.
pub const VALUES_MAX: usize = 400_000;

/// Most unknown or duplicate fields reported for one body; the response must stay far smaller than the request.
pub const FIELD_REPORTS_MAX: usize = 100;

/// Longest field path in such a report, in bytes.
pub const FIELD_PATH_MAX: usize = 1024;

/// Most YAML anchors and aliases in a body. Manifests use a handful; expansion is bounded by [`VALUES_MAX`] as well.
pub const YAML_ALIASES_MAX: usize = 1_000;

/// Most bytes of an unreadable body that an error response quotes.
pub const EXCERPT_BYTES_MAX: usize = 30;

/// Most operations in one JSON patch. Upstream's limit.
pub const JSON_PATCH_OPERATIONS: usize = 10_000;

/// Most bytes that the `copy` operations of one JSON patch may add: each can double the document. Upstream's limit, the
/// size of a body.
pub const JSON_PATCH_COPY_BYTES: usize = BODY_BYTES_MAX;

/// Most list elements that the operations of one JSON patch may shift. An insertion at the head of a list of
/// [`VALUES_MAX`] moves megabytes, and ten thousand of them occupy a CPU for a minute. This many take less than a
/// second, and still allow removing a list of 8,000 from its head one by one.
pub const JSON_PATCH_SHIFTS: usize = 32_000_000;

/// Longest message of an error response. Messages quote the input, which may be as long as a body.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Most warnings about one object, and the longest in bytes: a body with many odd entries must not cause a response
/// many times its size.
pub const WARNINGS_MAX: usize = 64;
pub const WARNING_BYTES_MAX: usize = 1024;

/// Most errors that validation reports for one object. It is more than anybody reads, and bounds the response, where an
/// error takes a few hundred bytes for ten bytes of input.
pub const FIELD_ERRORS_MAX: usize = 200;

/// Most bytes that the annotations of one object may have, names included. Upstream's limit.
pub const ANNOTATIONS_BYTES: usize = 256 * 1024;

/// Largest compiled pattern, in bytes. Go's engine has a similar limit.
pub const PATTERN_BYTES_MAX: usize = 10 * 1024 * 1024;

/// Cache size of a pattern's matcher, in bytes. Beyond it, matching is slower but still exact.
pub const PATTERN_CACHE_BYTES: usize = 128 * 1024;

/// Most copies that the repetitions of a pattern may make of a part, nested ones together. Go's limit.
pub const PATTERN_REPEAT_MAX: u32 = 1000;

/// Regular expressions among the paths of one Ingress. Every agent compiles them, and tries them in turn.
pub(crate) const INGRESS_PATTERNS_MAX: usize = 128;

/// Largest compiled path of an Ingress, in bytes. `/api(/|$)(.*)` takes about 2 KiB.
pub(crate) const INGRESS_PATTERN_BYTES_MAX: usize = 128 * 1024;

/// Default budget of a namespace for what each agent builds from its Ingresses, Gateways and routes. It holds about
/// 2,000 paths like `/api(/|$)(.*)`.
pub(crate) const INGRESS_BUDGET_BYTES: usize = 64 * 1024 * 1024;

/// What a host, path, match, filter or backend costs of that budget: its entries in the tables and the status.
pub(crate) const INGRESS_COST_ITEM: usize = 1024;

/// What each byte of their texts costs, because an agent has several copies.
pub(crate) const INGRESS_COST_BYTE: usize = 4;

/// What the smallest regular expression costs, and each unit of a pattern's weight.
pub(crate) const INGRESS_COST_PATTERN: usize = 8 * 1024;

/// What each byte of a regular expression costs.
pub(crate) const INGRESS_COST_PATTERN_BYTE: usize = 512;

/// What a Secret costs. More than its usual size, because every agent also polls it.
pub(crate) const INGRESS_COST_SECRET: usize = 64 * 1024;

/// Longest value of an ingress-nginx annotation that is evaluated for each request. It holds 900 source ranges.
pub(crate) const INGRESS_ANNOTATION_BYTES_MAX: usize = 16 * 1024;

/// Variables in one annotation. Each may expand to a whole request target.
pub(crate) const INGRESS_VARIABLES_MAX: usize = 16;

/// Longest pattern, in bytes. The longest ones in widely used CRDs have about 600.
pub const PATTERN_LENGTH_MAX: usize = 64 * 1024;

/// Largest [weight](crate::pattern::weight) of a pattern. The parser expands every Unicode class, to several kilobytes,
/// before [`PATTERN_BYTES_MAX`] applies.
pub const PATTERN_WEIGHT_MAX: usize = 1024;

/// Weight of a class that may span all of Unicode under `(?i)`. Case folding visits each code point of a class, which
/// takes up to 10 ms and cannot be interrupted.
pub const PATTERN_FOLD_WEIGHT: usize = 32;

/// The most seconds by which a grace period moves a `deletionTimestamp`: 292 years, the range of Go's durations.
pub(crate) const GRACE_SECONDS_MAX: i64 = 9_223_372_036;
