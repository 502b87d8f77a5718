//! Slices for the systemd cgroup driver.
//!
//! systemd may rewrite the cgroup files of its units at any time, so limits are set as unit properties. The slices are
//! transient units: nothing of them outlives a stop or a reboot.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use pintle_base::clock;
use pintle_base::error::Chain;

use super::{Cgroup, Hierarchy, Limits};
use crate::{blocking, limits, program, tree};

/// Poll interval for the cgroup of a starting slice.
const POLL: Duration = Duration::from_millis(10);

const DROP_IN: &str = "pintle.conf";

/// The test of sd_booted(3).
pub(super) async fn is_running() -> bool {
    tokio::fs::metadata("/run/systemd/system").await.is_ok_and(|found| found.is_dir())
}

/// Starts the slice with these limits, or changes the limits of the running slice.
pub(super) async fn apply(hierarchy: &Hierarchy, slice: &Cgroup, limits: &Limits) -> io::Result<()> {
    let (unit, properties) = (slice.unit(), limits.properties(hierarchy.unified));
    if hierarchy.has_cgroup(slice).await {
        return call(update(&unit, &properties)).await;
    }
    let name = unit.clone();
    blocking::run(move || drop_default_dependencies(&name)).await?;
    if let Err(error) = call(create(&unit, &properties)).await {
        // systemd refuses to create a unit that it still has loaded, or that has a unit file.
        let reused = async {
            call(["StartUnit", "ss", &unit, "replace"].map(str::to_owned).into()).await?;
            call(update(&unit, &properties)).await
        };
        reused.await.map_err(|_| error)?;
    }
    // The calls only queue a job.
    let started = async {
        while !hierarchy.has_cgroup(slice).await {
            clock::sleep(POLL).await;
        }
    };
    let late = |_| io::Error::other(format!("systemd did not start {unit}; see `systemctl status {unit}`"));
    clock::timeout(limits::PROGRAM, started).await.map_err(late)
}

/// Stops the slice and everything in it.
pub(super) async fn stop(slice: &Cgroup) -> io::Result<()> {
    let unit = slice.unit();
    // systemctl needs no D-Bus daemon, which may have stopped already during a shutdown.
    run("systemctl", &["stop", "--", &unit]).await?;
    blocking::run(move || remove_drop_ins(&unit)).await
}

fn remove_drop_ins(unit: &str) -> io::Result<()> {
    // An administrator's drop-ins stay, and their directory with them.
    let drop_ins = format!("/run/systemd/system/{unit}.d");
    let removals = [
        fs::remove_file(format!("{drop_ins}/{DROP_IN}")),
        fs::remove_dir(&drop_ins),
        // The properties of a slice that was not transient.
        tree::remove(Path::new(&format!("/run/systemd/system.control/{unit}.d"))),
    ];
    removals.into_iter().try_for_each(|removal| match removal {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty) => Ok(()),
        other => other,
    })
}

/// With default dependencies, a shutdown stops the slice and its containers while the agent is still terminating them.
///
/// This takes a drop-in: systemd adds them to a transient slice before it reads the properties of the call
/// (systemd issue 34407).
fn drop_default_dependencies(unit: &str) -> io::Result<()> {
    let directory = format!("/run/systemd/system/{unit}.d");
    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(format!("{directory}/{DROP_IN}"), "[Unit]\nDefaultDependencies=no\n"))
        .map_err(|error| io::Error::new(error.kind(), format!("write {directory}/{DROP_IN}: {error}")))
}

fn create(unit: &str, properties: &[(&str, u64)]) -> Vec<String> {
    let flags = [("MemoryAccounting", true), ("TasksAccounting", true)];
    let count = (flags.len() + properties.len()).to_string();
    let head = ["StartTransientUnit", "ssa(sv)a(sa(sv))", unit, "replace", &count].map(str::to_owned);
    let flags = flags.into_iter().flat_map(|(name, value)| [name.to_owned(), "b".to_owned(), value.to_string()]);
    // The last argument is an empty list of auxiliary units.
    head.into_iter().chain(flags).chain(numbers(properties)).chain(["0".to_owned()]).collect()
}

fn update(unit: &str, properties: &[(&str, u64)]) -> Vec<String> {
    // `true`: until the next boot only.
    let head = ["SetUnitProperties", "sba(sv)", unit, "true", &properties.len().to_string()].map(str::to_owned);
    head.into_iter().chain(numbers(properties)).collect()
}

fn numbers(properties: &[(&str, u64)]) -> impl Iterator<Item = String> {
    properties.iter().flat_map(|(name, value)| [(*name).to_owned(), "t".to_owned(), value.to_string()])
}

/// Calls a method of systemd's manager. `method` has its name, signature and arguments in busctl's notation.
async fn call(method: Vec<String>) -> io::Result<()> {
    let manager = ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];
    let mut arguments = vec!["--system", "call", "--"];
    arguments.extend(manager.into_iter().chain(method.iter().map(String::as_str)));
    run("busctl", &arguments).await
}

async fn run(command: &str, arguments: &[&str]) -> io::Result<()> {
    let output = program::run(command, arguments, None, limits::PROGRAM).await;
    output.map(drop).map_err(|error| io::Error::other(Chain(&error).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_in_the_notation_of_busctl() {
        let properties = [("CPUWeight", 39), ("MemoryMax", u64::MAX)];
        assert_eq!(
            create("a.slice", &properties).join(" "),
            "StartTransientUnit ssa(sv)a(sa(sv)) a.slice replace 4 MemoryAccounting b true TasksAccounting b true \
             CPUWeight t 39 MemoryMax t 18446744073709551615 0"
        );
        assert_eq!(
            update("a.slice", &properties[..1]).join(" "),
            "SetUnitProperties sba(sv) a.slice true 1 CPUWeight t 39"
        );
    }
}
