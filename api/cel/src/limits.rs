//! Bounds on what one expression may cost, each with its reason (I11). Those marked "upstream" decide which expressions
//! users may write, so they are upstream's numbers.

/// Longest expression, in code points. Upstream.
pub const EXPRESSION_CHARACTERS_MAX: usize = 100_000;

/// Deepest nesting of an expression, also of `a + b + c`, which nests to the left. Upstream; bounds the stack.
pub const DEPTH_MAX: usize = 250;

/// Deepest nesting after macros are expanded, which add a few levels each. Bounds the stack of an evaluation.
pub(crate) const PLAN_DEPTH_MAX: usize = 600;

/// Most nodes of an expression after macros are expanded: some of them copy their receiver, so that nesting them doubles it.
pub(crate) const NODES_MAX: usize = 200_000;

/// Most errors reported for one expression. Upstream.
pub(crate) const ERRORS_MAX: usize = 100;

/// Most steps of comparing types while checking one expression. Types can grow as fast as `{x: x}` nests; real
/// expressions need some thousand.
pub(crate) const CHECK_STEPS_MAX: usize = 1_000_000;

/// Cost that one evaluation may reach, about a tenth of a second upstream. Upstream.
pub const EXPRESSION_COST_MAX: u64 = 1_000_000;

/// Cost of all evaluations for one custom resource or one policy binding. Upstream.
pub const OBJECT_COST_MAX: u64 = 10_000_000;

/// Cost of all match conditions of one webhook for one object. Upstream.
pub const MATCH_CONDITIONS_COST_MAX: u64 = 2_500_000;

/// Largest estimated cost of one validation rule of a custom resource. Upstream.
pub const RULE_ESTIMATE_MAX: u64 = 10_000_000;

/// Largest estimated cost of all validation rules of a custom resource together. Upstream.
pub const DEFINITION_ESTIMATE_MAX: u64 = 100_000_000;

/// Largest request, from which sizes are estimated where a schema names none. Upstream.
pub const REQUEST_BYTES_MAX: i64 = 3 * 1024 * 1024;

/// Bytes that one evaluation may build, also those it drops again. Costs do not see how much `replace` or `flatten` make
/// of little; concatenation within [`EXPRESSION_COST_MAX`] makes 40 MB at most.
pub(crate) const MEMORY_MAX: usize = 64 * 1024 * 1024;

/// Bytes that the evaluation of a policy's variable may have built if its value is kept for later expressions: a policy has
/// many variables. What took more is evaluated again.
pub(crate) const KEPT_MAX: usize = 64 * 1024;

/// Values that one evaluation may compare: costs see the length of a list and not the depth of its elements. About a
/// second.
pub(crate) const COMPARISONS_MAX: usize = 50_000_000;

/// Largest regular expression, in bytes, that is compiled in a fraction of a millisecond. Larger ones count as memory.
pub(crate) const REGEX_SMALL_BYTES: usize = 64 * 1024;

/// Comparisons that take as long as compiling one of these.
pub(crate) const REGEX_LOOKS: usize = 25_000;

/// Comparisons that take as long as one unit of a pattern's [weight](pintle_api::pattern::weight).
pub(crate) const REGEX_CLASS_LOOKS: usize = 25_000;

/// Regular expressions that are not literals and stay compiled during one evaluation.
pub(crate) const REGEXES_KEPT: usize = 16;
