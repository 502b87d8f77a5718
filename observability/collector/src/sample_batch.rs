//! The encoding of object metrics on their way to the databases. A large cluster has a million per scrape, so neither end
//! allocates for a sample.
//!
//! A frame is the length of its text, the text of all names and values, and then for each sample its value, its number
//! of labels, and the lengths of its words. Numbers are little-endian.

use pintle_metrics::series::NAME;

#[derive(Default)]
pub(crate) struct SampleBatch {
    text: String,
    numbers: Vec<u8>,
}

impl SampleBatch {
    pub fn push(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.numbers.extend_from_slice(&value.to_le_bytes());
        self.numbers.extend_from_slice(&encode_length(labels.len()));
        self.push_word(name);
        for (name, value) in labels {
            self.push_word(name);
            self.push_word(value);
        }
    }

    fn push_word(&mut self, word: &str) {
        self.text.push_str(word);
        self.numbers.extend_from_slice(&encode_length(word.len()));
    }

    pub fn text_bytes(&self) -> usize {
        self.text.len()
    }

    /// Returns the frame, and empties the batch.
    pub fn take(&mut self) -> Vec<u8> {
        let frame = [&encode_length(self.text.len())[..], self.text.as_bytes(), &self.numbers].concat();
        self.text.clear();
        self.numbers.clear();
        frame
    }
}

/// Passes each sample of `frame` to `add`, with its name as a label and `extra` as the last one. `None` if the frame is
/// corrupt.
pub(crate) fn decode(mut frame: &[u8], extra: (&str, &str), mut add: impl FnMut(&[(&str, &str)], f64)) -> Option<()> {
    let text_bytes = decode_length(&mut frame)?;
    let (text, mut numbers) = frame.split_at_checked(text_bytes)?;
    let (mut text, mut labels) = (str::from_utf8(text).ok()?, Vec::new());
    while !numbers.is_empty() {
        let value = f64::from_le_bytes(take(&mut numbers)?);
        let count = decode_length(&mut numbers)?;
        let mut next_word = || {
            let (word, rest) = text.split_at_checked(decode_length(&mut numbers)?)?;
            text = rest;
            Some(word)
        };
        labels.clear();
        labels.push((NAME, next_word()?));
        for _ in 0..count {
            labels.push((next_word()?, next_word()?));
        }
        labels.push(extra);
        add(&labels, value);
    }
    text.is_empty().then_some(())
}

/// Words come from API objects, which are far below 4 GiB.
fn encode_length(length: usize) -> [u8; 4] {
    (length as u32).to_le_bytes()
}

fn decode_length(bytes: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(take(bytes)?) as usize)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_and_value_survives_and_a_truncated_frame_is_an_error() {
        let (mut batch, job) = (SampleBatch::default(), ("job", "j"));
        let labels = [("empty", ""), ("b", "\0\n\"\u{ff}")];
        batch.push("a", &labels, f64::INFINITY);
        batch.push("up", &[], 1.0);
        let mut expected =
            vec![(vec![(NAME, "a"), labels[0], labels[1], job], f64::INFINITY), (vec![(NAME, "up"), job], 1.0)];
        let frame = batch.take();
        let decoded = decode(&frame, job, |labels, value| assert_eq!((labels.to_vec(), value), expected.remove(0)));
        assert!(decoded.is_some() && expected.is_empty());
        assert!((0..frame.len()).all(|length| decode(&frame[..length], job, |_, _| ()).is_none()));
        assert_eq!(decode(&batch.take(), job, |_, _| panic!("the batch was emptied")), Some(()));
    }
}
