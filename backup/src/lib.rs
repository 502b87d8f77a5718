//! Backup files and their storage targets. Knows nothing of the store or of Kubernetes.
//!
//! [`archive`] is the file format: a manifest and a payload, compressed, and encrypted with a [`Secret`]. [`name`]
//! defines the file names, [`retention`] decides which files expire, and [`changes`] supports point-in-time restores;
//! these three are pure. A [`Target`] is a directory or an S3 bucket.

pub mod archive;
pub mod changes;
#[doc(hidden)]
pub mod envelope;
pub mod name;
pub mod retention;
mod s3;
mod seal;
mod secret;
mod target;

pub use s3::{Bucket, BucketError, Credentials};
#[doc(hidden)]
pub use seal::OtherSecret;
pub use secret::{InvalidSecret, Secret};
pub use target::{Entry, Target};
