//! Chunks: the lossless encoding of one series' samples in a block.
//!
//! A chunk is its first time, its span, and a body: count, form, times, values. Values become integers, scaled by a
//! power of ten or as their raw bits. Times and values are then each a column: the first number, a common factor of the
//! deltas, and the deltas or deltas of deltas, whichever is shorter, with runs of zeros run-length encoded.

use std::io;
use std::ops::Range;

use super::bytes::{Put, Reader, damaged, ensure, put_slice, unzigzag, zigzag};
use super::limits;
use crate::series::{Millis, Sample};

const POWERS: [f64; 10] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
/// The form that follows those of [`POWERS`]: values are stored as their raw bits.
const BITS: usize = POWERS.len();

/// The integer that gives exactly `value` when it is divided by `power`.
pub fn scaled(value: f64, power: f64) -> Option<i64> {
    let whole = (value * power + 0.5f64.copysign(value)) as i64;
    (whole.unsigned_abs() < 1 << 52 && (whole as f64 / power).to_bits() == value.to_bits()).then_some(whole)
}

/// Encodes and decodes chunks, reusing its buffers from one series to the next.
#[derive(Default)]
pub struct Codec {
    numbers: Vec<i64>,
    body: Vec<u8>,
}

impl Codec {
    /// Appends the chunks of `samples`, whose times increase.
    pub fn encode(&mut self, samples: &[Sample], out: &mut Vec<u8>) {
        let mut base = 0;
        // A staleness marker ends its chunk and is stored as a flag: as a value it would force all others into raw
        // bits.
        for chunk in samples.split_inclusive(Sample::is_stale).flat_map(|run| run.chunks(limits::CHUNK_SAMPLES)) {
            let (first, last) = (chunk[0], chunk[chunk.len() - 1]);
            let values = &chunk[..chunk.len() - usize::from(last.is_stale())];
            self.body.clear();
            self.body.number((chunk.len() as u64) << 1 | u64::from(last.is_stale()));
            self.numbers.clear();
            self.numbers.extend(chunk.iter().map(|sample| sample.at - first.at));
            put_column(&mut self.numbers, &mut self.body);
            let form = whole_numbers(values, &mut self.numbers);
            self.body.number(form as u64);
            put_column(&mut self.numbers, &mut self.body);
            out.signed(first.at - base);
            out.signed(last.at - first.at);
            put_slice(out, &self.body);
            base = last.at;
        }
    }

    /// Appends those samples of a series' chunks that lie within `time`.
    pub fn decode(&mut self, chunks: &[u8], time: &Range<Millis>, out: &mut Vec<Sample>) -> io::Result<()> {
        let (mut reader, mut base, start) = (Reader(chunks), None, out.len());
        while !reader.is_empty() {
            let first = reader.time(base.unwrap_or(0))?;
            let (last, body) = (reader.time(first)?, reader.slice()?);
            ensure(base < Some(first) && first <= last, "times do not rise")?;
            base = Some(last);
            if last < time.start || first >= time.end {
                continue;
            }
            let from = out.len();
            self.decode_body(Reader(body), first, last, out)?;
            out.truncate(from + out[from..].partition_point(|sample| sample.at < time.end));
            out.drain(from..from + out[from..].partition_point(|sample| sample.at < time.start));
            ensure((out.len() - start) as u64 <= limits::BLOCK_SAMPLES, "a series has too many samples")?;
        }
        Ok(())
    }

    fn decode_body(
        &mut self,
        mut body: Reader<'_>,
        first: Millis,
        last: Millis,
        out: &mut Vec<Sample>,
    ) -> io::Result<()> {
        let head = body.at_most(limits::CHUNK_SAMPLES << 1 | 1)?;
        let (count, stale, from) = (head >> 1, head & 1, out.len());
        read_column(&mut body, count, &mut self.numbers)?;
        let has_ends = self.numbers.first() == Some(&0) && self.numbers.last() == Some(&(last - first));
        ensure(has_ends && self.numbers.is_sorted_by(|a, b| a < b), "times do not rise")?;
        out.extend(self.numbers.iter().map(|offset| Sample { at: first + offset, value: Sample::STALE }));
        let power = POWERS.get(body.at_most(BITS)?);
        read_column(&mut body, count - stale, &mut self.numbers)?;
        for (sample, &number) in out[from..].iter_mut().zip(&self.numbers) {
            sample.value = power.map_or(f64::from_bits(number as u64), |power| number as f64 / power);
        }
        ensure(body.is_empty(), "a chunk is too long")
    }
}

/// Sets `numbers` to the values in the first form that fits all, and returns that form.
fn whole_numbers(samples: &[Sample], numbers: &mut Vec<i64>) -> usize {
    for (form, &power) in POWERS.iter().enumerate() {
        numbers.clear();
        let mut last = (0f64.to_bits(), Some(0));
        numbers.extend(samples.iter().map_while(|sample| {
            if sample.value.to_bits() != last.0 {
                last = (sample.value.to_bits(), scaled(sample.value, power));
            }
            last.1
        }));
        if numbers.len() == samples.len() {
            return form;
        }
    }
    numbers.clear();
    numbers.extend(samples.iter().map(|sample| sample.value.to_bits() as i64));
    BITS
}

/// Encodes `numbers` as a column, overwriting them in the process.
fn put_column(numbers: &mut [i64], out: &mut Vec<u8>) {
    let Some((&mut first, steps)) = numbers.split_first_mut() else { return };
    out.signed(first);
    differences(first, steps);
    if steps.iter().all(|&step| step == steps[0]) {
        out.signed(0);
        return out.signed(steps.first().copied().unwrap_or(0));
    }
    let factor = steps.iter().fold(0, |factor, step| common_factor(factor, step.unsigned_abs())) as i64;
    if factor != 1 {
        steps.iter_mut().for_each(|step| *step = step.wrapping_div(factor));
    }
    let bits = |number: i64| u64::from(64 - zigzag(number).leading_zeros());
    let once: u64 = steps[1..].iter().map(|&step| bits(step)).sum();
    let twice: u64 = steps.windows(2).map(|pair| bits(pair[1].wrapping_sub(pair[0]))).sum();
    if twice < once {
        differences(0, steps);
    }
    out.signed(factor);
    out.number(u64::from(twice < once));
    // The token 0 begins a run of zeros, and 1 escapes a number that would overflow when two is added.
    for run in steps.chunk_by(|a, b| *a == 0 && *b == 0) {
        match (run.len(), zigzag(run[0]).checked_add(2)) {
            (1, Some(token)) => out.number(token),
            (1, None) => [1, zigzag(run[0])].into_iter().for_each(|number| out.number(number)),
            (2, _) => out.extend([2, 2]),
            (zeros, _) => [0, zeros as u64].into_iter().for_each(|number| out.number(number)),
        }
    }
}

fn differences(mut last: i64, numbers: &mut [i64]) {
    for number in numbers {
        (*number, last) = (number.wrapping_sub(last), *number);
    }
}

fn common_factor(mut a: u64, mut b: u64) -> u64 {
    while a != 1 && b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

fn read_column(reader: &mut Reader<'_>, count: usize, numbers: &mut Vec<i64>) -> io::Result<()> {
    numbers.clear();
    if count == 0 {
        return Ok(());
    }
    let (first, factor) = (reader.signed()?, reader.signed()?);
    if factor == 0 {
        let step = reader.signed()?;
        numbers.extend((0..count as i64).map(|index| first.wrapping_add(step.wrapping_mul(index))));
        return Ok(());
    }
    let is_twice = reader.at_most(1)? == 1;
    numbers.push(first);
    while numbers.len() < count {
        match reader.number()? {
            0 => match reader.at_most(count - numbers.len())? {
                0 => return Err(damaged("a run is empty")),
                zeros => numbers.resize(numbers.len() + zeros, 0),
            },
            1 => numbers.push(reader.signed()?),
            token => numbers.push(unzigzag(token - 2)),
        }
    }
    let (mut last, mut step) = (first, 0i64);
    for number in &mut numbers[1..] {
        step = if is_twice { step.wrapping_add(*number) } else { *number };
        last = last.wrapping_add(step.wrapping_mul(factor));
        *number = last;
    }
    Ok(())
}
