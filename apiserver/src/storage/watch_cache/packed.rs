//! Compresses an object's JSON with LZ4, using a neighbouring object as the dictionary. The pods of one ReplicaSet, and
//! their Events, differ only in names and times.
//!
//! Invariant: a packed text, with the dictionary that it keeps alive, takes at most 2.5 times its length.

use std::sync::Arc;

use lz4_flex::block::{compress_with_dict, decompress_with_dict};

/// Longest text that is packed: LZ4 refers to the last 64 KiB, of dictionary and text together.
pub const LONGEST: usize = 32 << 10;

#[derive(Debug)]
pub struct Packed {
    /// The whole text of some object, which may be gone by now.
    dictionary: Arc<[u8]>,
    /// An LZ4 block; empty if the text is the dictionary.
    difference: Box<[u8]>,
    length: usize,
}

impl Packed {
    /// Compresses `text` with the dictionary of one of `neighbours`. If it resembles none of them, it becomes a new
    /// dictionary.
    pub fn new<'a>(text: &[u8], neighbours: impl IntoIterator<Item = &'a Self>) -> Self {
        let (length, mut tried) = (text.len(), None);
        for Self { dictionary, .. } in neighbours {
            if dictionary.len() > 2 * length
                || tried.replace(dictionary).is_some_and(|tried| Arc::ptr_eq(tried, dictionary))
            {
                continue;
            }
            let difference = compress_with_dict(text, dictionary);
            // Any JSON has names and punctuation in common with it; only a good fit is worth keeping the dictionary
            // alive.
            if difference.len() * 5 <= length * 2 {
                return Self { dictionary: Arc::clone(dictionary), difference: difference.as_slice().into(), length };
            }
        }
        Self { dictionary: text.into(), difference: Box::default(), length }
    }

    pub fn length(&self) -> usize {
        self.length
    }

    pub fn unpack(&self) -> Vec<u8> {
        if self.difference.is_empty() {
            return self.dictionary.to_vec();
        }
        decompress_with_dict(&self.difference, self.length, &self.dictionary)
            .expect("invariant: it was packed with this dictionary")
    }

    /// Bytes that it takes, with its share of the dictionary.
    #[cfg(test)]
    pub fn takes(&self) -> usize {
        self.difference.len() + self.dictionary.len() / Arc::strong_count(&self.dictionary)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(22), failure_persistence: None, ..ProptestConfig::with_cases(200) })]

        #[test]
        fn packed_text_round_trips_and_retains_no_large_dictionary(
            dictionary in vec(any::<u8>(), 0..3000),
            edits in vec((any::<usize>(), 0..2000usize, vec(any::<u8>(), 0..30)), 0..8),
        ) {
            let mut text = dictionary.clone();
            for (at, cut, new) in edits {
                let at = at % (text.len() + 1);
                text.splice(at..text.len().min(at + cut * cut / 2000), new);
            }
            let packed = Packed::new(&text, [&Packed::new(&dictionary, [])]);
            prop_assert_eq!(&packed.unpack(), &text);
            prop_assert!(packed.takes() * 2 <= text.len() * 5);
        }
    }

    #[test]
    fn text_uses_similar_dictionary() {
        let random = |_| {
            let mut text = vec![0; LONGEST];
            pintle_base::rng::fill(&mut text);
            text
        };
        let [one, other, third] = [0, 1, 2].map(random);
        let neighbours = [Packed::new(&one, []), Packed::new(&other, [])];
        let like = Packed::new(&[b"new", &other[3..]].concat(), &neighbours);
        assert!(Arc::ptr_eq(&like.dictionary, &neighbours[1].dictionary) && like.difference.len() < LONGEST / 10);
        assert_eq!(Packed::new(&third, &neighbours).takes(), LONGEST);
    }
}
