//! Replaces a server's own damaged files with their copies in its other target.

use anyhow::{Context, Result};
use pintle_backup::Target;

use super::copies::{Copies, Damage, Location};
use super::service::Backups;
use super::{file, plan};
use crate::blocking::blocking;
use crate::data_dir::Scratch;

impl Backups {
    /// Returns whether `damage` was in a file of this server, and an intact copy has replaced it.
    pub(crate) async fn repair(&self, damage: &Damage) -> Result<bool> {
        let Some(remote) = self.settings.remote() else { return Ok(false) };
        if !damage.kind.is_proven() || !plan::is_own(damage.name.origin(), &self.origin()) {
            return Ok(false);
        }
        let local = self.settings.local();
        let is_local = damage.location == local.to_string();
        if !is_local && damage.location != remote.to_string() {
            return Ok(false);
        }

        let scratch = Scratch::new(self.settings.directory.join(format!(".repair-{}", self.origin().server)))?;
        let intact = self.fetch_intact(damage, if is_local { remote } else { local }, &scratch).await;
        let intact = intact.context("its other copy cannot be read either")?;
        if is_local {
            let path = self.settings.directory.join(damage.name.to_string());
            blocking(move || Ok(file::replace(&path, &intact)?)).await?;
        } else {
            self.upload_later(damage.name.clone());
        }
        tracing::info!(name = %damage.name, location = damage.location, "replaced a damaged backup file");
        Ok(true)
    }

    async fn fetch_intact(&self, damage: &Damage, target: Target, scratch: &Scratch) -> Result<std::path::PathBuf> {
        let mut copies = Copies::default();
        copies.insert(Location::Target(target), vec![(damage.name.clone(), 0)]);
        let holder = copies.holders(&damage.name)[0];
        let path = holder.fetch(&damage.name, &scratch.join("copy"), &|_| ()).await;
        let path = path.map_err(|damage| anyhow::anyhow!("{damage}"))?;

        // Segments and key records have the format of backups.
        let secret = self.secret()?;
        blocking(move || Ok(file::check_backup(&path, &secret).map(|()| path)?)).await
    }
}
