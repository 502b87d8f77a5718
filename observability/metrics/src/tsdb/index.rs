//! The inverted index of a block: for each label pair, the label pages that have a series with it. It is read on
//! demand.
//!
//! Its pages hold name and value as in a key, sorted, each with its postings: the ascending numbers of its label pages.
//! The directory holds the offsets of all label pages, then whether there is an index, and the first label and offset
//! of each index page.

use std::io;

use super::bytes::{Put, Reader, damaged, put_slice};
use super::frame::{self, Medium};
use super::symbols::Symbols;
use super::{key, limits};
use crate::series::Matcher;

#[derive(Default)]
pub struct Builder {
    /// The offsets of the completed label pages.
    pages: Vec<u64>,
    labels: Symbols,
    /// For each label, the last page that had it.
    last: Vec<u32>,
    /// Label and page.
    postings: Vec<(u32, u32)>,
    is_given_up: bool,
}

impl Builder {
    /// Indexes a series of the page that is being written.
    pub fn add(&mut self, key: &[u8]) {
        if self.labels.bytes() + size_of_val(self.postings.as_slice()) > limits::INDEX_BYTES {
            *self = Self { pages: std::mem::take(&mut self.pages), is_given_up: true, ..Self::default() };
        }
        if self.is_given_up {
            return;
        }
        let (page, mut rest) = (self.pages.len() as u32, key);
        for (name, value) in key::pairs(key) {
            let label;
            (label, rest) = rest.split_at(name.len() + value.len());
            let symbol = self.labels.find(label).unwrap_or_else(|| self.labels.add(label));
            self.last.resize(self.labels.len(), u32::MAX);
            if std::mem::replace(&mut self.last[symbol as usize], page) != page {
                self.postings.push((symbol, page));
            }
        }
    }

    pub fn end_page(&mut self, offset: u64) {
        self.pages.push(offset);
    }

    /// Writes the index and the directory through `write`, which returns the offset of a frame. Returns the directory's
    /// offset.
    pub fn finish(mut self, mut write: impl FnMut(&[u8]) -> io::Result<u64>) -> io::Result<u64> {
        let (mut directory, mut page, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
        put_rising(self.pages.iter().copied(), &mut numbers);
        put_slice(&mut directory, &numbers);
        directory.number(u64::from(!self.is_given_up));
        self.postings.sort_unstable();
        let mut lists: Vec<_> = self.postings.chunk_by(|a, b| a.0 == b.0).collect();
        lists.sort_unstable_by_key(|list| self.labels.get(list[0].0));
        for (index, list) in lists.iter().enumerate() {
            let label = self.labels.get(list[0].0);
            if page.is_empty() {
                put_slice(&mut directory, label);
            }
            put_slice(&mut page, label);
            put_rising(list.iter().map(|posting| posting.1.into()), &mut numbers);
            put_slice(&mut page, &numbers);
            if page.len() >= limits::PAGE || index + 1 == lists.len() {
                directory.number(write(&page)?);
                page.clear();
            }
        }
        write(&directory)
    }
}

/// Sets `out` to the delta encoding of `numbers`.
fn put_rising(numbers: impl Iterator<Item = u64>, out: &mut Vec<u8>) {
    out.clear();
    let mut last = 0;
    numbers.for_each(|number| out.number(number - std::mem::replace(&mut last, number)));
}

fn read_rising(bytes: &[u8]) -> impl Iterator<Item = io::Result<u64>> {
    let (mut reader, mut last) = (Reader(bytes), 0u64);
    std::iter::from_fn(move || {
        (!reader.is_empty()).then(|| {
            last = last.saturating_add(reader.number()?);
            Ok(last)
        })
    })
}

/// The offsets of the pages of labels that may have a series which all `matchers` accept.
pub fn pages(medium: &dyn Medium, directory: u64, matchers: &[Matcher]) -> io::Result<Vec<u64>> {
    let (directory, _) = frame::read(medium, directory)?;
    let mut reader = Reader(&directory);
    let offsets = read_rising(reader.slice()?).collect::<io::Result<Vec<u64>>>()?;
    if reader.number()? == 0 {
        return Ok(offsets);
    }
    let mut index = Vec::new();
    while !reader.is_empty() {
        index.push((reader.slice()?, reader.number()?));
    }
    // A matcher that accepts a series without its label rules out no page.
    let mut narrowing: Vec<&Matcher> = matchers.iter().filter(|matcher| !matcher.accepts("")).collect();
    narrowing.sort_by_key(|matcher| key::required(matcher).is_none());
    let mut wanted = vec![true; offsets.len()];
    for matcher in narrowing {
        if wanted.contains(&true) {
            wanted = narrow(medium, &index, matcher, &wanted)?;
        }
    }
    Ok(offsets.into_iter().zip(wanted).filter_map(|(offset, is_wanted)| is_wanted.then_some(offset)).collect())
}

/// The subset of the `wanted` pages that have a label which `matcher` accepts.
fn narrow(medium: &dyn Medium, index: &[(&[u8], u64)], matcher: &Matcher, wanted: &[bool]) -> io::Result<Vec<bool>> {
    let mut prefix = Vec::new();
    key::put_word(&matcher.name, &mut prefix);
    let name = prefix.len();
    if let Some(value) = key::required(matcher) {
        key::put_word(value, &mut prefix);
    }
    let start = index.partition_point(|(first, _)| **first <= *prefix).saturating_sub(1);
    let mut found = vec![false; wanted.len()];
    for (_, offset) in index[start..].iter().take_while(|(first, _)| **first <= *prefix || first.starts_with(&prefix)) {
        let (page, _) = frame::read(medium, *offset)?;
        let mut reader = Reader(&page);
        while !reader.is_empty() {
            let (label, numbers) = (reader.slice()?, reader.slice()?);
            if label.starts_with(&prefix) && matcher.accepts(key::text(&label[name..])) {
                for number in read_rising(numbers) {
                    let number = number? as usize;
                    found[number] = *wanted.get(number).ok_or_else(|| damaged("the index names no page"))?;
                }
            }
        }
    }
    Ok(found)
}
