//! Turns a file, pipe or directory into an uncompressed tar file, which every version of `ctr` reads, once per node.
//!
//! Temporary files have no name, so an interrupted import leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::names::Format;

/// The largest list of images that is read, as in containerd.
const LISTING_BYTES: u64 = 20 << 20;
const BLOCK_BYTES: u64 = 512;
const EXPECTED: &str = "expected the output of `docker save`, or an OCI layout";

pub(super) struct Archive {
    file: File,
    /// Otherwise it is the user's file, which must not change.
    is_temporary: bool,
}

/// The file in an archive that lists its images.
pub(super) struct Listing {
    pub format: Format,
    pub document: Value,
    /// The offset after the archive's last entry.
    end: u64,
    /// The offset and size of each regular file that is small enough to be read, by path.
    files: BTreeMap<Vec<u8>, (u64, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Compression {
    None,
    Gzip,
    Zstd,
    /// A rarer format, which this program decompresses.
    External(&'static str),
}

impl Archive {
    /// Opens `path`, where `-` is standard input.
    pub fn open(path: &Path) -> Result<Self> {
        if path == Path::new("-") {
            ensure!(!io::stdin().is_terminal(), "it is a terminal; try: docker save IMAGE | pintle images import -");
            return Self::from_stream(io::stdin().lock());
        }
        if path.is_dir() {
            return Self::from_directory(path);
        }

        let mut file = File::open(path)?;
        if file.metadata()?.is_file() {
            if Compression::of(&read_magic(&mut file)?) == Compression::None {
                return Ok(Self { file, is_temporary: false });
            }
            file.rewind()?;
        }
        Self::from_stream(file)
    }

    /// A path under which other processes can open the archive while this value lives.
    pub fn path(&self) -> Result<PathBuf> {
        let process = std::fs::canonicalize("/proc/self").context("find this process in /proc")?;
        Ok(process.join(format!("fd/{}", self.file.as_raw_fd())))
    }

    /// Finds the listing that containerd will use: that of the OCI layout if there are both.
    pub fn listing(&mut self) -> Result<Listing> {
        let length = self.file.metadata()?.len();
        ensure!(length > 0, "it is empty; {EXPECTED}");
        self.file.rewind()?;

        let mut index = None;
        let mut manifest = None;
        let mut is_oci = false;
        let mut end = 0;
        let mut files = BTreeMap::new();
        for entry in tar::Archive::new(&self.file).entries_with_seek()? {
            // The library's error would quote binary data.
            let Ok(entry) = entry else { bail!("it is not a tar archive, or is damaged; {EXPECTED}") };
            end = entry.raw_file_position().saturating_add(entry.size());
            ensure!(end <= length, "it is truncated; save or copy it again");

            let name = entry.path_bytes().into_owned();
            let name = name.strip_prefix(b"./").unwrap_or(&name);
            if entry.header().entry_type().is_file() && entry.size() <= LISTING_BYTES {
                files.insert(name.to_vec(), (entry.raw_file_position(), entry.size()));
            }
            match name {
                b"oci-layout" => is_oci = true,
                b"index.json" => index = Some(read_json(entry)),
                b"manifest.json" => manifest = Some(read_json(entry)),
                _ => (),
            }
        }

        let (format, document) = if is_oci { (Format::Oci, index) } else { (Format::Docker, manifest) };
        let name = format.file_name();
        let document = document.with_context(|| format!("it has no {name}; {EXPECTED}"))?;
        let document = document.with_context(|| format!("parse {name}"))?;
        Ok(Listing { format, document, end: end.next_multiple_of(BLOCK_BYTES), files })
    }

    /// Returns the ids that the runtime may give these entries of the listing: the digest of each platform's
    /// configuration. An archive may leave out the files that tell them.
    pub fn image_ids(&self, listing: &Listing, mut entries: Vec<Value>) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        let mut visited = BTreeSet::new();
        while let Some(entry) = entries.pop() {
            let path = match listing.format {
                Format::Docker => entry["Config"].as_str().unwrap_or_default().to_owned(),
                Format::Oci => format!("blobs/{}", entry["digest"].as_str().unwrap_or_default().replace(':', "/")),
            };
            let Some(&(offset, size)) = listing.files.get(path.as_bytes()) else { continue };
            if !visited.insert(offset) {
                continue;
            }
            let mut content = vec![0; usize::try_from(size)?];
            self.file.read_exact_at(&mut content, offset)?;

            if listing.format == Format::Docker {
                ids.insert(format!("sha256:{}", hex::encode(Sha256::digest(&content))));
            } else {
                let manifest = read_json(content.as_slice()).with_context(|| format!("parse {path}"))?;
                ids.extend(manifest["config"]["digest"].as_str().map(str::to_owned));
                entries.extend(manifest["manifests"].as_array().into_iter().flatten().cloned());
            }
        }
        Ok(ids)
    }

    /// Appends a changed listing: of two entries with one name, the later one counts.
    pub fn replace_listing(&mut self, listing: &Listing) -> Result<()> {
        if !self.is_temporary {
            self.file.rewind()?;
            self.file = spool(&self.file)?;
            self.is_temporary = true;
        }
        self.file.set_len(listing.end)?;
        self.file.seek(SeekFrom::End(0))?;

        let text = listing.document.to_string();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(text.len() as u64);
        let mut builder = tar::Builder::new(&self.file);
        builder.append_data(&mut header, listing.format.file_name(), text.as_bytes()).map_err(copy_error)?;
        builder.finish().map_err(copy_error)
    }

    fn from_stream(mut input: impl Read) -> Result<Self> {
        let magic = read_magic(&mut input)?;
        let input = magic.as_slice().chain(input);
        let file = match Compression::of(&magic) {
            Compression::None => spool(input)?,
            Compression::Gzip => spool(flate2::read::MultiGzDecoder::new(input))?,
            Compression::Zstd => spool(zstd::Decoder::new(input)?)?,
            Compression::External(program) => decompress_with(program, spool(input)?)?,
        };
        Ok(Self { file, is_temporary: true })
    }

    fn from_directory(path: &Path) -> Result<Self> {
        ensure!(path.join("oci-layout").is_file(), "the directory has no file oci-layout; {EXPECTED}");
        let file = temporary_file()?;
        let pack = || {
            let mut builder = tar::Builder::new(BufWriter::new(&file));
            // containerd skips sparse entries.
            builder.sparse(false);
            for name in ["oci-layout", "index.json"] {
                builder.append_path_with_name(path.join(name), name)?;
            }
            builder.append_dir_all("blobs", path.join("blobs"))?;
            builder.into_inner()?.flush()
        };
        pack().map_err(copy_error).context("pack its index.json and blobs")?;
        Ok(Self { file, is_temporary: true })
    }
}

impl Compression {
    fn of(magic: &[u8]) -> Self {
        match magic {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second is a skippable frame, with which pzstd starts.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Self::Zstd,
            [0xfd, b'7', b'z', b'X'] => Self::External("xz"),
            [b'B', b'Z', b'h', b'1'..=b'9'] => Self::External("bzip2"),
            _ => Self::None,
        }
    }
}

fn read_magic(input: impl Read) -> io::Result<Vec<u8>> {
    let mut magic = Vec::new();
    input.take(4).read_to_end(&mut magic)?;
    Ok(magic)
}

fn read_json(input: impl Read) -> serde_json::Result<Value> {
    serde_json::from_reader(io::BufReader::new(input.take(LISTING_BYTES)))
}

fn decompress_with(program: &str, mut compressed: File) -> Result<File> {
    compressed.rewind()?;
    let file = temporary_file()?;
    let output = Command::new(program).arg("-dc").stdin(compressed).stdout(file.try_clone()?).output();
    let output = output.with_context(|| format!("run {program} to decompress it (is it installed?)"))?;
    ensure!(output.status.success(), "decompress it: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(file)
}

fn spool(mut input: impl Read) -> Result<File> {
    let mut file = temporary_file()?;
    io::copy(&mut input, &mut file).map_err(copy_error)?;
    Ok(file)
}

/// Images are large, and /tmp is often in memory.
fn temporary_directory() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

fn temporary_file() -> Result<File> {
    let directory = temporary_directory();
    tempfile::tempfile_in(&directory)
        .with_context(|| format!("create a temporary file in {} (TMPDIR names another directory)", directory.display()))
}

fn copy_error(error: io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            anyhow::anyhow!(
                "{} has no room for a copy; set TMPDIR to another directory",
                temporary_directory().display()
            )
        }
        ErrorKind::UnexpectedEof => anyhow::anyhow!("it is truncated; save or copy it again"),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tar_of(files: &[(&str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            builder.append_data(&mut header, name, text.as_bytes()).expect("append");
        }
        builder.into_inner().expect("finish")
    }

    fn listing(bytes: &[u8]) -> Result<Value> {
        Ok(Archive::from_stream(bytes)?.listing()?.document)
    }

    #[test]
    fn the_oci_index_of_a_compressed_archive_takes_precedence() {
        let archive = tar_of(&[("index.json", "1"), ("manifest.json", "2"), ("oci-layout", "{}")]);
        let compressed = zstd::encode_all(archive.as_slice(), 1).expect("compress");
        assert_eq!(listing(&compressed).expect("read"), json!(1));
    }

    #[test]
    fn image_ids_are_found_through_an_incomplete_and_circular_index() {
        let index = r#"{"manifests": [{"digest": "x:index"}, {"digest": "x:absent"}, {"digest": "x:image"}]}"#;
        let image = r#"{"config": {"digest": "x:id"}}"#;
        let files = [("oci-layout", "{}"), ("index.json", "{}"), ("blobs/x/index", index), ("blobs/x/image", image)];
        let mut archive = Archive::from_stream(tar_of(&files).as_slice()).expect("open");

        let listing = archive.listing().expect("read");
        let ids = archive.image_ids(&listing, vec![json!({ "digest": "x:index" })]).expect("read");
        assert_eq!(Vec::from_iter(ids), ["x:id"]);
    }

    #[test]
    fn bad_input_is_explained() {
        let check = |bytes: &[u8], want: &str| {
            let error = listing(bytes).expect_err(want).to_string();
            assert!(error.contains(want), "{error}");
        };
        check(b"", "is empty");
        check(&[b'x'; 2000], "not a tar archive");
        check(&[0x1f, 0x8b, 8, 0], "truncated");
        check(&tar_of(&[("layer", "content")])[..514], "truncated");
        check(&tar_of(&[("etc/passwd", "")]), "no manifest.json");
        check(&tar_of(&[("manifest.json", "[")]), "parse manifest.json");
    }

    #[test]
    fn replacing_the_listing_leaves_the_original_file_unchanged() {
        let original = tar_of(&[("manifest.json", "1")]);
        let file = tempfile::NamedTempFile::new().expect("create");
        std::fs::write(&file, &original).expect("write");

        let mut archive = Archive::open(file.path()).expect("open");
        let changed = Listing { document: json!(2), ..archive.listing().expect("read") };
        archive.replace_listing(&changed).expect("replace");

        assert_eq!(archive.listing().expect("read").document, json!(2));
        assert_eq!(std::fs::read(&file).expect("read"), original);
    }
}
