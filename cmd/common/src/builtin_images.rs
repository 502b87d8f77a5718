//! Builds and loads the two images that need no registry: the sandbox image and a busybox for examples.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_node::images::{Entry, ImageSpec, archive};
use pintle_node::runtime::{CriRuntime, Runtime as _};

/// The image for examples and tests: Debian's static busybox with a link for each applet.
pub const BUSYBOX_IMAGE: &str = "pintle.local/busybox:1";
const BUSYBOX: &str = "/bin/busybox";

/// Whether the containerd at `socket` responds.
pub async fn is_serving(socket: &Path) -> bool {
    CriRuntime::new(socket).version().await.is_ok()
}

/// Loads the sandbox image and the example image, unless they are there.
pub async fn load_builtin(socket: &Path) -> Result<()> {
    if !is_present(socket, pintle_node::images::PAUSE_IMAGE).await? {
        let archive = socket.with_file_name("pause.tar");
        pintle_node::images::write_pause(&archive).context("build the sandbox image")?;
        load(socket, &archive).await?;
    }
    load_example(socket).await.map(drop)
}

/// Loads the example image unless it is there. False if the machine has no static busybox to build it from.
pub async fn load_example(socket: &Path) -> Result<bool> {
    if is_present(socket, BUSYBOX_IMAGE).await? {
        return Ok(true);
    }
    if !fs::read(BUSYBOX).is_ok_and(|binary| is_static(&binary)) {
        return Ok(false);
    }
    let archive = socket.with_file_name("pintle-busybox.tar");
    write_busybox(&archive)?;
    load(socket, &archive).await.map(|()| true)
}

async fn is_present(socket: &Path, name: &str) -> Result<bool> {
    Ok(CriRuntime::new(socket).image(name).await.with_context(|| format!("look for image {name}"))?.is_some())
}

/// Whether a 64-bit little-endian ELF file needs no dynamic loader. Debian's package `busybox` needs one, and an image
/// of that file alone could not start.
fn is_static(elf: &[u8]) -> bool {
    const PT_INTERP: u32 = 3;
    fn at<const N: usize>(elf: &[u8], offset: usize) -> Option<[u8; N]> {
        elf.get(offset..)?.first_chunk().copied()
    }
    let segment_types = || {
        let table = usize::try_from(u64::from_le_bytes(at(elf, 0x20)?)).ok()?;
        let (size, count) = (u16::from_le_bytes(at(elf, 0x36)?), u16::from_le_bytes(at(elf, 0x38)?));
        let offsets = (0..count).map(|index| table.checked_add(usize::from(index) * usize::from(size)));
        offsets.map(|offset| at(elf, offset?).map(u32::from_le_bytes)).collect::<Option<Vec<_>>>()
    };
    elf.starts_with(b"\x7fELF\x02\x01") && segment_types().is_some_and(|types| !types.contains(&PT_INTERP))
}

async fn load(socket: &Path, archive: &Path) -> Result<()> {
    let imported = pintle_node::images::import(socket, archive).await;
    fs::remove_file(archive).with_context(|| format!("remove {}", archive.display()))?;
    imported.with_context(|| format!("import {}", archive.display()))
}

/// Writes the example image: the static busybox, a link for each applet, and the directories programs expect.
fn write_busybox(path: &Path) -> Result<()> {
    let listing = crate::host::run(BUSYBOX, &["--list"])?;
    let mut entries = vec![
        Entry::Directory { path: "bin".into(), mode: 0o755 },
        Entry::File { path: "bin/busybox".into(), mode: 0o755, source: BUSYBOX.into() },
    ];
    let applets = listing.lines().filter(|name| !name.is_empty() && !name.contains('/') && *name != "busybox");
    entries.extend(applets.map(|name| Entry::Symlink { path: format!("bin/{name}"), target: "busybox".into() }));
    for (directory, mode) in
        [("etc", 0o755), ("home", 0o755), ("root", 0o700), ("tmp", 0o1777), ("var", 0o755), ("www", 0o755)]
    {
        entries.push(Entry::Directory { path: directory.into(), mode });
    }
    let accounts = b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/home:/bin/false\n".to_vec();
    entries.push(Entry::Data { path: "etc/passwd".into(), mode: 0o644, data: accounts });
    entries.push(Entry::Data {
        path: "etc/group".into(),
        mode: 0o644,
        data: b"root:x:0:\nnogroup:x:65534:\n".to_vec(),
    });
    let spec = ImageSpec {
        name: BUSYBOX_IMAGE.to_owned(),
        command: vec!["sh".into()],
        environment: vec!["PATH=/bin".into()],
        ..ImageSpec::default()
    };
    archive::write(path, &spec, entries).context("build the busybox image")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_static_binary_can_be_an_image() {
        assert!(is_static(&fs::read(BUSYBOX).expect("make setup installs a static busybox")));
        let dynamic = fs::read("/bin/sh").expect("a shell");
        assert!(!is_static(&dynamic) && !is_static(&dynamic[..70]) && !is_static(b"#!/bin/sh\n"));
    }
}
