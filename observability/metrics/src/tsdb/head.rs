//! The head: the live series, and all samples that are not in a block yet. It is in memory, and the write-ahead log can
//! restore it.
//!
//! Always holds: a series keeps its id until the head is emptied, and no series has an allocation of its own.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::bytes::{Reader, grow, put_slice};
use super::join::Cursor;
use super::names::{Names, Packed};
use super::plan::{self, TimeRanges};
use super::symbols::Symbols;
use super::track::{self, Cells, Track};
use super::{key, limits};
use crate::series::{Matcher, Millis, Sample};

/// The stamp of a series that no target has.
pub const ENDED: u32 = 0;

#[derive(Default)]
pub struct Head {
    pub names: Names,
    tracks: Vec<Track>,
    /// For each series, the stamp of the last scrape that contained it.
    stamps: Vec<u32>,
    cells: Cells,
    pub live: usize,
    /// From the first sample to just after the last.
    pub time: Option<Range<Millis>>,
    pub covered: TimeRanges,
    pub samples: u64,
    longest: u16,
}

impl Head {
    pub fn len(&self) -> usize {
        self.tracks.len()
    }

    pub fn track(&self, id: u32) -> &Track {
        &self.tracks[id as usize]
    }

    pub fn stamp(&self, id: u32) -> u32 {
        self.stamps[id as usize]
    }

    pub fn set_stamp(&mut self, id: u32, stamp: u32) {
        let old = std::mem::replace(&mut self.stamps[id as usize], stamp);
        self.live = self.live + usize::from(stamp != ENDED) - usize::from(old != ENDED);
    }

    /// Adds a new series, initially marked as ended.
    pub fn add(&mut self, key: &[u8]) -> u32 {
        grow(&mut self.tracks, 1);
        self.tracks.push(Track::after(Millis::MIN));
        grow(&mut self.stamps, 1);
        self.stamps.push(ENDED);
        self.names.add(key)
    }

    /// Adds a sample that the series' track can take.
    pub fn push(&mut self, id: u32, sample: Sample) {
        let track = &mut self.tracks[id as usize];
        track.push(sample, &mut self.cells);
        self.longest = self.longest.max(track.count);
        self.samples += 1;
        self.time = Some(plan::hull(self.time.take(), sample.at..sample.at + 1));
    }

    /// The bytes of samples.
    pub fn bytes(&self) -> usize {
        self.cells.bytes()
    }

    fn usual_bytes(&self) -> usize {
        (self.len() * limits::HEAD_BYTES_A_SERIES).max(limits::HEAD_BYTES_LEAST)
    }

    pub fn can_add_samples(&self) -> bool {
        self.bytes() < self.usual_bytes() * limits::HEAD_OVERFILL
    }

    /// Whether a new series fits beside the ended ones, if at most `most` may be live.
    pub fn can_add_series(&self, most: usize) -> bool {
        self.len() < 2 * most + limits::ENDED_LEAST
            && self.names.bytes() < most * limits::LABEL_BYTES_A_SERIES + limits::HEAD_BYTES_LEAST
    }

    /// Whether the head should be cut early, because that frees a worthwhile or needed amount of memory.
    pub fn is_large(&self, most: usize) -> bool {
        let ended = self.len() - self.live;
        self.bytes() > self.usual_bytes()
            || self.longest > limits::HEAD_SAMPLES / 2
            || ended > (self.live / 2).max(limits::ENDED_LEAST)
            || (ended > 0 && !self.can_add_series(most))
    }

    /// Visits the key and the samples of each series that has any, sorted by key.
    pub fn each(&self, mut each: impl FnMut(&[u8], &[Sample]) -> io::Result<()>) -> io::Result<()> {
        let Self { names, cells, .. } = self;
        let mut ids: Vec<u32> = (0..self.len() as u32).filter(|&id| self.track(id).count > 0).collect();
        ids.sort_unstable_by(|&a, &b| names.packed(a).order(names.packed(b), &names.symbols));
        let (mut key, mut tokens, mut samples) = (Vec::new(), Vec::new(), Vec::new());
        for id in ids {
            names.packed(id).unpack(&names.symbols, &mut key);
            tokens.clear();
            self.track(id).copy(cells, &mut tokens);
            samples.clear();
            track::decode(&tokens, |sample| samples.push(sample))?;
            each(&key, &samples)?;
        }
        Ok(())
    }

    /// Drops all samples. Series still reject samples that are not newer than their last one, unless `forget_times`.
    pub fn drop_samples(&mut self, forget_times: bool) {
        for track in &mut self.tracks {
            *track = Track::after(if forget_times { Millis::MIN } else { track.at });
        }
        (self.cells, self.time, self.covered, self.samples, self.longest) = Default::default();
    }

    /// Retains only the series `ids`, which are ascending and live. `names` is [`Names::only`] of them.
    pub fn keep(&mut self, ids: &[u32], names: Names) {
        for (new, &old) in ids.iter().enumerate() {
            (self.tracks[new], self.stamps[new]) = (self.tracks[old as usize], self.stamps[old as usize]);
        }
        self.tracks.truncate(ids.len());
        self.tracks.shrink_to(ids.len() + ids.len() / 8);
        self.stamps.truncate(ids.len());
        self.stamps.shrink_to(ids.len() + ids.len() / 8);
        (self.names, self.live) = (names, ids.len());
    }

    /// Copies the data that a query may need. Regular expressions can be slow, so they are matched after the head's
    /// lock is released.
    pub fn copy(&self, matchers: &[Matcher], time: &Range<Millis>, with_samples: bool) -> Copied {
        let symbols = Arc::clone(&self.names.symbols);
        let find = |text: &str| symbols.find(&[text.as_bytes(), &[key::END]].concat());
        let required = matchers.iter().filter_map(|matcher| Some((&matcher.name, key::required(matcher)?)));
        let labels: Option<Vec<_>> = required.map(|(name, value)| find(name).zip(find(value))).collect();
        let (mut entries, mut tokens) = (Vec::new(), Vec::new());
        if let Some(mut labels) = labels
            && self.time.as_ref().is_some_and(|own| plan::overlap(own, time) > 0)
        {
            labels.sort_unstable();
            labels.dedup();
            for (track, id) in self.tracks.iter().zip(0..) {
                let packed = self.names.packed(id);
                if track.count > 0 && track.at >= time.start && labels.iter().all(|&label| packed.has(label)) {
                    tokens.clear();
                    if with_samples {
                        track.copy(&self.cells, &mut tokens);
                    }
                    put_slice(&mut entries, packed.0);
                    put_slice(&mut entries, &tokens);
                }
            }
        }
        Copied { symbols, entries }
    }
}

/// A copy of part of the head, which needs no lock.
pub struct Copied {
    symbols: Arc<Symbols>,
    /// For each series, its symbols and its tokens.
    entries: Vec<u8>,
}

impl Copied {
    pub fn cursor(&self, matchers: &[Matcher], time: Range<Millis>) -> io::Result<impl Cursor + use<'_>> {
        let (mut reader, mut series, mut key) = (Reader(&self.entries), Vec::new(), Vec::new());
        while !reader.is_empty() {
            let (packed, tokens) = (Packed(reader.slice()?), reader.slice()?);
            packed.unpack(&self.symbols, &mut key);
            if key::is_accepted(&key, matchers) {
                series.push((packed, tokens));
            }
        }
        series.sort_unstable_by(|a, b| a.0.order(b.0, &self.symbols));
        Ok(HeadCursor { symbols: &self.symbols, series: series.into_iter(), time, key, tokens: &[] })
    }
}

struct HeadCursor<'a> {
    symbols: &'a Symbols,
    series: std::vec::IntoIter<(Packed<'a>, &'a [u8])>,
    time: Range<Millis>,
    key: Vec<u8>,
    tokens: &'a [u8],
}

impl Cursor for HeadCursor<'_> {
    fn advance(&mut self) -> io::Result<bool> {
        let Some((packed, tokens)) = self.series.next() else { return Ok(false) };
        packed.unpack(self.symbols, &mut self.key);
        self.tokens = tokens;
        Ok(true)
    }

    fn key(&self) -> &[u8] {
        &self.key
    }

    fn samples(&mut self, out: &mut Vec<Sample>) -> io::Result<()> {
        track::decode(self.tokens, |sample| {
            if self.time.contains(&sample.at) {
                out.push(sample);
            }
        })
    }
}
