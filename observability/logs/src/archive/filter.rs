//! The n-gram Bloom filter of a segment, which rules out chunks that cannot contain a needle. Pure.
//!
//! A gram is a few adjacent bytes of a line, lowercased. Each chunk has a Bloom filter of the grams that [`RULES`]
//! select. The filters of a segment are the columns of one table, so one row covers all chunks, and a search reads one
//! page for each row that it probes. Always holds: a rule looks at nothing but the gram, so every gram selected from a
//! needle is also selected from each line that contains the needle.

use super::limits::{FILTER_SHARE, PAGE_BYTES, PROBES, ROWS_PER_BIT};

/// Selects grams of one length. Masks have a bit for each byte of the gram, the lowest for the last.
struct Rule {
    length: u32,
    not_digits: u8,
    of_names: u8,
    /// If non-zero, one of these bytes must be a letter that is not a hexadecimal digit.
    late_letter: u8,
    /// Bits that a gram sets. Rare kinds of grams can afford more.
    bits: u32,
}

/// Short numeric grams are not indexed, because every chunk has nearly all of them. The rules are part of the file
/// format.
const RULES: [Rule; 5] = [
    // Ids, addresses and paths. They are most of the filter; an id of 16 bytes has nine such grams.
    Rule { length: 8, not_digits: 0, of_names: 0xff, late_letter: 0, bits: 1 },
    // The end of a key with the beginning of its value, as in `"status":503`.
    Rule { length: 8, not_digits: 0xf8, of_names: 0, late_letter: 0, bits: 2 },
    // Words, and short words.
    Rule { length: 5, not_digits: 0x1f, of_names: 0, late_letter: 0, bits: 2 },
    Rule { length: 3, not_digits: 0x07, of_names: 0, late_letter: 0, bits: 3 },
    // Words with digits, as `x509`.
    Rule { length: 3, not_digits: 0, of_names: 0, late_letter: 0x07, bits: 3 },
];

/// Byte classes. Each takes eight bits of the state, one for each of the last eight bytes.
const DIGIT: u32 = 1;
const NOT_OF_NAMES: u32 = 1 << 8;
const LINE_END: u32 = 1 << 16;
const LATE_LETTER: u32 = 1 << 24;
const KINDS: [u32; 256] = {
    let (mut kinds, mut byte) = ([0; 256], 0);
    while byte < 256 {
        kinds[byte] = match byte as u8 {
            b'0'..=b'9' => DIGIT,
            b'g'..=b'z' | b'G'..=b'Z' => LATE_LETTER,
            b'a'..=b'f' | b'A'..=b'F' | b'.' | b'-' | b'_' | b'/' | b'=' | 0x80.. => 0,
            b'\n' => LINE_END,
            _ => NOT_OF_NAMES,
        };
        byte += 1;
    }
    kinds
};

/// Bits of a gram's hash, which is scaled to the rows of a filter.
const HASH_BITS: u32 = 20;
const HASHES: usize = 1 << HASH_BITS;
/// Index bits of the cache of recent windows. Most of a structured line repeats the lines before it.
const RECENT_BITS: u32 = 12;
/// Maximum number of columns. Further chunks share columns.
const COLUMNS: usize = 64;
const PAGE_BITS: usize = (PAGE_BYTES - 4) * 8;

/// The size of a filter.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    pub rows: u32,
    pub chunks: u32,
}

impl Shape {
    /// The chunks that may contain all `probes`. `page` reads a page by its number; a missing or corrupt page excludes
    /// nothing.
    pub(super) fn candidates(
        self,
        probes: &[u32],
        mut page: impl FnMut(usize) -> Option<[u8; PAGE_BYTES]>,
    ) -> Candidates {
        let mut columns = u64::MAX >> (COLUMNS - self.columns());
        for &hash in probes {
            let (number, first) = self.locate(hash);
            let Some(page) = page(number) else { continue };
            let (bits, sum) = page.split_at(PAGE_BITS / 8);
            if sum == checksum(number, bits) {
                let bit = |column: usize| u64::from(bits[(first + column) / 8] >> ((first + column) % 8) & 1) << column;
                columns &= (0..self.columns()).map(bit).sum::<u64>();
            }
            if columns == 0 {
                break;
            }
        }
        Candidates(columns)
    }

    fn columns(self) -> usize {
        (self.chunks as usize).clamp(1, COLUMNS)
    }

    /// The page of a hash's row, and the row's first bit there.
    fn locate(self, hash: u32) -> (usize, usize) {
        let row = ((u64::from(hash) * u64::from(self.rows)) >> HASH_BITS) as u32;
        let rows_per_page = (PAGE_BITS / self.columns()) as u32;
        ((row / rows_per_page) as usize, (row % rows_per_page) as usize * self.columns())
    }
}

/// The checksum of a page, seeded with its number, so that a misplaced or zeroed page fails.
fn checksum(number: usize, bits: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(number as u32, bits).to_le_bytes()
}

/// The chunks that a filter does not exclude.
#[derive(Clone, Copy)]
pub(super) struct Candidates(u64);

impl Candidates {
    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn contains(self, chunk: usize) -> bool {
        self.0 >> (chunk % COLUMNS) & 1 == 1
    }
}

/// Collects the hashes of each chunk, since the size of the filter follows from their number.
#[derive(Default)]
pub(super) struct Builder {
    columns: Vec<Box<[u64; HASHES / 64]>>,
    chunks: usize,
    text_bytes: usize,
}

impl Builder {
    pub(super) fn add_chunk(&mut self, text: &[u8]) {
        if self.chunks < COLUMNS {
            self.columns.push(vec![0; HASHES / 64].try_into().expect("the length is that of the array"));
        }
        let column = &mut self.columns[self.chunks % COLUMNS];
        hashes(text, |_, hash| column[hash as usize / 64] |= 1 << (hash % 64));
        self.chunks += 1;
        self.text_bytes += text.len();
    }

    /// Appends the pages to `out`.
    pub(super) fn finish(self, out: &mut Vec<u8>) -> Shape {
        let set = self.columns.iter().map(|column| column.iter().map(|word| word.count_ones() as usize).sum::<usize>());
        let wanted = set.max().unwrap_or(0) * ROWS_PER_BIT;
        let allowed = self.text_bytes * 8 / FILTER_SHARE / self.columns.len().max(1);
        let rows_per_page = PAGE_BITS / self.columns.len().max(1);
        let pages = wanted.min(allowed).clamp(1, HASHES).div_ceil(rows_per_page);
        let shape = Shape { rows: (pages * rows_per_page) as u32, chunks: self.chunks as u32 };

        let begin = out.len();
        out.resize(begin + pages * PAGE_BYTES, 0);
        let table = &mut out[begin..];
        for (column, words) in self.columns.iter().enumerate() {
            for (index, mut word) in words.iter().copied().enumerate() {
                while word != 0 {
                    let (page, first) = shape.locate(index as u32 * 64 + word.trailing_zeros());
                    table[page * PAGE_BYTES + (first + column) / 8] |= 1 << ((first + column) % 8);
                    word &= word - 1;
                }
            }
        }
        let (pages, _) = table.as_chunks_mut::<PAGE_BYTES>();
        for (number, page) in pages.iter_mut().enumerate() {
            let (bits, sum) = page.split_at_mut(PAGE_BITS / 8);
            sum.copy_from_slice(&checksum(number, bits));
        }
        shape
    }
}

/// The hashes that a chunk has if it contains all `needles`, those of the most selective rule first.
pub(super) fn probes<'a>(needles: impl Iterator<Item = &'a [u8]>) -> Vec<u32> {
    let mut probes = Vec::new();
    for needle in needles {
        hashes(needle, |rule, hash| probes.push((rule, hash)));
        probes.sort_unstable_by_key(|&(rule, hash)| (hash, rule));
        probes.dedup_by_key(|(_, hash)| *hash);
        probes.sort_unstable();
        probes.truncate(PROBES);
    }
    probes.into_iter().map(|(_, hash)| hash).collect()
}

/// Calls `each` with the rule's index and each hash of each selected gram. It may skip a gram that repeats.
fn hashes(text: &[u8], mut each: impl FnMut(usize, u32)) {
    // The last eight bytes, which decide all grams that end here. Line feeds are in no gram.
    let mut window = u64::from_ne_bytes([b'\n'; 8]);
    let mut kinds = LINE_END * 0xff;
    let mut recent = [window; 1 << RECENT_BITS];

    for &byte in text {
        window = window << 8 | u64::from(byte.to_ascii_lowercase());
        kinds = (kinds << 1 & !(DIGIT | NOT_OF_NAMES | LINE_END | LATE_LETTER)) | KINDS[usize::from(byte)];

        let slot = (window.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - RECENT_BITS)) as usize;
        if recent[slot] == window {
            continue;
        }
        recent[slot] = window;

        for (index, rule) in RULES.iter().enumerate() {
            let forbidden = (u32::from(rule.not_digits) * DIGIT)
                | (u32::from(rule.of_names) * NOT_OF_NAMES)
                | (((1 << rule.length) - 1) * LINE_END);
            let needed = u32::from(rule.late_letter) * LATE_LETTER;
            if kinds & forbidden == 0 && (needed == 0 || kinds & needed != 0) {
                let hash = mix(window & u64::MAX >> (64 - 8 * rule.length));
                (0..rule.bits).for_each(|bit| each(index, (hash >> (bit * HASH_BITS)) as u32 % HASHES as u32));
            }
        }
    }
}

/// Files depend on this hash, so it cannot be a library's, which may change.
fn mix(gram: u64) -> u64 {
    let product = u128::from(gram ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
    (product >> 64) as u64 ^ product as u64
}

#[cfg(test)]
mod tests {
    use pintle_base::rng;

    use super::*;

    fn build(chunks: &[Vec<u8>]) -> (Shape, Vec<u8>) {
        let (mut builder, mut table) = (Builder::default(), Vec::new());
        chunks.iter().for_each(|text| builder.add_chunk(text));
        (builder.finish(&mut table), table)
    }

    fn ask((shape, table): &(Shape, Vec<u8>), needle: &[u8]) -> Vec<usize> {
        let page = |number: usize| table[number * PAGE_BYTES..][..PAGE_BYTES].try_into().ok();
        let candidates = shape.candidates(&probes([needle].into_iter()), page);
        (0..shape.chunks as usize).filter(|chunk| candidates.contains(*chunk)).collect()
    }

    #[test]
    fn no_part_of_a_line_is_excluded_in_any_case() {
        rng::seed(1);
        let letters = b"abcXYZ0189.-=\": \xc3\0";
        for count in [1, 3, 64, 70] {
            let text = |_| (0..2000).map(|_| letters[rng::below(letters.len() as u64) as usize]).collect();
            let chunks: Vec<Vec<u8>> = (0..count).map(text).collect();
            let filter = build(&chunks);
            for _ in 0..500 {
                let (chunk, begin) = (rng::below(count) as usize, rng::below(1980) as usize);
                let needle = chunks[chunk][begin..][..rng::below(20) as usize].to_ascii_uppercase();
                assert!(ask(&filter, &needle).contains(&chunk), "{needle:?}");
            }
        }
    }

    #[test]
    fn ids_and_words_exclude_nearly_all_other_chunks() {
        rng::seed(2);
        let line = |_| {
            let (id, address, took) = (rng::u64(), rng::below(250), rng::below(900));
            format!(
                "level=info msg=\"the request was served\" client=10.0.3.{address} took={took}ms request={id:016x}\n"
            )
        };
        let mut chunks: Vec<Vec<u8>> = (0..8).map(|_| (0..2000).map(line).collect::<String>().into()).collect();
        chunks[5].extend(b"OutOfMemoryError x509 00c0ffee12345678\n");
        let mut filter = build(&chunks);
        for needle in ["ofmemory", "Error", "X509", "00c0ffee12345678"] {
            assert_eq!(ask(&filter, needle.as_bytes()), [5], "{needle}");
        }
        let passed: usize = (0..200).map(|_| ask(&filter, format!("{:016x}", rng::u64()).as_bytes()).len()).sum();
        assert!(passed < 8, "{passed} of 1600");
        filter.1.fill(0);
        assert_eq!(ask(&filter, b"absent").len(), 8, "damaged pages exclude nothing");
    }

    #[test]
    fn the_hashes_are_those_of_files_that_exist() {
        assert_eq!(probes([&b"Pintle=12"[..]].into_iter()).iter().sum::<u32>(), 11_141_193);
    }
}
