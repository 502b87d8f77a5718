//! Copies a server's files to its bucket.
//!
//! Invariant: a segment reaches the bucket only after the key records that were written before it. Backups have a queue
//! of their own, so that a large one does not hold up the changes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use pintle_backup::name::BackupName;
use pintle_backup::{Bucket, Target};
use pintle_base::clock;

use super::name::FileName;
use super::service::{Backups, Job, retries};
use super::{file, listing, plan, pruning};
use crate::blocking::blocking;
use crate::limits;

impl Backups {
    pub(crate) fn upload_later(&self, name: FileName) {
        if self.settings.bucket.is_some() {
            self.pending.send_if_modified(|pending| pending.insert(name));
        }
    }

    /// Whether the bucket is known to have this file of the directory.
    pub(super) fn is_uploaded(&self, name: &FileName) -> bool {
        let is_own = plan::is_own(name.origin(), &self.origin());
        is_own && self.is_reconciled.load(Ordering::Relaxed) && !self.pending.borrow().contains(name)
    }

    /// Saves a segment or key record, and returns its size. If the directory fails, it goes straight to the bucket.
    pub(super) async fn save_file(&self, name: &FileName, payload: Arc<Vec<u8>>) -> Result<u64> {
        let (owner, directory, owned) = (self.owner.clone(), self.settings.directory.clone(), name.clone());
        let (content, saved) = blocking(move || {
            let content = file::seal(&owned, &owner.secret()?, &payload)?;
            let saved = file::save(&directory, &owned, &content);
            Ok((content, saved.with_context(|| format!("write to {}", directory.display()))))
        })
        .await?;
        let bytes = content.len() as u64;

        match (saved, &self.settings.bucket) {
            (Ok(()), _) => {
                self.upload_later(name.clone());
                // A key record fits on a disk that is too full for the rest.
                if matches!(name, FileName::Segment(_)) {
                    self.report(Job::Directory, None);
                }
            }
            (Err(error), None) => return Err(error),
            (Err(error), Some(bucket)) => {
                self.report(Job::Directory, Some(&error));
                let has_pending_keys = matches!(self.pending.borrow().first(), Some(FileName::Keys(_)));
                ensure!(!has_pending_keys, "the directory fails, and the bucket lacks the keys");
                bucket.put(&name.to_string(), content).await.with_context(|| format!("upload to {bucket}"))?;
            }
        }
        Ok(bytes)
    }

    /// Runs forever.
    pub(super) async fn run_uploads(self: Arc<Self>, bucket: Bucket) {
        // Key records of an earlier process must be in the queue before the first segment leaves it.
        let mut backoff = retries();
        while let Err(error) = self.find_missing(&bucket).await {
            self.report(Job::Upload, Some(&error));
            clock::sleep(backoff.next_delay()).await;
        }

        let compare = async {
            loop {
                clock::sleep(limits::BUCKET_COMPARISON_INTERVAL).await;
                if let Err(error) = self.replace_vanished().await {
                    tracing::warn!(error = format!("{error:#}"), "the bucket is not compared with the directory");
                }
            }
        };
        tokio::join!(self.run_queue(&bucket, Queue::Backups), self.run_queue(&bucket, Queue::Changes), compare);
    }

    /// Uploads the files again that something else has deleted from the bucket, and waits a while for that. Returns a
    /// warning if there were any.
    pub(crate) async fn replace_vanished(&self) -> Result<Option<String>> {
        let Some(bucket) = self.settings.bucket.as_ref().filter(|_| self.is_reconciled.load(Ordering::Relaxed)) else {
            return Ok(None);
        };
        let vanished = self.find_missing(bucket).await?;
        if vanished.is_empty() {
            return Ok(None);
        }

        let warning = format!(
            "{} files had vanished from {bucket}, and are uploaded again; find out what deletes them",
            vanished.len()
        );
        tracing::warn!("{warning}");

        // The queues report their own failures.
        let mut pending = self.pending.subscribe();
        let uploaded =
            async { pending.wait_for(|pending| !vanished.iter().any(|it| pending.contains(it))).await.is_ok() };
        if clock::timeout(limits::BUCKET_REFILL_WAIT, uploaded).await.is_err() {
            tracing::info!("the vanished files are still being uploaded");
        }
        Ok(Some(warning))
    }

    async fn run_queue(&self, bucket: &Bucket, queue: Queue) {
        let mut backoff = retries();
        let mut pending = self.pending.subscribe();
        loop {
            let outcome = self.upload_pending(bucket, queue).await;
            self.report(queue.job(), outcome.as_ref().err());
            if outcome.is_err() {
                clock::sleep(backoff.next_delay()).await;
                continue;
            }

            backoff.reset();
            if pending.wait_for(|pending| !queue.next_files(pending).is_empty()).await.is_err() {
                return;
            }
        }
    }

    /// For a stopping server, whose queues no longer run.
    pub(super) async fn upload_last_changes(&self) -> Result<()> {
        match &self.settings.bucket {
            Some(bucket) if self.is_reconciled.load(Ordering::Relaxed) => {
                self.upload_pending(bucket, Queue::Changes).await
            }
            _ => Ok(()),
        }
    }

    /// Queues the local files that the bucket lacks, and returns those that were not on their way. They were left by an
    /// earlier process, written before there was a bucket, or deleted there.
    async fn find_missing(&self, bucket: &Bucket) -> Result<Vec<FileName>> {
        // Files that went straight to the bucket do not depend on a failed directory.
        let mut local = match listing::files(&self.settings.local()).await {
            Ok(files) => files,
            Err(error) => {
                self.report(Job::Directory, Some(&error));
                Vec::new()
            }
        };

        // Before the bucket is listed, which may miss an upload that ends meanwhile.
        let is_saving = self.saves_in_progress.load(Ordering::SeqCst) > 0 && self.is_reconciled.load(Ordering::Relaxed);
        let queued = self.pending.borrow().clone();
        local.retain(|(name, _)| !(queued.contains(name) || (is_saving && name.is_backup())));

        let uploaded = listing::files(&Target::S3(Box::new(bucket.clone()))).await?;
        let missing = plan::missing_uploads(&local, &uploaded, &self.origin(), self.now(), self.settings.retention());

        let mut unexpected = Vec::new();
        self.pending.send_modify(|pending| {
            unexpected.extend(missing.into_iter().filter(|name| pending.insert(name.clone())));
        });
        self.is_reconciled.store(true, Ordering::Relaxed);
        Ok(unexpected)
    }

    async fn upload_pending(&self, bucket: &Bucket, queue: Queue) -> Result<()> {
        loop {
            let names = queue.next_files(&self.pending.borrow());
            if names.is_empty() {
                return Ok(());
            }

            let outcomes = join_all(names.iter().map(|name| self.upload_file(bucket, name))).await;
            for (name, _) in names.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
                self.pending.send_if_modified(|pending| pending.remove(name));
            }
            outcomes.into_iter().collect::<Result<()>>()?;
        }
    }

    /// A file that is gone or unreadable is dropped, so that it does not block the others.
    async fn upload_file(&self, bucket: &Bucket, name: &FileName) -> Result<()> {
        let text = name.to_string();
        let path = self.settings.directory.join(&text);

        let unreadable = if let FileName::Backup(backup) = name {
            let Err(error) = self.upload_backup(bucket, backup, &path).await else { return Ok(()) };
            let read = blocking(move || Ok(std::io::copy(&mut std::fs::File::open(path)?, &mut std::io::sink())?));
            match read.await.err().and_then(|local| local.downcast::<std::io::Error>().ok()) {
                Some(local) => local,
                None => return Err(error),
            }
        } else {
            match tokio::fs::read(&path).await {
                Ok(content) => {
                    return bucket.put(&text, content.into()).await.with_context(|| format!("upload to {bucket}"));
                }
                Err(error) => error,
            }
        };

        // It may have been pruned while the bucket was unreachable.
        if unreadable.kind() == ErrorKind::NotFound {
            return Ok(());
        }
        if unreadable.raw_os_error() != Some(libc::EIO) {
            return Err(unreadable).with_context(|| format!("read a file in {}", self.settings.local()));
        }
        tracing::error!(name = text, error = %unreadable, "a backup file cannot be read, and is not uploaded");
        Ok(())
    }

    pub(super) async fn upload_backup(&self, bucket: &Bucket, name: &BackupName, path: &Path) -> Result<()> {
        bucket.upload_verified(&name.to_string(), path).await.with_context(|| format!("upload to {bucket}"))?;
        tracing::info!(%name, %bucket, "uploaded a backup");
        self.saved.fetch_add(1, Ordering::Relaxed);
        pruning::prune_backups(&Target::S3(Box::new(bucket.clone())), name, &self.settings).await;
        Ok(())
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Queue {
    Backups,
    Changes,
}

impl Queue {
    fn job(self) -> Job {
        match self {
            Self::Backups => Job::Upload,
            Self::Changes => Job::ChangeUpload,
        }
    }

    /// The files that may be uploaded together now.
    pub fn next_files(self, pending: &BTreeSet<FileName>) -> Vec<FileName> {
        match self {
            // The oldest first, because the pruning after each upload always keeps that one.
            Self::Backups => {
                let oldest = pending.iter().rev().take_while(|name| name.is_backup()).last();
                oldest.cloned().into_iter().collect()
            }
            Self::Changes => {
                let is_keys = |name: &FileName| matches!(name, FileName::Keys(_));
                let has_keys = pending.first().is_some_and(is_keys);
                let next = pending.iter().take_while(|name| !name.is_backup() && is_keys(name) == has_keys);
                next.take(limits::PARALLEL_SEGMENTS).cloned().collect()
            }
        }
    }
}
