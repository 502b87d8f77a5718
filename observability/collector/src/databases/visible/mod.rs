//! Views of the databases in which each series or stream is hidden, or visible only from some time on.

mod lines;
mod series;
#[cfg(test)]
mod tests;

pub(super) use lines::VisibleLines;
pub(super) use series::VisibleSeries;
