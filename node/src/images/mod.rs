//! Builds pintle's own images and imports them into the runtime, so that no registry is needed to start a pod.
//!
//! [`pause`] emits the pause binary, [`archive`] wraps one layer and its configuration into an image archive, and
//! [`import`] hands such a file to containerd.

pub mod archive;
mod pause;
pub(crate) mod unreachable;

use std::path::Path;

pub use archive::{BuildError, Entry, ImageSpec};

use crate::limits;
use crate::program::{self, ProgramError};

/// Name of the sandbox image. Its registry does not exist, so nothing can ever be pulled over it.
pub const PAUSE_IMAGE: &str = "pintle.local/pause:1";

/// Writes the archive of the sandbox image.
///
/// # Errors
/// [`BuildError`] if this CPU is unknown or the file cannot be written.
pub fn write_pause(path: &Path) -> Result<(), BuildError> {
    write_pause_as(path, PAUSE_IMAGE)
}

/// Writes the archive of the sandbox image under another name.
pub(crate) fn write_pause_as(path: &Path, name: &str) -> Result<(), BuildError> {
    let program = pause::program(std::env::consts::ARCH)
        .ok_or(BuildError::Architecture { architecture: std::env::consts::ARCH })?;
    let entries = vec![Entry::Data { path: "pause".into(), mode: 0o755, data: program }];
    let spec = ImageSpec { name: name.to_owned(), entrypoint: vec!["/pause".to_owned()], ..ImageSpec::default() };
    archive::write(path, &spec, entries)
}

/// Imports an image archive (docker or OCI layout) into the `k8s.io` namespace of the containerd at `socket`.
///
/// # Errors
/// [`ProgramError`] with the output of `ctr`, if containerd is unreachable or rejects the file.
pub async fn import(socket: &Path, archive: &Path) -> Result<(), ProgramError> {
    let socket = socket.to_string_lossy();
    let archive = archive.to_string_lossy();
    let args = ["--address", &socket, "--namespace", "k8s.io", "images", "import", &archive];
    program::run("ctr", &args, None, limits::IMAGE_IMPORT).await.map(|_| ())
}

/// Mounts an image at `target`, read-only, through the containerd at `socket`.
///
/// The mount is removed with the directory's other mounts; containerd drops its own record after a day.
///
/// # Errors
/// [`ProgramError`] with the output of `ctr`.
pub async fn mount(socket: &Path, reference: &str, target: &Path) -> Result<(), ProgramError> {
    let (socket, target) = (socket.to_string_lossy(), target.to_string_lossy());
    let run = async |args: &[&str]| {
        let args = [&["--address", &socket, "--namespace", "k8s.io", "images"], args].concat();
        program::run("ctr", &args, None, limits::PROGRAM).await
    };
    // A mount record from before a reboot would conflict. Usually there is none.
    if let Err(error) = run(&["unmount", "--rm", &target]).await {
        tracing::trace!(%error, "no earlier mount of an image");
    }
    run(&["mount", reference, &target]).await.map(|_| ())
}
