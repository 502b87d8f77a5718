//! A backup file: the length of the manifest (4 bytes, big endian), the manifest, and the payload; compressed with
//! zstd, then encrypted. Both directions stream, and block.

use std::io::{self, BufReader, Read, Write};

use crate::Secret;
use crate::seal::{self, Opener, Sealer};

/// Size limit of the manifest, which holds keys and configuration files. Far more than they ever need.
const MANIFEST_BYTES: u32 = 16 << 20;
/// The fastest level: a backup shares its machine with a running server.
const COMPRESSION: i32 = 1;

/// Whether a file that begins with these bytes is a backup, of any format version.
pub fn is_backup(beginning: &[u8]) -> bool {
    beginning.starts_with(seal::FAMILY)
}

/// Writes a backup's payload. The file is valid only after [`Writer::finish`].
pub struct Writer<W: Write>(zstd::Encoder<'static, Sealer<W>>);

impl<W: Write> Writer<W> {
    pub fn new(sink: W, secret: &Secret, manifest: &[u8]) -> io::Result<Self> {
        let length = u32::try_from(manifest.len()).ok().filter(|length| *length <= MANIFEST_BYTES);
        let length = length.ok_or_else(|| io::Error::other("the keys and configuration files exceed 16 MiB"))?;
        let mut encoder = zstd::Encoder::new(Sealer::new(sink, secret)?, COMPRESSION)?;
        encoder.write_all(&length.to_be_bytes())?;
        encoder.write_all(manifest)?;
        Ok(Self(encoder))
    }

    pub fn finish(self) -> io::Result<W> {
        self.0.finish()?.finish()
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Reads a backup's payload. The file is known to be complete only once it is read to its end.
pub struct Reader<R: Read>(zstd::Decoder<'static, BufReader<Opener<R>>>);

impl<R: Read> Reader<R> {
    /// Opens a backup, and returns its manifest and the reader.
    ///
    /// # Errors
    /// `PermissionDenied` if the secret is wrong; `InvalidData` if the file is damaged or not a backup.
    pub fn new(source: R, secret: &Secret) -> io::Result<(Vec<u8>, Self)> {
        let mut decoder = zstd::Decoder::new(Opener::new(source, secret)?)?;
        let mut length = [0; 4];
        decoder.read_exact(&mut length)?;
        let length = Some(u32::from_be_bytes(length)).filter(|length| *length <= MANIFEST_BYTES);
        let mut manifest = vec![0; length.ok_or_else(seal::damaged)? as usize];
        decoder.read_exact(&mut manifest)?;
        Ok((manifest, Self(decoder)))
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &[u8]) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let (manifest, mut reader) = Reader::new(file, &Secret::derive(b"key"))?;
        let mut payload = Vec::new();
        reader.read_to_end(&mut payload)?;
        Ok((manifest, payload))
    }

    #[test]
    fn manifest_and_payload_come_back_and_nothing_shows_in_the_file() {
        let mut payload = vec![0; 200_000];
        pintle_base::rng::fill(&mut payload);
        let mut writer = Writer::new(Vec::new(), &Secret::derive(b"key"), b"PRIVATE KEY").expect("begins");
        writer.write_all(&payload).expect("writes");
        let file = writer.finish().expect("ends");
        assert!(is_backup(&file) && !file.windows(7).any(|window| window == b"PRIVATE"));
        assert!(read(&file).expect("reads") == (b"PRIVATE KEY".to_vec(), payload));
        assert!(read(&file[..file.len() - 1]).is_err());
    }

    /// Backups are kept for years: this file must stay readable.
    #[test]
    fn format_1_is_read() {
        let file = hex::decode(include_str!("archive-v1.hex").trim()).expect("hex");
        assert_eq!(read(&file).expect("reads"), (b"manifest".to_vec(), b"payload".to_vec()));
    }
}
