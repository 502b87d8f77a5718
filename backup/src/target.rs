//! Backup targets, which store files by name: a directory or an S3 bucket.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::Bucket;

#[derive(Clone)]
#[non_exhaustive]
pub enum Target {
    Directory(PathBuf),
    S3(Box<Bucket>),
}

/// A file in a target.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Relative to the target.
    pub name: String,
    pub size: u64,
}

impl Target {
    /// The files directly in `directory`, which is empty or ends with a slash. A missing directory has none.
    pub async fn list(&self, directory: &str) -> io::Result<Vec<Entry>> {
        match self {
            Self::Directory(root) => {
                let (root, directory) = (root.clone(), directory.to_owned());
                tokio::task::spawn_blocking(move || list_directory(&root, &directory)).await?
            }
            Self::S3(bucket) => bucket.list(directory).await,
        }
    }

    /// The content of a small file.
    pub async fn read(&self, name: &str) -> io::Result<Bytes> {
        match self {
            Self::Directory(root) => tokio::fs::read(root.join(name)).await.map(Bytes::from),
            Self::S3(bucket) => bucket.read(name).await,
        }
    }

    /// Returns a local path of the file. A file in a bucket is first downloaded to `spare`, and `progress` gets the
    /// bytes so far.
    pub async fn fetch(&self, name: &str, spare: &Path, progress: &(dyn Fn(u64) + Sync)) -> io::Result<PathBuf> {
        match self {
            Self::Directory(root) => Ok(root.join(name)),
            Self::S3(bucket) => bucket.download(name, spare, progress).await.map(|()| spare.to_owned()),
        }
    }

    /// Deletes a file. Succeeds if it is already gone.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Directory(root) => match tokio::fs::remove_file(root.join(name)).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed,
            },
            Self::S3(bucket) => bucket.delete(name).await,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(bucket) => bucket.fmt(f),
        }
    }
}

fn list_directory(root: &Path, directory: &str) -> io::Result<Vec<Entry>> {
    let files = match std::fs::read_dir(root.join(directory)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut entries = Vec::new();
    for file in files {
        let file = file?;
        // A file that was pruned meanwhile has no metadata.
        if let (Some(name), Ok(metadata)) = (file.file_name().to_str(), file.metadata())
            && !metadata.is_dir()
        {
            entries.push(Entry { name: format!("{directory}{name}"), size: metadata.len() });
        }
    }
    Ok(entries)
}
