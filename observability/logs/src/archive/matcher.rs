//! Finds the lines of a text that contain all needles. Pure.
//!
//! The longest needle is searched in the whole text, and only the lines that contain it are checked for the others.

use std::cmp::Reverse;
use std::ops::Range;

use memchr::memmem::Finder;

use super::filter;
use crate::search::Needle;

pub(super) struct Matcher {
    /// The needles, longest first, each with whether it ignores case. Such a needle is lowercased.
    finders: Vec<(Finder<'static>, bool)>,
    pub probes: Vec<u32>,
}

/// A text, together with its lowercased form if a needle ignores case.
#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    pub exact: &'a [u8],
    small: &'a [u8],
}

impl Text<'_> {
    pub(super) fn part(self, range: Range<usize>) -> Self {
        Self { exact: &self.exact[range.clone()], small: &self.small[range] }
    }

    fn get(&self, ignores_case: bool) -> &[u8] {
        if ignores_case { self.small } else { self.exact }
    }
}

impl Matcher {
    /// Creates a matcher; `None` if no line can match.
    pub(super) fn new(needles: &[Needle]) -> Option<Self> {
        let mut finders = Vec::new();
        for Needle { text, ignores_case } in needles.iter().filter(|needle| !needle.text.is_empty()) {
            if text.contains(&b'\n') {
                return None;
            }
            let text = if *ignores_case { text.to_ascii_lowercase() } else { text.clone() };
            finders.push((Finder::new(&text).into_owned(), *ignores_case));
        }
        finders.sort_by_key(|(finder, _)| Reverse(finder.needle().len()));
        Some(Self { probes: filter::probes(finders.iter().map(|(finder, _)| finder.needle())), finders })
    }

    pub(super) fn has_needles(&self) -> bool {
        !self.finders.is_empty()
    }

    pub(super) fn prepare<'a>(&self, exact: &'a [u8], scratch: &'a mut Vec<u8>) -> Text<'a> {
        if !self.finders.iter().any(|(_, ignores_case)| *ignores_case) {
            return Text { exact, small: exact };
        }
        scratch.clear();
        scratch.extend(exact.iter().map(u8::to_ascii_lowercase));
        Text { exact, small: scratch }
    }

    /// Calls `each` with the index and the byte range of each matching line, without its line feed.
    pub(super) fn lines(&self, text: Text<'_>, mut each: impl FnMut(usize, Range<usize>)) {
        let (mut index, mut begin) = (0, 0);
        let Some(((leader, ignores_case), others)) = self.finders.split_first() else {
            for (index, end) in memchr::memchr_iter(b'\n', text.exact).enumerate() {
                each(index, std::mem::replace(&mut begin, end + 1)..end);
            }
            return;
        };
        let all = text.get(*ignores_case);
        while let Some(hit) = leader.find(&all[begin..]).map(|hit| begin + hit)
            && let Some(end) = memchr::memchr(b'\n', &all[hit..]).map(|end| hit + end)
        {
            if let Some(skipped) = memchr::memrchr(b'\n', &all[begin..hit]) {
                index += memchr::memchr_iter(b'\n', &all[begin..=begin + skipped]).count();
                begin += skipped + 1;
            }
            if others.iter().all(|(finder, ignores_case)| finder.find(&text.get(*ignores_case)[begin..end]).is_some()) {
                each(index, begin..end);
            }
            (index, begin) = (index + 1, end + 1);
        }
    }
}
