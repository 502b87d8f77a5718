//! Reads hand-edited text files, such as configuration, tokens and certificates, which editors and shells save in
//! several encodings.
//!
//! Always holds: a file with a byte order mark (BOM) is decoded accordingly. A file without one must be UTF-8, or is
//! rejected with the cause and a remedy. The encoding is never guessed.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Size limit of a text file. It keeps a device or a database, named by mistake, out of memory.
pub const MOST_BYTES: u64 = 16 << 20;

/// Why a file cannot be read. The messages never quote the file, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the file is larger than {MOST_BYTES} bytes; is it the right one?")]
    TooLarge,
    #[error("the file is in {found}; save it as UTF-8")]
    Encoding { found: &'static str },
    #[error("line {line} is not UTF-8: the file is in another encoding, or it is no text; save it as UTF-8")]
    NotUtf8 { line: usize },
    #[error("line {line} is not UTF-16, although the file begins with its byte order mark; save it as UTF-8")]
    NotUtf16 { line: usize },
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        match error {
            TextError::Read(source) => source,
            _ => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// Reads a whole text file without its byte order mark.
pub fn read(path: &Path) -> Result<String, TextError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MOST_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MOST_BYTES {
        return Err(TextError::TooLarge);
    }
    decode(bytes)
}

/// The text of a file's bytes, without its byte order mark.
pub fn decode(bytes: Vec<u8>) -> Result<String, TextError> {
    match bytes[..] {
        // This could also be UTF-16 that starts with a NUL, but no text does.
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError::Encoding { found: "UTF-32" }),
        [0xff, 0xfe, ref rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, ref rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, ref rest @ ..] => utf8(rest.to_vec()),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextError> {
    // ASCII in UTF-16 has a NUL in each character, and is valid UTF-8.
    if bytes.iter().take(2).filter(|byte| **byte == 0).count() == 1 {
        return Err(TextError::Encoding { found: "UTF-16 without a byte order mark" });
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        TextError::NotUtf8 { line: valid.iter().filter(|byte| **byte == b'\n').count() + 1 }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(bytes.len());
    for read in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(read.map_err(|_| not_utf16(&text))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(not_utf16(&text)) }
}

fn not_utf16(before: &str) -> TextError {
    TextError::NotUtf16 { line: before.matches('\n').count() + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: Zoë\nport: 1\n";

    fn utf16(unit: fn(u16) -> [u8; 2], text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_says_how_a_file_is_read() {
        for bytes in [
            TEXT.as_bytes().to_vec(),
            format!("\u{feff}{TEXT}").into_bytes(),
            utf16(u16::to_le_bytes, &format!("\u{feff}{TEXT}")),
            utf16(u16::to_be_bytes, &format!("\u{feff}{TEXT}")),
        ] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
        assert_eq!(decode(Vec::new()).unwrap(), "");
    }

    #[track_caller]
    fn check(bytes: impl Into<Vec<u8>>, cause: &str) {
        let error = decode(bytes.into()).unwrap_err().to_string();
        assert!(error.contains(cause) && error.ends_with("save it as UTF-8"), "{error}");
    }

    #[test]
    fn other_files_are_refused_with_the_cause() {
        check(utf16(u16::to_le_bytes, TEXT), "UTF-16 without a byte order mark");
        check(utf16(u16::to_be_bytes, TEXT), "UTF-16 without a byte order mark");
        check(b"\xff\xfe\0\0n\0\0\0", "UTF-32");
        check(b"port: 1\nname: Zo\xeb\n", "line 2 is not UTF-8");
        check(b"\xff\xfea\0\n\0b", "line 2 is not UTF-16");
        check(b"\xff\xfea\0\0\xd8", "line 1 is not UTF-16");
    }

    #[test]
    fn what_never_ends_is_not_read_to_its_end() {
        assert!(matches!(read(Path::new("/dev/zero")), Err(TextError::TooLarge)));
    }
}
