//! Writes a snapshot for a caller in this process, such as a backup: the bytes that `Maintenance.Snapshot` sends.

use std::io::{self, Write};

use ring::digest::{Context, SHA256};

use super::save::Saving;
use crate::store::Store;

/// Writes this member's current state and its SHA-256 to `sink`, and returns the revision. Blocks.
pub fn write(store: &Store, sink: &mut dyn Write) -> io::Result<i64> {
    let generation = store.shared().engine.current();
    let view = generation.view()?;
    let saving = Saving::begin(&view, &|| Ok(()))?;
    let Hashing { sink, sum } = saving.write(Hashing { sink, sum: Context::new(&SHA256) })?;
    sink.write_all(sum.finish().as_ref())?;
    Ok(view.state.revision)
}

struct Hashing<'a> {
    sink: &'a mut dyn Write,
    sum: Context,
}

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}
