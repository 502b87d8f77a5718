//! Creates the mount points of volumes that a container mounts inside a ConfigMap, Secret or other projected volume.
//! The runtime cannot, because it mounts those read-only.

use std::fs;
use std::io;
use std::path::Path;

use super::ReadyMount;
use super::subpath::check_relative;

/// Creates a file or directory in `outer` for each of `mounts` that lies directly in it.
pub(super) fn create_mount_points(outer: &ReadyMount, mounts: &[ReadyMount]) -> io::Result<()> {
    let inner: Vec<&ReadyMount> = mounts.iter().filter(|mount| path_in(mount, outer).is_some()).collect();
    for mount in &inner {
        let Some(relative) = path_in(mount, outer) else { continue };
        if inner.iter().any(|between| path_in(mount, between).is_some()) {
            continue;
        }

        let point = outer.host_path.join(relative);
        if point.exists() {
            continue;
        }
        // Each update replaces the volume's own directories, which would silently detach a mount in them.
        if relative.iter().next().is_some_and(|name| outer.host_path.join(name).is_symlink()) {
            let path = &mount.container_path;
            let text = format!("{path} is in a directory of the volume's own files; choose another mountPath");
            return Err(io::Error::other(text));
        }
        if mount.host_path.is_file() {
            fs::create_dir_all(point.parent().unwrap_or(&outer.host_path))?;
            fs::write(&point, "")?;
        } else {
            fs::create_dir_all(&point)?;
        }
    }
    Ok(())
}

/// The path of `mount` relative to `outer`, if it is below it.
fn path_in<'m>(mount: &'m ReadyMount, outer: &ReadyMount) -> Option<&'m Path> {
    let relative = Path::new(&mount.container_path).strip_prefix(&outer.container_path).ok()?;
    let is_below = !relative.as_os_str().is_empty() && check_relative(relative).is_ok();
    is_below.then_some(relative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_created_only_directly_inside() {
        let host = tempfile::tempdir().expect("directory");
        let volume = host.path().join("volume");
        fs::create_dir(&volume).expect("mkdir");
        fs::write(volume.join("key"), "kept").expect("write");
        fs::write(host.path().join("file"), "").expect("write");
        let mount = |path: &str, source: &str| ReadyMount {
            container_path: path.to_owned(),
            host_path: host.path().join(source),
            ..ReadyMount::default()
        };
        let mounts = [
            mount("/app/", "volume"),
            mount("/app/certs/site", "."),
            mount("/app/certs/site/deeper", "."),
            mount("/app/conf/one", "file"),
            mount("/app/key", "file"),
            mount("/app/../escaped", "."),
            mount("/application", "."),
        ];

        create_mount_points(&mounts[0], &mounts).expect("created");
        assert!(volume.join("certs/site").is_dir() && !volume.join("certs/site/deeper").exists());
        assert!(volume.join("conf/one").is_file());
        assert_eq!(fs::read_to_string(volume.join("key")).expect("read"), "kept");
        assert_eq!(fs::read_dir(&volume).expect("list").count(), 3);
        assert!(!host.path().join("escaped").exists());
    }

    #[test]
    fn mount_point_among_projected_files_is_refused_by_name() {
        let volume = tempfile::tempdir().expect("directory");
        fs::create_dir_all(volume.path().join("..data/conf")).expect("mkdir");
        std::os::unix::fs::symlink("..data/conf", volume.path().join("conf")).expect("link");
        let mount = |path: &str| ReadyMount {
            container_path: path.to_owned(),
            host_path: volume.path().to_owned(),
            ..ReadyMount::default()
        };
        let mounts = [mount("/app"), mount("/app/conf/more")];

        let error = create_mount_points(&mounts[0], &mounts).expect_err("refused");
        assert!(error.to_string().starts_with("/app/conf/more is in a directory"), "{error}");
    }
}
