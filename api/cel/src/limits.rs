//! Limits on the cost of one expression, each with its reason (I11). Limits marked "Upstream" decide which expressions
//! users may write, so they are upstream's numbers.

/// Longest expression, in code points. Upstream.
pub const EXPRESSION_CHARACTERS_MAX: usize = 100_000;

/// Deepest nesting of an expression, also of `a + b + c`, which nests to the left. Upstream; bounds the stack.
pub const DEPTH_MAX: usize = 250;

/// Deepest nesting after macros are expanded, which add a few levels each. Bounds the stack of an evaluation.
pub(crate) const PLAN_DEPTH_MAX: usize = 600;

/// Most nodes of an expression after macro expansion. Some macros copy their receiver, so each level of nesting can
/// double the size.
pub(crate) const NODES_MAX: usize = 200_000;

/// Most errors reported for one expression. Upstream.
pub(crate) const ERRORS_MAX: usize = 100;

/// Most unification steps while type-checking one expression. Types can grow exponentially with nested `{x: x}`; real
/// expressions need a few thousand steps.
pub(crate) const CHECK_STEPS_MAX: usize = 1_000_000;

/// Cost that one evaluation may reach, about a tenth of a second upstream. Upstream.
pub const EXPRESSION_COST_MAX: u64 = 1_000_000;

/// Cost of all evaluations for one custom resource or one policy binding. Upstream.
pub const OBJECT_COST_MAX: u64 = 10_000_000;

/// Cost of all match conditions of one webhook for one object. Upstream.
pub const MATCH_CONDITIONS_COST_MAX: u64 = 2_500_000;

/// Largest estimated cost of one validation rule of a CRD. Upstream.
pub const RULE_ESTIMATE_MAX: u64 = 10_000_000;

/// Largest estimated cost of all validation rules of a CRD together. Upstream.
pub const DEFINITION_ESTIMATE_MAX: u64 = 100_000_000;

/// Largest request. Sizes are estimated from it where a schema sets no limit. Upstream.
pub const REQUEST_BYTES_MAX: i64 = 3 * 1024 * 1024;

/// Bytes that one evaluation may allocate, including those it frees. The cost model does not see how much `replace` or
/// `flatten` can expand their input; concatenation within [`EXPRESSION_COST_MAX`] yields at most 40 MB.
pub(crate) const MEMORY_MAX: usize = 64 * 1024 * 1024;

/// A policy variable's value is cached for later expressions only if its evaluation allocated at most this many bytes,
/// because a policy has many variables. Larger ones are evaluated again.
pub(crate) const CACHED_VARIABLE_BYTES_MAX: usize = 64 * 1024;

/// Values that one evaluation may compare, about a second of work. The cost model sees the length of a list but not the
/// depth of its elements.
pub(crate) const COMPARISONS_MAX: usize = 50_000_000;

/// Largest regular expression, in bytes, that is compiled in a fraction of a millisecond. Larger ones count as memory.
pub(crate) const REGEX_SMALL_BYTES: usize = 64 * 1024;

/// The time to compile a small regular expression, in comparisons.
pub(crate) const REGEX_COMPARISONS: usize = 25_000;

/// The time to compile one unit of a pattern's [weight](pintle_api::pattern::weight), in comparisons.
pub(crate) const REGEX_CLASS_COMPARISONS: usize = 25_000;

/// Non-literal regular expressions that are cached during one evaluation.
pub(crate) const REGEX_CACHE_SIZE: usize = 16;
