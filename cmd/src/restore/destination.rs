//! The stopped server that a restore or an import writes to. It becomes a cluster of one, which the others then join.
//!
//! Invariants: nothing outside a temporary directory changes until the new data is complete, so no controller ever sees
//! a part of it. Nothing changes either while a server of the old cluster runs, except for a rehearsal.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use nix::fcntl::Flock;
use pintle_backup::Target;
use pintle_base::{clock, rng};
use pintle_cluster::backup::listing;
use pintle_cluster::blocking::blocking;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::data_dir::{self, Scratch, Stamp};
use pintle_cluster::membership::{self, record};
use pintle_cluster::restore::branch::{self, Changes};
use pintle_cluster::restore::snapshot::Contents;
use pintle_cluster::restore::takeover::OldCluster;
use pintle_cluster::restore::{plan, replica, snapshot};
use pintle_cluster::roster;
use pintle_cluster::view::Branch;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use pintle_common::progress::{Output, Progress};
use pintle_raft as raft;
use pintle_store::snapshot::RAFT_DIR;

use super::mode::{Intent, Mode};
use super::{new_keys, rehearsal};
use crate::join::NewServerArgs;
use crate::server::ServerConfig;
use crate::{backup, bundle, init, member};

/// How long a backup target may take to list its files.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// The state to install.
#[derive(Default)]
pub(super) struct Loaded {
    /// It may be the operator's own file, and is never changed.
    pub(super) snapshot: PathBuf,
    /// Without one, this machine must have the keys and the configuration.
    pub(super) bundle: Option<Bundle>,
    /// The cluster's id, if the source records it.
    pub(super) raft_cluster_id: Option<u64>,
    /// The directory or bucket that the backup came from.
    pub(super) target: Option<Target>,
    /// Raft's id of the history that is restored; 0 for the one that the data records.
    pub(super) parent: u64,
    /// The last restored revision of that history, if the snapshot counts differently because changes were replayed.
    pub(super) revision: Option<i64>,
    /// The restored moment, if the source records times.
    pub(super) time: Option<Timestamp>,
    /// Servers of the old cluster that the source knows beside those in its bundle and data.
    pub(super) members: Vec<MemberConfig>,
    /// Further changes to the snapshot.
    pub(super) changes: Changes,
}

pub(super) struct Destination<'a> {
    machine: &'a NewServerArgs,
    /// If it is not `server.yaml` in the machine's directory.
    config_file: Option<&'a Path>,
    intent: Intent,
    /// What this machine knows about the cluster that it belonged to.
    own_cluster: OldCluster,
    pub(super) existing: Option<ServerConfig>,
    pub(super) data_dir: PathBuf,
    pub(super) scratch: Scratch,
    pub(super) progress: Progress,
    /// Last, so that it is released after the temporary directory is gone.
    _lock: Flock<File>,
}

/// The configuration and the keys with which the restored server runs.
struct Setup {
    config: ServerConfig,
    keys: Authority,
    /// The files that this machine gets. `None` if it has all of them.
    bundle: Option<Bundle>,
}

impl<'a> Destination<'a> {
    pub(super) async fn open(
        machine: &'a NewServerArgs,
        config_file: Option<&'a Path>,
        intent: Intent,
    ) -> Result<Self> {
        let path = config_file.map_or_else(|| machine.config_path(), Path::to_owned);
        let existing = machine.existing(&path)?;
        if config_file.is_some() && existing.is_none() {
            return Err(exit::with(Exit::NotFound, format!("there is no file {}", path.display())));
        }
        let data_dir = existing.as_ref().map_or_else(|| machine.data_dir(), |config| Ok(config.data_dir.clone()))?;
        if intent.mode == Mode::Rehearsal {
            rehearsal::check_vacant(machine, existing.as_ref(), &data_dir)?;
        }

        pki::private_directory(&data_dir)?;
        let _lock = member::claim(&data_dir).map_err(|error| {
            let text = format!("{error:#}; stop it first, or try the backup in other directories with --rehearsal");
            exit::with(Exit::Conflict, text)
        })?;
        let mut own_cluster = OldCluster::default();
        if let Some(config) = &existing {
            refuse_witness(config)?;
            own_cluster = cluster_of(config)?;
        }
        let progress = Progress::new(Output::Text);
        // Without keys, only the source can tell this cluster's servers from another's.
        if intent.mode != Mode::Rehearsal && !own_cluster.cas.is_empty() {
            let step = progress.begin("old servers");
            let outcome = progress.during(&step, own_cluster.refuse_running(intent.assumes_stopped)).await;
            progress.clear();
            outcome?;
        }

        data_dir::undo_incomplete_restore(&data_dir)?;
        let scratch = Scratch::new(data_dir.join(data_dir::RESTORE_SCRATCH))?;
        Ok(Self { machine, config_file, intent, own_cluster, existing, data_dir, scratch, progress, _lock })
    }

    /// Builds the new data, puts it in place, and prints the next steps.
    pub(super) async fn install(&self, loaded: Loaded) -> Result<()> {
        let config = self.replace_data(loaded).await.inspect_err(|_| self.progress.clear())?;
        let directory = std::path::absolute(&self.machine.directory)?;
        if config.rehearsal {
            println!(
                "The rehearsal is ready to start, with {} as its only server. It has its own keys, and touches nothing \
                 outside itself.\n\nnext:",
                config.name
            );
            println!("  pintle server --config {}", self.config_path(&directory).display());
            println!("  KUBECONFIG={} pintle status", directory.join(init::ADMIN_KUBECONFIG).display());
            return Ok(());
        }

        if self.intent.mode == Mode::NewKeys {
            println!("{}", new_keys::WHAT_MUST_REJOIN);
        }
        println!("The cluster is ready to start, with {} as its only server.\n\nnext:", config.name);
        println!("  {}", self.start_command(&directory));
        println!("  pintle token create --server");
        println!("  on each other server: pintle install --join {} --token TOKEN", config.myself()?.api);
        Ok(())
    }

    /// For a service, the command returns only when the server is ready for the next one.
    fn start_command(&self, directory: &Path) -> String {
        if self.config_file.is_some() || directory != Path::new(init::SERVICE_DIRECTORY) {
            format!("pintle server --config {}", self.config_path(directory).display())
        } else if self.existing.is_some() {
            "systemctl enable --now pintle-server".to_owned()
        } else {
            "pintle install".to_owned()
        }
    }

    /// Returns the server's configuration.
    async fn replace_data(&self, mut loaded: Loaded) -> Result<ServerConfig> {
        let step = self.progress.begin("data");
        let file = loaded.snapshot.clone();
        let contents = self.progress.during(&step, blocking(move || snapshot::inspect(&file))).await?;

        // This precedes the setup, which may replace the keys by which the old servers are recognized.
        let mut old_cluster = self.old_cluster(&loaded, &contents)?;
        let setup = self.set_up(loaded.bundle.take(), &contents)?;
        let targets = self.backup_targets(loaded.target.take(), &setup)?;
        if let Some(old_cluster) = &mut old_cluster {
            self.progress.during(&step, old_cluster.refuse_running(self.intent.assumes_stopped)).await?;
            for target in targets.clone() {
                self.progress.during(&step, old_cluster.watch(target, contents.cluster_id, &self.progress)).await;
            }
        }

        let branch = self.branch(&loaded, &contents, &setup.config);
        let staged = self.scratch.join("staged");
        let recorded = self.progress.during(&step, self.highest_recorded_revision(&targets)).await;
        let staging = self.stage(loaded, &contents, &setup, branch.as_ref(), recorded, &staged);
        let summary = self.progress.during(&step, staging).await?;
        self.progress.done(step, &summary);

        // Last, because the steps before may have taken minutes.
        if let Some(old_cluster) = &old_cluster {
            old_cluster.confirm_gone(self.intent.assumes_stopped, &self.progress).await?;
        }
        if self.intent.mode == Mode::Rehearsal {
            // First, so that a repetition after a crash knows the other files for a rehearsal's.
            self.write_rehearsal_config(&setup.config)?;
        }
        let aside = data_dir::replace(&self.data_dir, &staged, || self.write_files(&setup))?;

        if let Some(branch) = &branch {
            self.progress.note(&describe(branch));
        }
        if let Some(aside) = aside {
            self.progress.note(&format!("The data from before the restore is in {}.", aside.display()));
        }
        if !self.has_new_keys() {
            self.warn_of_rotations(&contents, &Authority::load(&setup.config.pki_dir)?);
        }
        Ok(setup.config)
    }

    fn has_new_keys(&self) -> bool {
        matches!(self.intent.mode, Mode::NewKeys | Mode::Rehearsal)
    }

    /// The cluster that must be gone. `None` for a rehearsal, which must not even dial it.
    fn old_cluster(&self, loaded: &Loaded, contents: &Contents) -> Result<Option<OldCluster>> {
        let mut cluster = self.own_cluster.clone();
        match self.intent.mode {
            Mode::Rehearsal => return Ok(None),
            Mode::Import => return Ok(Some(cluster)),
            Mode::Takeover | Mode::NewKeys => (),
        }

        // Read again: this machine may have no configuration, or an interrupted restore had moved the file.
        cluster.add_members(&roster::read(&self.data_dir).unwrap_or_default().members);
        cluster.add_members(&recorded_members(&self.pki_dir()));
        cluster.add_members(&loaded.members);
        cluster.add_contents(contents);
        if let Some(bundle) = &loaded.bundle {
            cluster.add_bundle(bundle)?;
        }
        Ok(Some(cluster))
    }

    /// The source, and the targets that the restored server will write to.
    fn backup_targets(&self, source: Option<Target>, setup: &Setup) -> Result<Vec<Target>> {
        let mut config = setup.config.clone();
        if let (None, Some(bundle)) = (&self.existing, &setup.bundle) {
            // The bucket's credentials are not installed yet.
            let directory = self.scratch.join("settings");
            bundle.write_files(&directory)?;
            config = bundle::config(bundle, &config.name, config.myself()?.ip()?, &directory, &config.data_dir)?;
        }

        let mut targets = Vec::from_iter(source);
        targets.push(backup::local_target(&config));
        match backup::settings(&config) {
            Ok(settings) => targets.extend(settings.remote()),
            // Lost credentials must not prevent a restore from elsewhere.
            Err(error) => {
                self.progress.clear();
                self.progress.note(&format!("warning: the bucket is not checked for files of old servers: {error:#}"));
            }
        }

        let mut seen = BTreeSet::new();
        targets.retain(|target| seen.insert(target.to_string()));
        Ok(targets)
    }

    fn set_up(&self, bundle: Option<Bundle>, contents: &Contents) -> Result<Setup> {
        if self.intent.mode == Mode::Rehearsal {
            return self.set_up_rehearsal(bundle, contents);
        }
        self.keep_rehearsals_apart(contents)?;

        let bundle = if self.intent.mode == Mode::NewKeys {
            new_keys::check_lost(bundle.is_some(), contents, &self.pki_dir())?;
            let keys = new_keys::replace_lost(&self.scratch, contents, &self.pki_dir())?;
            new_keys::check_decryptable(contents, &keys, self.intent.allows_undecryptable, &self.progress)?;
            Some(new_keys::bundle(contents, keys, self.existing.as_ref())?)
        } else {
            bundle
        };
        let Some(bundle) = bundle else { return self.set_up_from_own_files(contents) };

        let config = self.existing.clone().map_or_else(|| self.new_config(&bundle), Ok)?;
        if !self.has_new_keys() {
            bundle.check_keys(&config.pki_dir)?;
        }
        bundle::check_settings(&bundle, &config)?;
        if config.rehearsal != contents.is_rehearsal() {
            let text = "this is the data of a rehearsal, which never becomes a real cluster; pass --rehearsal";
            return Err(exit::with(Exit::Conflict, text.to_owned()));
        }
        Ok(Setup { config, keys: bundle.keys.clone(), bundle: Some(bundle) })
    }

    /// With a new member id, or an old server with that id would take itself for a member of the restored cluster.
    fn new_config(&self, bundle: &Bundle) -> Result<ServerConfig> {
        let mut config = self.machine.config(bundle)?;
        for member in &mut config.members {
            member.id = membership::plan::member_id(rng::below(u64::MAX));
        }
        Ok(config)
    }

    fn set_up_from_own_files(&self, contents: &Contents) -> Result<Setup> {
        let pki_dir = self.pki_dir();
        let Some(config) = &self.existing else {
            let text = format!(
                "this source holds no keys; copy the cluster's to {}, and run `pintle init`. If they are lost, pass \
                 --new-keys",
                pki_dir.display()
            );
            return Err(exit::with(Exit::Usage, text));
        };

        let keys = Authority::load(&pki_dir)
            .context("this source holds no keys, and this server's are unreadable (--new-keys replaces lost ones)")?;
        contents.check_ca(&keys, &pki_dir)?;
        Ok(Setup { config: config.clone(), keys, bundle: None })
    }

    fn set_up_rehearsal(&self, bundle: Option<Bundle>, contents: &Contents) -> Result<Setup> {
        let keys = new_keys::generate(&self.scratch, "rehearsal")?;
        let mut bundle = match bundle {
            Some(bundle) => bundle,
            None => {
                new_keys::check_decryptable(contents, &keys, self.intent.allows_undecryptable, &self.progress)?;
                new_keys::bundle(contents, keys.clone(), None)?
            }
        };
        if let Some(existing) = &self.existing {
            rehearsal::check_own_keys(existing, &bundle, contents)?;
        }

        let left_out = rehearsal::confine(&mut bundle, keys)?;
        let config = rehearsal::config(&mut bundle, self.machine, self.existing.as_ref())?;
        if !left_out.is_empty() {
            self.progress.clear();
            self.progress.note(&format!("A rehearsal runs without these settings: {}.", left_out.join(", ")));
        }
        Ok(Setup { config, keys: bundle.keys.clone(), bundle: Some(bundle) })
    }

    /// Without `--rehearsal`, the data of a rehearsal still replaces nothing real, and real data replaces no rehearsal.
    fn keep_rehearsals_apart(&self, contents: &Contents) -> Result<()> {
        if contents.is_rehearsal() {
            let checked = rehearsal::check_vacant(self.machine, self.existing.as_ref(), &self.data_dir);
            return checked
                .map_err(|error| exit::with(Exit::Conflict, format!("this is the data of a rehearsal: {error:#}")));
        }
        if self.existing.as_ref().is_some_and(|config| config.rehearsal) {
            let text = format!(
                "{} holds a rehearsal; pass --rehearsal to replace it with another. For a real restore, first delete \
                 that directory and {}",
                self.machine.directory.display(),
                self.data_dir.display()
            );
            return Err(exit::with(Exit::Conflict, text));
        }
        Ok(())
    }

    /// `None` for an import, which has no parent.
    fn branch(&self, loaded: &Loaded, contents: &Contents, config: &ServerConfig) -> Option<Branch> {
        if self.intent.mode == Mode::Import {
            return None;
        }
        Some(Branch {
            parent: if loaded.parent == 0 { contents.history } else { loaded.parent },
            revision: loaded.revision.unwrap_or(contents.revision),
            time: loaded.time,
            restored_at: Timestamp::now(),
            is_rehearsal: config.rehearsal,
        })
    }

    /// Builds the server's data in `staged`, and returns a summary. Its revisions continue above `recorded`.
    async fn stage(
        &self,
        loaded: Loaded,
        contents: &Contents,
        setup: &Setup,
        branch: Option<&Branch>,
        recorded: i64,
        staged: &Path,
    ) -> Result<String> {
        let Loaded { snapshot, raft_cluster_id, changes, .. } = loaded;
        let snapshot = self.apply_changes(snapshot, changes, contents, branch).await?;

        // With the old keys comes the old id, so that old servers recognize the new history and stop.
        let claimed = raft::claimed(&self.data_dir.join(RAFT_DIR)).ok().flatten().map(|(cluster_id, _)| cluster_id);
        let cluster_id = match raft_cluster_id.or(claimed) {
            Some(old) if !self.has_new_keys() => old,
            _ => setup.keys.cluster_id()?,
        };

        let bump = plan::bump(contents.revision, recorded, clock::unix_seconds());
        let me = setup.config.myself()?.to_peer();
        let directory = staged.to_owned();
        let restored = blocking(move || snapshot::restore(&snapshot, &directory, cluster_id, me, bump)).await?;
        Stamp::new(crate::VERSION, &setup.keys)?.write(staged)?;
        Ok(format!("{} keys; revisions continue from {}", restored.keys, restored.revision))
    }

    /// Applies all changes in one pass, since each pass rewrites the whole store. Returns the resulting snapshot.
    async fn apply_changes(
        &self,
        snapshot: PathBuf,
        mut changes: Changes,
        contents: &Contents,
        branch: Option<&Branch>,
    ) -> Result<PathBuf> {
        if self.has_new_keys() {
            branch::forget_keys(contents, &mut changes);
        }
        if let Some(branch) = branch {
            branch::record(branch, &mut changes)?;
        }
        if changes.is_empty() {
            return Ok(snapshot);
        }

        let directory = Scratch::new(self.scratch.join("branch-replica"))?;
        let patched = self.scratch.join("branch-snapshot");
        replica::patch(&snapshot, changes, &directory.join("data"), &patched)
            .await
            .context("change the restored data")?;
        Ok(patched)
    }

    fn write_rehearsal_config(&self, config: &ServerConfig) -> Result<()> {
        pki::private_directory(&self.machine.directory)?;
        let text = serde_saphyr::to_string(config).context("write the configuration as YAML")?;
        pki::write_private(&self.machine.config_path(), &text)
    }

    /// Writes the keys, the configuration and the files that it names, as far as they are new.
    fn write_files(&self, setup: &Setup) -> Result<()> {
        let Setup { config, keys, bundle } = setup;
        let directory = std::path::absolute(&self.machine.directory)?;
        record::keep_generation(&config.pki_dir, &config.name, &self.data_dir)?;
        if let Some(bundle) = bundle {
            if self.has_new_keys() {
                new_keys::install(keys, &config.pki_dir)?;
            } else {
                bundle.write_keys(&config.pki_dir)?;
            }
            if self.existing.is_none() || self.intent.mode == Mode::Rehearsal {
                bundle.write_files(&directory)?;
            }
        }
        if self.config_file.is_some() {
            return Ok(());
        }

        if self.has_new_keys() {
            pki::private_directory(&directory)?;
            init::write_kubeconfig(&directory.join(init::ADMIN_KUBECONFIG), config, keys)?;
        }
        init::write_files(&directory, config)?;
        self.machine.record_address_choice()
    }

    fn warn_of_rotations(&self, contents: &Contents, keys: &Authority) {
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

    /// An unreadable target must not prevent a restore.
    async fn highest_recorded_revision(&self, targets: &[Target]) -> i64 {
        let mut highest = 0;
        for target in targets {
            let listed = clock::timeout(LIST_TIMEOUT, listing::highest_revision(target)).await;
            match listed.with_context(|| format!("list {target}: no response in time")).flatten() {
                Ok(revision) => highest = highest.max(revision),
                Err(error) => self.progress.note(&format!("warning: {error:#}")),
            }
        }
        highest
    }

    fn config_path(&self, directory: &Path) -> PathBuf {
        self.config_file.map_or_else(|| directory.join("server.yaml"), Path::to_owned)
    }

    pub(super) fn pki_dir(&self) -> PathBuf {
        self.existing.as_ref().map_or_else(|| self.machine.directory.join("pki"), |config| config.pki_dir.clone())
    }
}

fn describe(branch: &Branch) -> String {
    let parent = match branch.parent {
        0 => "the old one".to_owned(),
        id => format!("history {id:016x}"),
    };
    let moment = branch.time.map(|time| format!(" ({time:.0})")).unwrap_or_default();
    format!("The new history branches from {parent} at revision {}{moment}.", branch.revision)
}

fn refuse_witness(config: &ServerConfig) -> Result<()> {
    if config.myself()?.witness {
        let text = "this is a witness; restore on a server with an API, which can read a copy of this data directory";
        return Err(exit::with(Exit::Usage, text.to_owned()));
    }
    Ok(())
}

/// The memberships that any server has recorded beside the keys, which outlast `server.yaml` and the data directory.
fn recorded_members(pki_dir: &Path) -> Vec<MemberConfig> {
    let mut members = Vec::new();
    for entry in std::fs::read_dir(pki_dir).into_iter().flatten().flatten() {
        let file = entry.file_name();
        let name = file.to_str().and_then(|file| file.strip_prefix("member-")?.strip_suffix(".json"));
        if let Some(Ok(Some(record))) = name.map(|name| record::read(pki_dir, name)) {
            members.extend(record.members);
        }
    }
    members
}

/// What a server's own files know about its cluster. The keys and the roster may be lost.
fn cluster_of(config: &ServerConfig) -> Result<OldCluster> {
    let mut cluster = OldCluster::default();
    cluster.own_name = Some(config.name.clone());
    cluster.add_members(&record::known_members(&config.pki_dir, &config.name, &config.members));
    cluster.add_members(&roster::read(&config.data_dir).unwrap_or_default().members);
    if let Some(address) = config.api_address {
        cluster.add_virtual_ip(address, config.listen_api.port());
    }
    if let Ok(keys) = Authority::load(&config.pki_dir) {
        cluster.cas.add_keys(&keys)?;
    }
    Ok(cluster)
}
