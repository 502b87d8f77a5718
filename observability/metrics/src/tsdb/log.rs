//! The write-ahead log: everything added to the head since it was last emptied.
//!
//! A frame holds either the keys of the next series, or the head's covered time and then samples. A sample is the delta
//! of its series' id from the previous one, with a flag each for a change of time and of the series' value. Always
//! holds: the file is a prefix of the head's history. After a failed write the log is broken and accepts nothing until
//! a block has emptied the head, so a full disk costs no memory here.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use pintle_base::durable;

use super::bytes::{Put, Reader, damaged, ensure, is_damage, put_slice, unzigzag, zigzag};
use super::frame::{self, Header};
use super::head::Head;
use super::plan::TimeRanges;
use super::{key, limits, track};
use crate::series::{Millis, Sample};

const FILE: &str = "log";
const HEADER: Header = *b"PINTMLG\x01";

const SERIES: u8 = 0;
const SAMPLES: u8 = 1;
const NEW_TIME: u64 = 1;
const NEW_VALUE: u64 = 2;

pub struct Log {
    file: File,
    /// The bytes of complete frames. At 0 the file still has to be truncated and given its header.
    pub bytes: u64,
    /// Number of series in the file.
    series: usize,
    waiting: Vec<u8>,
    /// The series id and the time of the last buffered sample.
    last: (i64, Millis),
    has_news: bool,
    pub is_broken: bool,
}

impl Log {
    /// Replays all complete frames into a head, and truncates the rest.
    pub fn open(directory: &Path) -> io::Result<(Self, Head)> {
        let file = frame::create(&directory.join(FILE))?;
        durable::sync_dir(directory)?;
        let (length, mut head, mut bytes, mut is_broken) = (file.metadata()?.len(), Head::default(), 0, false);
        let replayed = frame::expect(&file, &HEADER).and_then(|()| {
            bytes = frame::FIRST;
            while bytes < length {
                let (content, next) = frame::read(&file, bytes)?;
                // The head may hold part of a frame that failed, and the truncated file will not.
                replay(&content, &mut head).inspect_err(|_| is_broken = true)?;
                bytes = next;
            }
            Ok(())
        });
        match replayed {
            Err(error) if !is_damage(&error) => return Err(error),
            Err(error) if length > 0 => {
                tracing::warn!(%error, kept = bytes, length, "truncating the torn end of the metrics write-ahead log");
                file.set_len(bytes)?;
            }
            _ => (),
        }
        let log =
            Self { file, bytes, series: head.len(), waiting: Vec::new(), last: (0, 0), has_news: false, is_broken };
        Ok((log, head))
    }

    pub fn note_scrape(&mut self) {
        self.has_news = true;
    }

    /// Buffers a sample of the series `id`, whose previous value is `last`.
    pub fn note(&mut self, id: u32, last: f64, Sample { at, value }: Sample) {
        if self.waiting.len() > limits::LOG_WAITING {
            (self.is_broken, self.waiting) = (true, Vec::new());
        }
        if self.is_broken {
            return;
        }
        let (is_new_time, is_new_value) = (at != self.last.1, value.to_bits() != last.to_bits());
        let flags = (u64::from(is_new_time) * NEW_TIME) | (u64::from(is_new_value) * NEW_VALUE);
        self.waiting.number(zigzag(i64::from(id) - self.last.0) << 2 | flags);
        if is_new_time {
            self.waiting.signed(at - self.last.1);
        }
        if is_new_value {
            track::put_value(last, value, &mut self.waiting);
        }
        self.last = (id.into(), at);
    }

    /// Writes everything buffered. [`Self::sync`] makes it durable.
    pub fn write(&mut self, head: &Head) -> io::Result<()> {
        if self.is_broken || !self.has_news {
            return Ok(());
        }
        self.write_frames(head).inspect_err(|_| self.is_broken = true)
    }

    fn write_frames(&mut self, head: &Head) -> io::Result<()> {
        let waiting = std::mem::take(&mut self.waiting);
        self.last = (0, 0);
        if self.bytes == 0 {
            // Old frames that survived a power cut behind new ones would refer to the wrong series.
            self.file.set_len(0)?;
            self.file.sync_all()?;
            self.append(&HEADER)?;
        }
        let (mut content, mut key) = (Vec::new(), Vec::new());
        while self.series < head.len() {
            content.clear();
            content.push(SERIES);
            while self.series < head.len() && content.len() < limits::LOG_LABEL_BYTES {
                head.names.packed(self.series as u32).unpack(&head.names.symbols, &mut key);
                put_slice(&mut content, &key);
                self.series += 1;
            }
            self.append(&frame::pack(&content)?)?;
        }
        content = vec![SAMPLES];
        head.covered.put(&mut content);
        content.extend(waiting);
        self.append(&frame::pack(&content)?)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    pub fn sync(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.has_news) {
            return Ok(());
        }
        self.file.sync_data().inspect_err(|_| self.is_broken = true)
    }

    /// Truncates the log, once the head is in a block and empty. If the old frames survive, they only duplicate that
    /// block.
    pub fn reset(&mut self) -> io::Result<()> {
        (self.bytes, self.series, self.waiting, self.last, self.has_news, self.is_broken) = Default::default();
        self.file.set_len(0)
    }

    /// Makes writes fail as on a full disk, or work again.
    #[cfg(test)]
    pub fn set_writable(&mut self, directory: &Path, is_writable: bool) {
        self.file = File::options().read(true).write(is_writable).open(directory.join(FILE)).expect("opened");
    }
}

fn replay(content: &[u8], head: &mut Head) -> io::Result<()> {
    match content.split_first() {
        Some((&SERIES, keys)) => replay_series(Reader(keys), head),
        Some((&SAMPLES, samples)) => replay_samples(Reader(samples), head),
        _ => Err(damaged("the kind of a frame is unknown")),
    }
}

fn replay_series(mut reader: Reader<'_>, head: &mut Head) -> io::Result<()> {
    while !reader.is_empty() {
        let key = reader.slice()?;
        ensure(key::is_valid(key) && head.names.find(key).is_none(), "the labels of a series are wrong")?;
        ensure(head.can_add_series(limits::SERIES), "there are too many series")?;
        head.add(key);
    }
    Ok(())
}

fn replay_samples(mut reader: Reader<'_>, head: &mut Head) -> io::Result<()> {
    head.covered = TimeRanges::read(&mut reader)?;
    let (mut id, mut at) = (0, 0);
    while !reader.is_empty() {
        let token = reader.number()?;
        id += unzigzag(token >> 2);
        ensure((0..head.len() as i64).contains(&id), "a sample has no series")?;
        let track = head.track(id as u32);
        if token & NEW_TIME != 0 {
            at = reader.time(at)?;
        }
        let value = match token & NEW_VALUE {
            0 => track.value,
            _ => track::read_value(track.value, reader.number()?, &mut reader)?,
        };
        ensure(at < limits::TIME && track.can_take(at), "times do not rise")?;
        ensure(head.bytes() < limits::LOG_REPLAY_BYTES, "there are too many samples")?;
        head.push(id as u32, Sample { at, value });
    }
    Ok(())
}
