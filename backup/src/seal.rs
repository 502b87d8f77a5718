//! Authenticated encryption of a stream, by the STREAM construction with ChaCha20-Poly1305.
//!
//! ```text
//! magic (16) | salt (32) | key check (16) | chunk … | last chunk
//! ```
//!
//! A chunk is [`CHUNK`] bytes and a tag; the last one is shorter, and may be only a tag. Its nonce is its number and a
//! flag for the last one, so no chunk can be changed, moved, dropped or added. The random salt gives each file its own
//! key. The salt begins with the id of the secret and a checksum of that id, except in files of releases up to
//! `98433dc5`.
//!
//! Always holds: a reader returns only authenticated bytes, and reports the end only after the last chunk.

use std::io::{self, ErrorKind, Read, Write};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};

use crate::Secret;
use crate::secret::{ID_BYTES, short_hash};

/// The prefix that files of every format version start with.
pub(crate) const FAMILY: &[u8] = b"pintle-backup/";
const MAGIC: &[u8; 16] = b"pintle-backup/1\n";
const SALT: usize = 32;
const CHECK: usize = 16;
const CHUNK: usize = 64 << 10;
const TAG: usize = 16;

/// Internal. The cause of a `PermissionDenied` for a file that names its secret.
#[derive(Debug, thiserror::Error)]
#[error(
    "the secret does not fit: the file needs the one with the ID {needed}, not {given}, so it is from another cluster \
     or the secret was rotated"
)]
pub struct OtherSecret {
    needed: String,
    given: String,
}

struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    fn new(secret: &Secret, salt: &[u8]) -> io::Result<Self> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &secret.subkey(b"key", salt)).map_err(io::Error::other)?;
        Ok(Self { key: LessSafeKey::new(key), chunks: 0 })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.chunks.to_be_bytes());
        nonce[11] = u8::from(is_last);
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

pub(crate) struct Sealer<W> {
    sink: W,
    cipher: Cipher,
    chunk: Vec<u8>,
}

impl<W: Write> Sealer<W> {
    pub fn new(mut sink: W, secret: &Secret) -> io::Result<Self> {
        let mut salt = [0; SALT];
        SystemRandom::new().fill(&mut salt).map_err(io::Error::other)?;
        let id = secret.id_bytes();
        salt[..2 * ID_BYTES].copy_from_slice(&[id, short_hash(&id)].concat());

        sink.write_all(&[&MAGIC[..], &salt, &secret.subkey(b"check", &salt)[..CHECK]].concat())?;
        Ok(Self { sink, cipher: Cipher::new(secret, &salt)?, chunk: Vec::new() })
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.seal(true)?;
        Ok(self.sink)
    }

    fn seal(&mut self, is_last: bool) -> io::Result<()> {
        let nonce = self.cipher.next_nonce(is_last);
        self.cipher.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut self.chunk).map_err(io::Error::other)?;
        let written = self.sink.write_all(&self.chunk);
        self.chunk.clear();
        written
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(CHUNK - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() == CHUNK {
            self.seal(false)?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

pub(crate) struct Opener<R> {
    source: R,
    cipher: Cipher,
    chunk: io::Cursor<Vec<u8>>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Reading,
    Ended,
    Failed,
}

impl<R: Read> Opener<R> {
    pub fn new(mut source: R, secret: &Secret) -> io::Result<Self> {
        let mut header = Vec::new();
        source.by_ref().take((MAGIC.len() + SALT + CHECK) as u64).read_to_end(&mut header)?;
        if !header.starts_with(FAMILY) {
            return Err(invalid("this is not a pintle backup"));
        }
        if header.len() < MAGIC.len() + SALT + CHECK {
            return Err(damaged());
        }
        let (magic, rest) = header.split_at(MAGIC.len());
        let (salt, check) = rest.split_at(SALT);
        if magic != MAGIC {
            return Err(invalid("the backup has a newer format; use the version of pintle that wrote it"));
        }

        let fitting = secret.candidates().find(|candidate| *check == candidate.subkey(b"check", salt)[..CHECK]);
        let fitting = fitting.ok_or_else(|| mismatch(secret, salt))?;
        Ok(Self { source, cipher: Cipher::new(&fitting, salt)?, chunk: io::Cursor::default(), state: State::Reading })
    }

    fn open_next(&mut self) -> io::Result<()> {
        self.state = State::Failed;
        let mut chunk = std::mem::take(&mut self.chunk).into_inner();
        chunk.clear();
        self.source.by_ref().take((CHUNK + TAG) as u64).read_to_end(&mut chunk)?;
        let is_last = chunk.len() < CHUNK + TAG;
        let nonce = self.cipher.next_nonce(is_last);
        let length = self.cipher.key.open_in_place(nonce, Aad::empty(), &mut chunk).map_err(|_| damaged())?.len();
        chunk.truncate(length);
        self.chunk = io::Cursor::new(chunk);
        self.state = if is_last { State::Ended } else { State::Reading };
        Ok(())
    }
}

impl<R: Read> Read for Opener<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (self.chunk.read(buffer)?, self.state) {
                (0, State::Reading) if !buffer.is_empty() => self.open_next()?,
                (0, State::Failed) => return Err(damaged()),
                (count, _) => return Ok(count),
            }
        }
    }
}

/// The error for a file with this `salt` whose key check fails.
fn mismatch(secret: &Secret, salt: &[u8]) -> io::Error {
    let (id, rest) = salt.split_at(ID_BYTES);
    if !rest.starts_with(&short_hash(id)) {
        let text = "the secret does not fit: it is wrong, or the backup is from another cluster or before a rotation";
        return io::Error::new(ErrorKind::PermissionDenied, text);
    }
    if secret.candidates().any(|candidate| candidate.id_bytes() == id) {
        return damaged();
    }
    io::Error::new(ErrorKind::PermissionDenied, OtherSecret { needed: hex::encode(id), given: secret.id() })
}

pub(crate) fn damaged() -> io::Error {
    invalid("the backup is truncated or was modified")
}

fn invalid(text: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: usize = MAGIC.len() + SALT + CHECK;

    fn sealed(plain: &[u8]) -> Vec<u8> {
        let mut sealer = Sealer::new(Vec::new(), &Secret::derive(b"a")).expect("begins");
        sealer.write_all(plain).expect("writes");
        sealer.finish().expect("ends")
    }

    fn opened(file: &[u8], key: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        Opener::new(file, &Secret::derive(key))?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn every_length_round_trips() {
        for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            assert!(opened(&sealed(&plain), b"a").expect("opens") == plain, "{length}");
        }
    }

    #[test]
    fn a_file_that_is_cut_changed_or_extended_is_refused() {
        let small = sealed(b"some bytes");
        for at in 0..small.len() {
            assert!(opened(&small[..at], b"a").is_err(), "cut at {at}");
            let mut changed = small.clone();
            changed[at] ^= 1;
            assert!(opened(&changed, b"a").is_err(), "changed at {at}");
        }
        assert!(opened(&[&small[..], b"x"].concat(), b"a").is_err());

        let large = sealed(&[vec![1; CHUNK], vec![2; CHUNK]].concat());
        let (header, chunks) = large.split_at(HEADER);
        let chunks: Vec<&[u8]> = chunks.chunks(CHUNK + TAG).collect();
        for order in [&[0][..], &[0, 1], &[0, 2], &[1, 0, 2], &[0, 1, 2, 2]] {
            let file: Vec<u8> = order.iter().fold(header.to_vec(), |file, at| [&file, chunks[*at]].concat());
            assert!(opened(&file, b"a").is_err(), "{order:?}");
        }
    }

    #[test]
    fn fallback_opens_files_and_never_encrypts() {
        let mut secret = Secret::derive(b"b");
        secret.add_fallback(&Secret::derive(b"a"));
        assert!(Opener::new(&sealed(b"old")[..], &secret).is_ok());

        let file = Sealer::new(Vec::new(), &secret).and_then(Sealer::finish).expect("sealed");
        let error = opened(&file, b"a").expect_err("refused").to_string();
        assert!(error.contains(&format!("with the ID {}", secret.id())), "{error}");
    }

    #[test]
    fn damaged_header_never_names_another_secret() {
        for at in 0..HEADER {
            let mut file = sealed(b"x");
            file[at] ^= 1;
            assert!(opened(&file, b"a").expect_err("refused").downcast::<OtherSecret>().is_err(), "changed at {at}");
        }
    }

    #[test]
    fn a_wrong_secret_is_distinguished_from_damage() {
        assert_eq!(opened(&sealed(b"x"), b"b").expect_err("refused").kind(), ErrorKind::PermissionDenied);
    }
}
