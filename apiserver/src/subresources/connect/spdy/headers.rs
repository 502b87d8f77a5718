//! Header blocks of SPDY/3.1: names and values, compressed. All blocks of one direction share a zlib stream, so each
//! has to be read, in order, wanted or not.

use std::collections::BTreeMap;

use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::TINFL_FLAG_HAS_MORE_INPUT;
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

use super::{Broken, dictionary};

/// What deflate looks back at; its length must be a power of two.
const WINDOW: usize = 32 * 1024;
/// Largest block, decompressed. Clients send three short headers.
const BLOCK_BYTES: usize = 16 * 1024;
/// Flag of the zlib header: a dictionary is named.
const NAMES_DICTIONARY: u8 = 0x20;

/// Values by lower-case name.
pub(in crate::subresources::connect) type Headers = BTreeMap<String, String>;

/// The zlib stream of one direction.
pub(super) struct Reader {
    inflate: Box<DecompressorOxide>,
    window: Vec<u8>,
    offset: usize,
    begun: bool,
}

impl Reader {
    pub fn new() -> Self {
        Self { inflate: Box::default(), window: Vec::new(), offset: 0, begun: false }
    }

    /// Decompresses and parses the next block.
    ///
    /// # Errors
    /// [`Broken`] for an invalid block, after which the zlib stream is unusable.
    pub fn read(&mut self, block: &[u8]) -> Result<Headers, Broken> {
        let block = if self.begun { block } else { self.begin(block)? };
        parse(&self.inflate(block)?).ok_or(Broken("malformed header block"))
    }

    /// Reads the zlib header, which stands before the first block only.
    fn begin<'a>(&mut self, block: &'a [u8]) -> Result<&'a [u8], Broken> {
        let (&[method, flags], rest) = block.split_first_chunk().ok_or(Broken("header block without a zlib header"))?;
        if method & 0x0f != 8 || u16::from_be_bytes([method, flags]) % 31 != 0 {
            return Err(Broken("header block is not of zlib"));
        }
        self.window = vec![0; WINDOW];
        self.begun = true;
        if flags & NAMES_DICTIONARY == 0 {
            return Ok(rest);
        }
        let (id, rest) = rest.split_first_chunk().ok_or(Broken("header block without its dictionary's name"))?;
        if u32::from_be_bytes(*id) != dictionary::ID {
            return Err(Broken("header block with another dictionary"));
        }
        let words = dictionary::bytes();
        self.window[..words.len()].copy_from_slice(&words);
        self.offset = words.len();
        Ok(rest)
    }

    fn inflate(&mut self, mut block: &[u8]) -> Result<Vec<u8>, Broken> {
        let mut out = Vec::new();
        loop {
            let (status, read, written) =
                decompress(&mut self.inflate, block, &mut self.window, self.offset, TINFL_FLAG_HAS_MORE_INPUT);
            out.extend_from_slice(&self.window[self.offset..self.offset + written]);
            self.offset = (self.offset + written) % WINDOW;
            block = &block[read..];
            if out.len() > BLOCK_BYTES {
                return Err(Broken("header block is too long"));
            }
            match status {
                TINFLStatus::NeedsMoreInput => return Ok(out),
                TINFLStatus::HasMoreOutput if read + written > 0 => (),
                _ => return Err(Broken("header block cannot be decompressed")),
            }
        }
    }
}

fn parse(plain: &[u8]) -> Option<Headers> {
    let mut rest = plain;
    let number = |rest: &mut &[u8]| {
        let (word, after) = rest.split_first_chunk()?;
        *rest = after;
        usize::try_from(u32::from_be_bytes(*word)).ok()
    };
    let count = number(&mut rest)?;
    let mut headers = Headers::new();
    let mut text = || {
        let length = number(&mut rest)?;
        let (text, after) = rest.split_at_checked(length)?;
        rest = after;
        String::from_utf8(text.to_vec()).ok()
    };
    // Each header takes at least eight bytes, so a false count fails at the end of the block.
    for _ in 0..count {
        let (name, value) = (text()?.to_ascii_lowercase(), text()?);
        headers.entry(name).or_insert(value);
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two blocks that spdystream sends for a forwarded connection: its `error` and its `data` stream.
    const OF_GO: [&str; 2] = [
        "78f9e3c6a7c202253a703a2b294a4dcc851625aca9a0808614cb45e01c60616061c0c0c0c0590489c64c50f2663400000000ffff",
        "826a26ac0ad57850499508000000ffff",
    ];

    fn headers(pairs: &[(&str, &str)]) -> Headers {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn header_blocks_of_real_clients_are_decoded_in_order() {
        let mut reader = Reader::new();
        let [first, second] = OF_GO.map(|text| hex::decode(text).expect("hex"));
        let want = |kind| headers(&[("port", "8080"), ("requestid", "0"), ("streamtype", kind)]);
        assert_eq!(reader.read(&first).expect("block"), want("error"));
        assert_eq!(reader.read(&second).expect("block"), want("data"));
        assert!(Reader::new().read(&second).is_err(), "a later block alone says nothing");
    }

    #[test]
    fn own_header_blocks_decode_as_empty() {
        let mut reader = Reader::new();
        for first in [true, false, false] {
            assert_eq!(reader.read(&pintle_wire::spdy::header_block(first, &[])).expect("block"), Headers::new());
        }
    }

    #[test]
    fn malicious_header_blocks_are_rejected() {
        let [good, _] = OF_GO.map(|text| hex::decode(text).expect("hex"));
        for length in 0..good.len() - 5 {
            assert!(Reader::new().read(&good[..length]).is_err(), "cut to {length}");
        }
        // Every single byte changed: an error or other headers, never a panic.
        for offset in 0..good.len() {
            let mut bad = good.clone();
            bad[offset] ^= 0x55;
            let _ = Reader::new().read(&bad);
        }
        let mut bomb = miniz_oxide::deflate::compress_to_vec_zlib(&vec![0; 10 << 20], 9);
        bomb.truncate(bomb.len() - 8);
        assert_eq!(Reader::new().read(&bomb), Err(Broken("header block is too long")));
    }

    #[test]
    fn incorrect_lengths_are_rejected() {
        for plain in [&[0xff; 4][..], &[0, 0, 0, 1], &[0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff, 1], &[0; 3]] {
            assert_eq!(parse(plain), None, "{plain:?}");
        }
    }
}
