//! Gives containerd the built-in sandbox image under the name that it expects, so that pods start without a registry.
//!
//! Invariants: an image that is present is never replaced; a failure is logged and leaves the pull to the runtime.

use std::path::Path;
use std::time::Duration;

use pintle_base::error::Chain;
use pintle_base::{clock, rng};
use tokio::sync::Mutex;

use super::{CriRuntime, Runtime, RuntimeError};
use crate::{blocking, images, limits, program, tree};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Poll interval for an imported image, which CRI learns of asynchronously.
const POLL: Duration = Duration::from_millis(20);

/// The state of one runtime's sandbox image. Locked during an import, so that only one runs.
#[derive(Default)]
pub(super) struct SandboxImage(Mutex<State>);

#[derive(Default)]
struct State {
    /// The name that the containerd with this pid expects, if its status does not say.
    name: Option<(Option<i32>, Option<String>)>,
    /// The last problem that was logged.
    warned: String,
}

impl SandboxImage {
    /// Imports the image if the runtime lacks it.
    pub(super) async fn ensure(&self, runtime: &CriRuntime) {
        let mut state = self.0.lock().await;
        let result = state.ensure(runtime).await;
        state.warn(result);
    }

    /// Imports the image that a failure of RunPodSandbox names. True if the call is worth repeating.
    pub(super) async fn recover(&self, runtime: &CriRuntime, error: &RuntimeError) -> bool {
        let (RuntimeError::Refused { message, .. }
        | RuntimeError::NotFound { message, .. }
        | RuntimeError::Unavailable { message, .. }) = error
        else {
            return false;
        };
        let Some(name) = name_in_error(message) else { return false };
        let mut state = self.0.lock().await;
        state.name = Some((daemon_pid(runtime.socket()).await, Some(name.to_owned())));
        let result = import_if_missing(runtime, name).await;
        let is_present = result.is_ok();
        state.warn(result);
        is_present
    }
}

impl State {
    async fn ensure(&mut self, runtime: &CriRuntime) -> Result<(), Error> {
        let version = runtime.version().await?;
        let reported = runtime.configuration().await?["sandboxImage"].as_str().map(str::to_owned);
        if !version.starts_with("containerd://") {
            return match &reported {
                Some(name) if runtime.image(name).await?.is_some() => Ok(()),
                _ => Err(format!("it can be imported into containerd only, and this is {version}").into()),
            };
        }
        let name = match reported {
            Some(name) => Some(name),
            None => self.configured_name(runtime.socket()).await,
        };
        import_if_missing(runtime, &name.ok_or("`containerd config dump` does not name the sandbox image")?).await
    }

    /// containerd 2 does not report the name over CRI.
    async fn configured_name(&mut self, socket: &Path) -> Option<String> {
        let pid = daemon_pid(socket).await;
        if let Some((_, name)) = self.name.as_ref().filter(|(known, _)| *known == pid) {
            return name.clone();
        }
        let command_line = match pid {
            Some(pid) => tokio::fs::read_to_string(format!("/proc/{pid}/cmdline")).await.ok(),
            None => None,
        };
        let file = command_line.as_deref().and_then(config_file);
        let arguments: Vec<&str> =
            file.into_iter().flat_map(|file| ["--config", file]).chain(["config", "dump"]).collect();
        let dump = program::run("containerd", &arguments, None, limits::PROGRAM).await.unwrap_or_default();
        self.name.insert((pid, name_in_dump(&dump).map(str::to_owned))).1.clone()
    }

    fn warn(&mut self, result: Result<(), Error>) {
        let error = result.err().map(|error| Chain(&*error).to_string()).unwrap_or_default();
        if !error.is_empty() && error != self.warned {
            tracing::warn!(error, "the built-in sandbox image was not imported; the runtime may have to pull its own");
        }
        self.warned = error;
    }
}

async fn import_if_missing(runtime: &CriRuntime, name: &str) -> Result<(), Error> {
    if runtime.image(name).await?.is_some() {
        return Ok(());
    }
    if name.contains('@') {
        return Err(format!("the runtime expects {name}, and no other image has that digest").into());
    }
    let directory = std::env::temp_dir().join(format!("pintle-pause-{}", rng::uuid()));
    tokio::fs::DirBuilder::new().mode(0o700).create(&directory).await?;
    let archive = directory.join("pause.tar");
    let import = async {
        let path = archive.clone();
        let name = name.to_owned();
        blocking::run(move || images::write_pause_as(&path, &name)).await?;
        images::import(runtime.socket(), &archive).await?;
        Ok::<_, Error>(())
    };
    let imported = import.await;
    blocking::run(move || tree::remove(&directory)).await.unwrap_or_default();
    imported?;
    let listed = async {
        while runtime.image(name).await?.is_none() {
            clock::sleep(POLL).await;
        }
        Ok::<_, Error>(())
    };
    clock::timeout(limits::RUNTIME_CALL, listed).await.map_err(|_| format!("CRI does not list {name}"))??;
    tracing::info!(name, "imported the built-in sandbox image");
    Ok(())
}

async fn daemon_pid(socket: &Path) -> Option<i32> {
    tokio::net::UnixStream::connect(socket).await.ok()?.peer_cred().ok()?.pid()
}

/// The configuration file in a command line of containerd, as /proc shows it.
fn config_file(command_line: &str) -> Option<&str> {
    let mut words = command_line.split('\0').flat_map(|word| word.splitn(2, '='));
    words.find(|word| matches!(*word, "--config" | "-config" | "-c"))?;
    words.next()
}

/// The value of `sandbox` in the table `pinned_images` of `containerd config dump`.
fn name_in_dump(dump: &str) -> Option<&str> {
    let table = dump.lines().map(str::trim).skip_while(|line| !line.ends_with(".pinned_images]")).skip(1);
    let value = table.take_while(|line| !line.starts_with('[')).find_map(|line| line.strip_prefix("sandbox = "))?;
    Some(value.trim_matches(['\'', '"'])).filter(|name| !name.is_empty())
}

fn name_in_error(message: &str) -> Option<&str> {
    // Other errors quote what a pod's author wrote, which must not name an image to import.
    let own = message.strip_prefix("failed to start sandbox \"").and_then(|rest| rest.split_once("\": "));
    let rest = own.map_or(message, |(_id, rest)| rest).strip_prefix("failed to get sandbox image \"")?;
    Some(rest.split_once('"')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_found_in_the_configuration_of_containerd_2() {
        let dump = "[plugins]\n  [plugins.'io.containerd.cri.v1.images']\n    sandbox = 'no'\n\n    \
                    [plugins.'io.containerd.cri.v1.images'.pinned_images]\n      sandbox = 'example.com/pause:3'\n";
        assert_eq!(name_in_dump(dump), Some("example.com/pause:3"));
        assert_eq!(name_in_dump("[a.pinned_images]\n[b]\nsandbox = 'no'\n"), None);
        let lines = ["containerd\0--config\0/a\0", "containerd\0-c=/a\0", "containerd\0--log-level\0info\0"];
        assert_eq!(lines.map(config_file), [Some("/a"), Some("/a"), None]);
    }

    #[test]
    fn only_a_failed_pull_of_the_sandbox_image_names_it() {
        let failure = "failed to get sandbox image \"example.com/pause:3\": failed to pull image";
        assert_eq!(name_in_error(failure), Some("example.com/pause:3"));
        assert_eq!(name_in_error(&format!("failed to start sandbox \"ab\": {failure}")), Some("example.com/pause:3"));
        assert_eq!(name_in_error(&format!("failed to start sandbox \"ab\": bad sysctl: {failure}")), None);
    }
}
