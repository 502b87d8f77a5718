//! The stopped server that a restore or an import writes to. It becomes a cluster of one, which the others then join.
//!
//! Invariant: nothing outside a temporary directory changes until the new data is complete, so no controller ever sees
//! a part of it.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Result;
use futures::future::join_all;
use nix::fcntl::Flock;
use pintle_backup::Target;
use pintle_base::clock;
use pintle_cluster::blocking::blocking;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::data_dir::{self, Scratch, Stamp};
use pintle_cluster::restore::{history, plan, snapshot};
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use pintle_common::progress::{Output, Progress};
use pintle_raft as raft;
use pintle_store::snapshot::RAFT_DIR;

use crate::backup;
use crate::bundle;
use crate::join::NewServerArgs;
use crate::server::{self, ServerConfig};
use crate::{init, member};

/// The state to install.
pub(super) struct Loaded {
    pub(super) snapshot: PathBuf,
    /// Without one, this machine must have the keys and the configuration.
    pub(super) bundle: Option<Bundle>,
    /// The cluster's id, if the source records it.
    pub(super) raft_cluster_id: Option<u64>,
    /// The directory or bucket that the backup came from.
    pub(super) target: Option<Target>,
}

pub(super) struct Destination<'a> {
    machine: &'a NewServerArgs,
    /// If it is not `server.yaml` in the machine's directory.
    config_file: Option<&'a Path>,
    pub(super) existing: Option<ServerConfig>,
    pub(super) data_dir: PathBuf,
    pub(super) scratch: Scratch,
    pub(super) progress: Progress,
    /// Last, so that it is released after the temporary directory is gone.
    _lock: Flock<File>,
}

impl<'a> Destination<'a> {
    pub(super) async fn open(machine: &'a NewServerArgs, config_file: Option<&'a Path>) -> Result<Self> {
        let path = config_file.map_or_else(|| machine.config_path(), Path::to_owned);
        let existing = machine.existing(&path)?;
        if config_file.is_some() && existing.is_none() {
            return Err(exit::with(Exit::NotFound, format!("there is no file {}", path.display())));
        }
        let data_dir = existing.as_ref().map_or_else(|| machine.data_dir(), |config| Ok(config.data_dir.clone()))?;
        pki::private_directory(&data_dir)?;
        let _lock = member::claim(&data_dir)
            .map_err(|error| exit::with(Exit::Conflict, format!("{error:#}; stop it first")))?;
        if let Some(config) = &existing {
            refuse_running_cluster(config).await?;
        }
        data_dir::undo_incomplete_restore(&data_dir)?;
        let (scratch, progress) = (Scratch::new(data_dir.join("restore"))?, Progress::new(Output::Text));
        Ok(Self { machine, config_file, existing, data_dir, scratch, progress, _lock })
    }

    /// Builds the new data, puts it in place, and prints the next steps.
    pub(super) async fn install(&self, loaded: Loaded) -> Result<()> {
        let config = self.replace_data(loaded).await.inspect_err(|_| self.progress.clear())?;
        println!("The cluster is ready to start, with {} as its only server.\n\nnext:", config.name);
        match self.config_file {
            Some(path) => println!("  pintle server --config {}", path.display()),
            None => init::print_start(&std::path::absolute(&self.machine.directory)?),
        }
        println!("  pintle token create --server");
        println!("  on each other server: pintle install --join {} --token TOKEN", config.myself()?.api);
        Ok(())
    }

    /// Returns the server's configuration.
    async fn replace_data(&self, loaded: Loaded) -> Result<ServerConfig> {
        let Loaded { snapshot, bundle, raft_cluster_id, target } = loaded;
        let (step, file) = (self.progress.begin("data"), snapshot.clone());
        let contents = self.progress.during(&step, blocking(move || snapshot::inspect(&file))).await?;
        let (config, keys) = match (&self.existing, &bundle) {
            (existing, Some(bundle)) => {
                let config = existing.clone().map_or_else(|| self.machine.config(bundle), Ok)?;
                bundle.check_keys(&config.pki_dir)?;
                bundle::check_settings(bundle, &config)?;
                (config, bundle.keys.clone())
            }
            (Some(config), None) => {
                let keys = Authority::load(&config.pki_dir)?;
                contents.check_ca(&keys, &config.pki_dir)?;
                (config.clone(), keys)
            }
            (None, None) => {
                let pki = self.pki_dir();
                let text = format!(
                    "this source holds no keys; copy the cluster's to {}, and run `pintle init`",
                    pki.display()
                );
                return Err(exit::with(Exit::Usage, text));
            }
        };
        // The old id, so that old servers recognize the new history and stop.
        let claimed = raft::claimed(&self.data_dir.join(RAFT_DIR)).ok().flatten().map(|(cluster_id, _)| cluster_id);
        let cluster_id = raft_cluster_id.or(claimed).unwrap_or(keys.cluster_id()?);
        let (staged, me) = (self.scratch.join("staged"), config.myself()?.to_peer());
        let recorded = self.highest_recorded_revision(&config, target).await;
        let (directory, bump) = (staged.clone(), plan::bump(contents.revision, recorded, clock::unix_seconds()));
        let restoring = blocking(move || snapshot::restore(&snapshot, &directory, cluster_id, me, bump));
        let restored = self.progress.during(&step, restoring).await?;
        Stamp::new(crate::VERSION, &keys)?.write(&staged)?;

        let aside = data_dir::replace(&self.data_dir, &staged, || {
            let directory = std::path::absolute(&self.machine.directory)?;
            if let Some(bundle) = &bundle {
                bundle.write_keys(&config.pki_dir)?;
            }
            if let (None, Some(bundle)) = (&self.existing, &bundle) {
                bundle.write_files(&directory)?;
            }
            if self.config_file.is_none() {
                init::write_files(&directory, &config)?;
                self.machine.record_address_choice()?;
            }
            Ok(())
        })?;
        self.progress.done(step, &format!("{} keys; revisions continue from {}", restored.keys, restored.revision));
        if let Some(aside) = aside {
            self.progress.note(&format!("The data from before the restore is in {}.", aside.display()));
        }
        self.warn_of_rotations(&contents, &Authority::load(&config.pki_dir)?);
        Ok(config)
    }

    fn warn_of_rotations(&self, contents: &snapshot::Contents, keys: &Authority) {
        let rotation = contents.rotation.as_ref();
        if rotation.map_or(0, |rotation| rotation.serial) < keys.keyring.serial {
            self.progress.note(
                "warning: keys were rotated after this data was saved, so its token Secrets may be rejected and old keys \
                 still in use; repeat each later `pintle rotate` once the cluster runs",
            );
        }
        if let Some(rotation) = rotation.filter(|rotation| !rotation.is_finished) {
            let key = rotation.kind;
            self.progress
                .note(&format!("warning: once the cluster runs, finish a rotation with `pintle rotate {key}`"));
        }
    }

    /// In `source` and in this server's backup directory. An unreadable one must not prevent a restore.
    async fn highest_recorded_revision(&self, config: &ServerConfig, source: Option<Target>) -> i64 {
        let mut highest = 0;
        for target in source.into_iter().chain([backup::local_target(config)]) {
            match history::highest_revision(&target).await {
                Ok(revision) => highest = highest.max(revision),
                Err(error) => self.progress.note(&format!("warning: {error:#}")),
            }
        }
        highest
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        self.existing.as_ref().map_or_else(|| self.machine.directory.join("pki"), |config| config.pki_dir.clone())
    }
}

/// Old servers with a majority would go on by themselves, and nodes would follow either cluster.
async fn refuse_running_cluster(config: &ServerConfig) -> Result<()> {
    let me = config.myself()?;
    if me.witness {
        let text = "this is a witness; restore on a server with an API, which can read a copy of this data directory";
        return Err(exit::with(Exit::Usage, text.to_owned()));
    }
    if !config.pki_dir.join("ca.crt").exists() {
        return Ok(());
    }
    let peering = server::identify(config, me)?.peering()?;
    let others = config.members.iter().filter(|member| member.name != me.name);
    let probe = async |member: &MemberConfig| {
        raft::describe_member(&peering, &member.to_peer()).await.is_ok().then(|| member.name.clone())
    };
    let running: Vec<String> = join_all(others.map(probe)).await.into_iter().flatten().collect();
    if running.is_empty() {
        return Ok(());
    }
    let text = format!("other servers still run ({}); stop all servers before a restore", running.join(", "));
    Err(exit::with(Exit::Conflict, text))
}
