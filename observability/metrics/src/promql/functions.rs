//! The table of PromQL functions, by which the parser checks calls and [`super::call`] evaluates them.

use std::f64::consts::PI;
use std::ops::RangeInclusive;

use jiff::civil::DateTime;

use super::fold::{self, Fold, Max, Mean, Min, Sum, Variance};
use super::histogram::{self, Bucket};
use super::syntax::Type::{self, Matrix, Pattern, Scalar, Text, Vector};
use super::window::{Window, seconds};

pub(super) struct Function {
    pub name: &'static str,
    /// The argument types. Further arguments have the last type.
    pub types: &'static [Type],
    pub counts: RangeInclusive<usize>,
    pub body: Body,
}

/// The scalar arguments of a call at one step, in order. A missing one is 1.
pub(super) type Parameters = [f64; 2];

#[derive(Clone, Copy)]
pub(super) enum Body {
    /// A scalar from the time of the step, in seconds.
    OfTime(fn(f64) -> f64),
    Math(fn(f64) -> f64),
    Map(fn(f64, Parameters) -> Option<f64>),
    Date(fn(DateTime) -> i16),
    Window(fn(&Window<'_>, Parameters) -> Option<f64>),
    /// One of the samples of the window, which keeps the name of its metric.
    Pick(fn(&Window<'_>) -> Option<f64>),
    Histogram(fn(&mut [Bucket], Parameters) -> f64),
    Sort {
        is_falling: bool,
    },
    Absent,
    LabelJoin,
    LabelReplace,
    Scalar,
    Timestamp,
    Vector,
}

static FUNCTIONS: &[Function] = &[
    math("abs", f64::abs),
    math("ceil", f64::ceil),
    math("floor", f64::floor),
    math("exp", f64::exp),
    math("sqrt", f64::sqrt),
    math("ln", f64::ln),
    math("log2", f64::log2),
    math("log10", f64::log10),
    math("sgn", |value| if value == 0.0 { value } else { value.signum() }),
    math("sin", f64::sin),
    math("cos", f64::cos),
    math("tan", f64::tan),
    math("asin", f64::asin),
    math("acos", f64::acos),
    math("atan", f64::atan),
    math("sinh", f64::sinh),
    math("cosh", f64::cosh),
    math("tanh", f64::tanh),
    math("asinh", f64::asinh),
    math("acosh", f64::acosh),
    math("atanh", f64::atanh),
    math("deg", f64::to_degrees),
    math("rad", f64::to_radians),
    fixed("clamp", &[Vector, Scalar, Scalar], Body::Map(|value, [low, high]| clamp(value, low, high))),
    fixed("clamp_min", &[Vector, Scalar], Body::Map(|value, [low, _]| clamp(value, low, f64::INFINITY))),
    fixed("clamp_max", &[Vector, Scalar], Body::Map(|value, [high, _]| clamp(value, f64::NEG_INFINITY, high))),
    Function { name: "round", types: &[Vector, Scalar], counts: 1..=2, body: Body::Map(round) },
    date("year", |time| time.year()),
    date("month", |time| time.month().into()),
    date("day_of_month", |time| time.day().into()),
    date("day_of_week", |time| time.weekday().to_sunday_zero_offset().into()),
    date("day_of_year", |time| time.day_of_year()),
    date("days_in_month", |time| time.days_in_month().into()),
    date("hour", |time| time.hour().into()),
    date("minute", |time| time.minute().into()),
    window("rate", |window, _| window.change(true, seconds(window.range))),
    window("increase", |window, _| window.change(true, 1.0)),
    window("delta", |window, _| window.change(false, 1.0)),
    window("irate", |window, _| window.last_rate()),
    window("idelta", |window, _| window.samples.last_chunk().map(|[before, last]| last.value - before.value)),
    window("resets", |window, _| Some(window.count_pairs(|a, b| b < a))),
    window("changes", |window, _| Some(window.count_pairs(|a, b| fold::rising(a, b).is_ne()))),
    window("deriv", |window, _| window.line(window.samples.first()?.at).map(|(slope, _)| slope)),
    window("sum_over_time", |window, _| Sum::over(window.values())),
    window("avg_over_time", |window, _| Mean::over(window.values())),
    window("min_over_time", |window, _| Min::over(window.values())),
    window("max_over_time", |window, _| Max::over(window.values())),
    window("stdvar_over_time", |window, _| Variance::over(window.values())),
    window("stddev_over_time", |window, _| Variance::over(window.values()).map(f64::sqrt)),
    window("count_over_time", |window, _| Some(window.samples.len() as f64)),
    window("present_over_time", |_, _| Some(1.0)),
    fixed("first_over_time", &[Matrix], Body::Pick(|window| window.values().next())),
    fixed("last_over_time", &[Matrix], Body::Pick(|window| window.values().next_back())),
    fixed("quantile_over_time", &[Scalar, Matrix], Body::Window(quantile)),
    fixed("predict_linear", &[Matrix, Scalar], Body::Window(predict)),
    fixed("histogram_quantile", &[Scalar, Vector], Body::Histogram(histogram::quantile)),
    fixed("histogram_fraction", &[Scalar, Scalar, Vector], Body::Histogram(histogram::fraction)),
    fixed("absent", &[Vector], Body::Absent),
    fixed("absent_over_time", &[Matrix], Body::Absent),
    fixed("sort", &[Vector], Body::Sort { is_falling: false }),
    fixed("sort_desc", &[Vector], Body::Sort { is_falling: true }),
    fixed("label_replace", &[Vector, Text, Text, Text, Pattern], Body::LabelReplace),
    Function { name: "label_join", types: &[Vector, Text], counts: 3..=usize::MAX, body: Body::LabelJoin },
    fixed("pi", &[], Body::OfTime(|_| PI)),
    fixed("time", &[], Body::OfTime(|time| time)),
    fixed("timestamp", &[Vector], Body::Timestamp),
    fixed("scalar", &[Vector], Body::Scalar),
    fixed("vector", &[Scalar], Body::Vector),
];

const OF_NATIVE_HISTOGRAMS: &str = "histogram_avg histogram_count histogram_stddev histogram_stdvar histogram_sum";

const EXPERIMENTAL: &str = "double_exponential_smoothing end histogram_quantiles info integral limit_ratio limitk \
    mad_over_time max_of min_of range sort_by_label sort_by_label_desc start start_timestamp step ts_of_first_over_time \
    ts_of_last_over_time ts_of_max_over_time ts_of_min_over_time";

/// Looks up a function; the error says why it is unavailable.
pub(super) fn find(name: &str) -> Result<&'static Function, String> {
    let is_among = |names: &str| names.split(' ').any(|other| other == name);
    match FUNCTIONS.iter().find(|function| function.name == name) {
        Some(function) => Ok(function),
        None if is_among(EXPERIMENTAL) => Err(format!("function {name:?} is experimental and not supported")),
        None if is_among(OF_NATIVE_HISTOGRAMS) => {
            Err(format!("function {name:?} is for native histograms, which are not supported"))
        }
        None => Err(format!("unknown function with name {name:?}")),
    }
}

const fn fixed(name: &'static str, types: &'static [Type], body: Body) -> Function {
    Function { name, types, counts: types.len()..=types.len(), body }
}

const fn math(name: &'static str, body: fn(f64) -> f64) -> Function {
    fixed(name, &[Vector], Body::Math(body))
}

const fn date(name: &'static str, body: fn(DateTime) -> i16) -> Function {
    Function { name, types: &[Vector], counts: 0..=1, body: Body::Date(body) }
}

const fn window(name: &'static str, body: fn(&Window<'_>, Parameters) -> Option<f64>) -> Function {
    fixed(name, &[Matrix], Body::Window(body))
}

fn clamp(value: f64, low: f64, high: f64) -> Option<f64> {
    low.partial_cmp(&high).map_or(Some(f64::NAN), |order| order.is_le().then(|| value.clamp(low, high)))
}

/// Rounds to a multiple of `unit`, ties up. It uses the inverse, which is exact for a unit such as 0.1 that is not.
fn round(value: f64, [unit, _]: Parameters) -> Option<f64> {
    Some((value * unit.recip() + 0.5).floor() / unit.recip())
}

fn quantile(window: &Window<'_>, [share, _]: Parameters) -> Option<f64> {
    fold::quantile(share, &mut window.values().collect::<Vec<_>>())
}

fn predict(window: &Window<'_>, [ahead, _]: Parameters) -> Option<f64> {
    window.line(window.now).map(|(slope, now)| slope * ahead + now)
}
