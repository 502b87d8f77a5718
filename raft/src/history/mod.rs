//! Keeps the members of two histories apart, such as those of a cluster before and after a restore.
//!
//! Cluster and member ids follow from flags, so they repeat. The history id is random: every founding, restore and
//! forced restart makes a new one, and every call to a peer carries it. [`tag`] has the rules, [`file`] the stored
//! form, and [`crate::history_guard`] applies them to a running member. docs/internals/adr/0038 has the argument.
//!
//! Always holds: a member has settled its history on disk before it logs a command, and never changes it afterwards.

pub(crate) mod file;
mod tag;

use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;

use self::file::Stored;
pub(crate) use self::tag::{METADATA_KEY, Tag};

/// The refusal of a call from another history. Its receiver recognises it by this text.
pub(crate) const FOREIGN: &str = "this member belongs to another history of the cluster";

/// This member's history, as it is on disk.
#[derive(Debug)]
pub(crate) struct History {
    dir: PathBuf,
    /// Held during a write.
    state: Mutex<State>,
    /// A copy of the tag, which every message reads and which must not wait for the disk.
    current: Mutex<Tag>,
}

#[derive(Debug)]
struct State {
    tag: Tag,
    /// Term of the leader whose id was adopted last.
    term: u64,
    /// Raft runs on for a moment after [`History::disown`], and must not overwrite the mark by settling or adopting.
    disowned: bool,
}

impl History {
    pub fn new(dir: PathBuf, tag: Tag) -> Self {
        Self { dir, state: Mutex::new(State { tag, term: 0, disowned: false }), current: Mutex::new(tag) }
    }

    pub fn tag(&self) -> Tag {
        *self.current.lock()
    }

    /// Adopts the tag of the leader of `term`, unless this member has settled or has followed a newer leader. Returns
    /// the tag that holds afterwards.
    pub fn adopt(&self, leader: Tag, term: u64) -> io::Result<Tag> {
        let mut state = self.state.lock();
        if !state.tag.settled && term >= state.term {
            state.term = term;
            self.replace(&mut state, leader)?;
        }
        Ok(state.tag)
    }

    pub fn settle(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let settled = Tag { settled: true, ..state.tag };
        self.replace(&mut state, settled)
    }

    /// Marks the directory so that it refuses to start again. The tag never changes afterwards.
    pub fn disown(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.disowned = true;
        file::write(&self.dir, Stored::Disowned(state.tag))
    }

    fn replace(&self, state: &mut State, tag: Tag) -> io::Result<()> {
        if tag != state.tag && !state.disowned {
            file::write(&self.dir, Stored::Active(tag))?;
            state.tag = tag;
            *self.current.lock() = tag;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_leader_decides_history_until_it_is_settled() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let history = History::new(dir.path().to_owned(), Tag::random(0));
        let [first, second, third] = [(); 3].map(|()| Tag::random(0));
        assert_eq!(history.adopt(second, 2).expect("written"), second);
        assert_eq!(history.adopt(first, 1).expect("written"), second, "a deposed leader");
        history.settle().expect("written");
        let settled = Tag { settled: true, ..second };
        assert_eq!(history.adopt(third, 3).expect("written"), settled);
        assert_eq!(file::read(dir.path()).expect("read"), Some(Stored::Active(settled)));
    }

    #[test]
    fn disowned_directory_ignores_later_settle_and_adopt() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let own = Tag::random(0);
        let history = History::new(dir.path().to_owned(), own);
        history.disown().expect("written");
        assert_eq!(history.adopt(Tag::random(0), 1).expect("ignored"), own);
        history.settle().expect("ignored");
        assert_eq!(history.tag(), own);
        assert_eq!(file::read(dir.path()).expect("read"), Some(Stored::Disowned(own)));
    }
}
