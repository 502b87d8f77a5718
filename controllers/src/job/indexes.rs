//! Sets of completion indexes, as a job's status shows them: `0-3,5,7,8`.
//!
//! Invariant: intervals are in order and neither overlap nor touch, whatever text they were read from.

use std::fmt;

/// First and last index of each interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes(Vec<(i32, i32)>);

impl Indexes {
    /// Parses the indexes below `completions` in `text`. Invalid parts are skipped.
    pub fn parse(text: &str, completions: i32) -> Self {
        let interval = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (first.parse::<i32>().ok()?, last.parse::<i32>().ok()?.min(completions - 1));
            (0 <= first && first <= last).then_some((first, last))
        };
        Self::joined(text.split(',').filter_map(interval).collect())
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::joined(self.0.iter().chain(&other.0).copied().collect())
    }

    fn joined(mut intervals: Vec<(i32, i32)>) -> Self {
        intervals.sort_unstable();
        let mut joined: Vec<(i32, i32)> = Vec::new();
        for (first, last) in intervals {
            match joined.last_mut() {
                Some(before) if first <= before.1.saturating_add(1) => before.1 = before.1.max(last),
                _ => joined.push((first, last)),
            }
        }
        Self(joined)
    }

    pub fn len(&self) -> i32 {
        self.0.iter().fold(0, |sum, (first, last)| sum.saturating_add(last - first + 1))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, index: i32) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(at).is_some_and(|(first, _)| *first <= index)
    }

    /// How many indexes are in both sets.
    pub fn common(&self, other: &Self) -> i32 {
        let (mut left, mut right) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut common = 0;
        while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
            common += (a.1.min(b.1) - a.0.max(b.0) + 1).max(0);
            if a.1 <= b.1 {
                left.next()
            } else {
                right.next()
            };
        }
        common
    }

    /// The first `count` indexes below `completions` that are not in the set.
    pub fn free(&self, count: usize, completions: i32) -> Vec<i32> {
        let (mut free, mut next) = (Vec::new(), 0);
        for (first, last) in self.0.iter().copied().chain([(completions, completions)]) {
            free.extend((next..first.min(completions)).take(count - free.len()));
            next = next.max(last.saturating_add(1));
        }
        free
    }
}

impl FromIterator<i32> for Indexes {
    fn from_iter<I: IntoIterator<Item = i32>>(indexes: I) -> Self {
        Self::joined(indexes.into_iter().map(|index| (index, index)).collect())
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_ranges_parse_and_format_like_upstream() {
        let check = |text: &str, completions, want: &str| {
            let indexes = Indexes::parse(text, completions);
            assert_eq!(indexes.to_string(), want, "{text}");
        };
        check("", 10, "");
        check("0-3,5,7,8", 10, "0-3,5,7,8");
        check("0,1,2,9-12", 10, "0-2,9");
        check("5,x,3-1,-4,0-6", 10, "0-6");
        check("20-30", 10, "");
        check("0-2147483647", i32::MAX, "0-2147483646");
    }

    #[test]
    fn index_sets_support_union_count_and_lookup() {
        let set = Indexes::parse("0-2,6", 10).union(&[4, 3, 9].into_iter().collect());
        assert_eq!(set.to_string(), "0-4,6,9");
        assert_eq!((set.len(), set.has(4), set.has(5), set.has(9), set.has(10)), (7, true, false, true, false));
        assert_eq!(set.free(2, 12), [5, 7]);
        assert_eq!(set.free(9, 12), [5, 7, 8, 10, 11]);
        assert_eq!(set.free(9, 6), [5]);
        assert_eq!(set.common(&Indexes::parse("3-8", 10)), 3);
        assert_eq!(Indexes::default().common(&set), 0);
    }
}
