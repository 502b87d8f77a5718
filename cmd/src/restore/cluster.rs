//! Finds the state that a whole cluster is restored to: in a backup with its recorded changes, a plain snapshot, or the
//! data directory of a survivor.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use jiff::Timestamp;
use pintle_backup::Target;
use pintle_backup::name::Origin;
use pintle_cluster::backup::catalogue::Moment;
use pintle_cluster::backup::copies::{Copies, Location};
use pintle_cluster::backup::file;
use pintle_cluster::blocking::blocking;
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::recover::{NewestKeys, Recovered, Recovery, Wanted};
use pintle_cluster::restore::{replica, snapshot};
use pintle_cluster::roster::{self, Roster};
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::pki::Authority;
use pintle_common::progress::Progress;
use pintle_raft as raft;
use pintle_store::snapshot::{RAFT_DIR, STATE_DIR};

use super::RestoreArgs;
use super::destination::{Destination, Loaded};
use super::mode::{Intent, Mode};
use super::protections::Protections;
use crate::backup::source::{self, Request, Source};
use crate::server::ServerConfig;
use crate::{backup, member};

struct Restore<'a> {
    args: &'a RestoreArgs,
    destination: &'a Destination<'a>,
    scratch: &'a Scratch,
    progress: &'a Progress,
}

/// The data, and what its source knows about the keys.
#[derive(Default)]
struct State {
    loaded: Loaded,
    newest: NewestKeys,
    earlier_keys: Option<Authority>,
    /// The id in the names of the cluster's backups, if the source names it.
    cluster: Option<u32>,
    /// Whether the operator has asked for the last recorded change.
    is_latest: bool,
}

pub(super) async fn run(args: &RestoreArgs) -> Result<()> {
    let intent = Intent { allows_undecryptable: args.allow_undecryptable, ..args.mode.intent() };
    let destination = Destination::open(&args.machine, args.config.as_deref(), intent).await?;
    let restore =
        Restore { args, destination: &destination, scratch: &destination.scratch, progress: &destination.progress };
    let loaded = restore.load().await.inspect_err(|_| destination.progress.clear())?;
    destination.install(loaded).await
}

impl Restore<'_> {
    async fn load(&self) -> Result<Loaded> {
        let mut state = match (&self.args.source, &self.destination.existing) {
            (Some(location), _) if Path::new(location).join(RAFT_DIR).is_dir() => {
                State { loaded: self.load_survivor(Path::new(location)).await?, ..State::default() }
            }
            (Some(location), _) => self.load_source(&self.args.reading.source(location)?, Vec::new()).await?,
            (None, Some(config)) => {
                let source = Source { target: backup::local_target(config), file: None };
                self.load_source(&source, Vec::from_iter(self.own_bucket(config))).await?
            }
            (None, None) => {
                return Err(usage("this machine is no server yet; name a backup file, directory or bucket"));
            }
        };

        let mode = self.args.mode.intent().mode;
        if mode == Mode::NewKeys {
            return Ok(state.loaded);
        }
        // A rehearsal's configuration is written again, from the backup's.
        let kept_config = self.destination.existing.as_ref().filter(|_| mode != Mode::Rehearsal);
        if mode != Mode::Rehearsal && self.args.source.is_some() {
            self.add_own_records(&mut state).await?;
        }

        let State { mut loaded, newest, earlier_keys, .. } = state;
        let protections = Protections {
            newest,
            allows_undecryptable: self.args.allow_undecryptable,
            earlier_keys,
            kept_config,
            scratch: self.scratch,
            progress: self.progress,
        };
        protections.apply(&mut loaded).await?;
        Ok(loaded)
    }

    async fn load_source(&self, source: &Source, other_targets: Vec<Target>) -> Result<State> {
        let file = source.fetch_file(self.scratch, self.progress).await?;
        if let Some(path) = &file
            && !file::is_backup(path)?
        {
            self.refuse_time("a plain snapshot")?;
            return Ok(State { loaded: Loaded { snapshot: path.clone(), ..Loaded::default() }, ..State::default() });
        }

        let reading = &self.args.reading;
        let secret = self.secret()?;
        let request = Request { source, file, other_targets, to: self.args.to, secret };
        let (mut recovery, wanted) = reading.open(request, self.scratch, self.progress).await?;
        let is_latest = matches!(wanted, Wanted::Moment(Moment::Latest));
        recovery.checks_revocations = !is_latest || recovery.history.is_some();
        let recovered = recovery.recover(&wanted).await?;
        source::print_warnings(&recovery, &recovered, self.progress);

        if matches!(wanted, Wanted::Moment(_)) {
            self.warn_of_unread_servers(&recovery, &recovered);
        }

        let Recovered { snapshot, manifest, point, keys, .. } = recovered;
        let Some(earlier) = manifest.bundle else {
            return Err(usage("this is the backup of a standalone store; use `pintle backup export`"));
        };
        let loaded = Loaded {
            snapshot,
            bundle: keys.bundles.last().cloned(),
            raft_cluster_id: Some(manifest.raft_cluster_id),
            target: Some(source.target.clone()),
            // For files of older releases, the catalogue's id is not Raft's.
            parent: manifest.history.unwrap_or(0),
            revision: Some(point.revision),
            time: Some(point.time),
            ..Loaded::default()
        };
        Ok(State { loaded, newest: keys, earlier_keys: Some(earlier.keys), cluster: Some(manifest.cluster), is_latest })
    }

    /// A server that was down has not recorded what the others did meanwhile, and cannot tell.
    fn warn_of_unread_servers(&self, recovery: &Recovery<'_>, recovered: &Recovered) {
        let files = recovery.copies.names(recovery.cluster);
        let has_files = |name: &str| {
            let origin = Origin::new(recovery.cluster, name);
            let is_its_own =
                |other: &Origin| other.is_same_server(&origin) && other.history == recovered.manifest.history;
            files.iter().any(|file| is_its_own(file.origin()))
        };
        let members = recovered.keys.bundles.last().into_iter().flat_map(|bundle| &bundle.members);
        let unread: Vec<&str> =
            members.filter(|it| !it.witness && !has_files(&it.name)).map(|it| it.name.as_str()).collect();
        let Ok(latest) = recovery.copies.catalogue(recovery.cluster).plan(Moment::Latest, recovery.history) else {
            return;
        };

        if !unread.is_empty() {
            self.progress.note(&format!(
                "warning: these files end at {:.0}, and include none of the servers {}. If one of those ran longer, its \
                 later changes and revocations are left out: copy its backup directory into this one, and repeat this",
                latest.time,
                plain(&unread.join(", "))
            ));
        }
    }

    /// Lost credentials must not prevent a restore from the directory.
    fn own_bucket(&self, config: &ServerConfig) -> Option<Target> {
        let settings = backup::settings(config).inspect_err(|error| {
            self.progress.note(&format!("warning: this server's bucket is not read: {error:#}"));
        });
        settings.ok()?.remote()
    }

    fn secret(&self) -> Result<pintle_backup::Secret> {
        let pki_dir = self.destination.pki_dir();
        Ok(backup::source::with_successors(self.args.reading.secret(&pki_dir)?, &pki_dir))
    }

    /// A named source may be older than the revocations, keys and settings that this machine has recorded.
    async fn add_own_records(&self, state: &mut State) -> Result<()> {
        // Without the secret there are no keys either, and the destination refuses the restore.
        let Ok(secret) = self.secret() else { return Ok(()) };
        let cluster = match state.cluster {
            Some(cluster) => cluster,
            None => {
                let file = state.loaded.snapshot.clone();
                blocking(move || snapshot::inspect(&file)).await?.cluster_id
            }
        };

        let step = self.progress.begin("own backups");
        let scratch = Scratch::new(self.scratch.join("own-backups"))?;
        let targets = self.own_targets(state);
        let read = async {
            let mut copies = Copies::default();
            let errors = copies.add(targets.into_iter().map(Location::Target).collect()).await;
            let mut recovery = Recovery::new(copies, cluster, secret, &scratch);
            recovery.learn_former_secrets().await;
            recovery.history = self.args.reading.history;
            recovery.checks_revocations = true;
            let latest = recovery.copies.catalogue(cluster).plan(Moment::Latest, recovery.history).ok();
            (errors, latest, recovery.newest_keys().await)
        };
        let (errors, latest, (own, warning)) = self.progress.during(&step, read).await;
        self.progress.clear();

        for error in errors {
            self.progress.note(&format!("warning: later revocations may be undone: {error:#}"));
        }
        if let Some(warning) = warning {
            self.progress.note(&format!("warning: {warning}"));
        }
        if let Some(latest) = latest.filter(|latest| state.is_latest && Some(latest.revision) > state.loaded.revision) {
            self.progress.note(&format!(
                "warning: this machine's own backups go on until {:.0}; to include those changes, name them as the source",
                latest.time
            ));
        }
        state.newest.include(own);

        if state.loaded.bundle.is_some() {
            state.loaded.bundle = state.newest.bundles.last().cloned();
            if !state.newest.knows_more_than_base() {
                self.progress.note(
                    "warning: no other file of this cluster is here, so keys, encryption and revoked users are as in \
                     this backup; repeat any later `pintle user revoke` and `pintle rotate`",
                );
            }
        }
        Ok(())
    }

    /// Without a configuration, the directories that the server has by default and by the backup's settings.
    fn own_targets(&self, state: &State) -> Vec<Target> {
        if let Some(config) = &self.destination.existing {
            return [backup::local_target(config)].into_iter().chain(self.own_bucket(config)).collect();
        }

        let settings = state.loaded.bundle.as_ref().map(|bundle| &bundle.settings);
        let setting = |pointer: &str| settings?.pointer(pointer)?.as_str();
        let is_from_bucket = matches!(state.loaded.target, Some(Target::S3(_)));
        if let Some(url) = setting("/backup/s3/url").filter(|_| !is_from_bucket) {
            self.progress
                .note(&format!("warning: {} may have newer keys and revocations, and is not read", plain(url)));
        }

        let directories =
            [self.destination.data_dir.join("backups")].into_iter().chain(setting("/backup/directory").map(Into::into));
        directories.map(Target::Directory).collect()
    }

    /// Everything in the log of a stopped server, whether or not it knew that it was committed. Works on a copy.
    async fn load_survivor(&self, directory: &Path) -> Result<Loaded> {
        self.refuse_time("a data directory")?;
        let is_own = directory.canonicalize()? == self.destination.data_dir.canonicalize()?;
        let lock = (!is_own).then(|| member::claim(directory)).transpose()?;
        let (step, snapshot) = (self.progress.begin("data directory"), self.scratch.join("snapshot"));
        let replay = async {
            let (from, replica) = (directory.to_owned(), self.scratch.join("replica"));
            let to = replica.clone();
            let claimed = blocking(move || {
                [STATE_DIR, RAFT_DIR].iter().try_for_each(|name| copy_tree(&from.join(name), &to.join(name)))?;
                // The source's server may start again, as it should after the copy for a rehearsal.
                drop(lock);
                raft::offline::force_alone(&to.join(RAFT_DIR))?;
                raft::claimed(&to.join(RAFT_DIR)).map_err(member::refused)
            });
            // The copy is gone when the operator reads the error.
            let name_source = |text: String| text.replace(&*replica.to_string_lossy(), &directory.to_string_lossy());
            let claimed = claimed.await.map_err(|error| anyhow!(name_source(format!("{error:#}"))))?;
            replica::export(&replica, Default::default(), &snapshot).await?;
            anyhow::Ok(claimed.map(|(cluster_id, _)| cluster_id))
        };
        let raft_cluster_id = self.progress.during(&step, replay).await?;
        self.progress.done(step, &directory.display().to_string());
        let Roster { history: parent, members } = roster::read(directory).unwrap_or_default();
        Ok(Loaded { snapshot, raft_cluster_id, parent, members, ..Loaded::default() })
    }

    fn refuse_time(&self, source: &str) -> Result<()> {
        match self.args.to.filter(|time| *time != Timestamp::MAX) {
            Some(_) => Err(usage(&format!("--to needs backups with their recorded changes, and this is {source}"))),
            None => Ok(()),
        }
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    let failed = || format!("copy {}", from.display());
    if !from.is_dir() {
        return fs::copy(from, to).map(drop).with_context(failed);
    }
    fs::create_dir_all(to).with_context(failed)?;
    fs::read_dir(from).with_context(failed)?.try_for_each(|entry| {
        let name = entry.with_context(failed)?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))
    })
}

fn usage(text: &str) -> anyhow::Error {
    exit::with(Exit::Usage, text.to_owned())
}
