//! Tells a machine that keeps using a holder's address from a previous holder whose lease is ending. Pure.

use std::time::Duration;

use crate::{Mac, limits};

/// Tracks another machine that announces the address or answers probes for it. Times count from any fixed moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConflictDetector(Option<ConflictingMac>);

#[derive(Clone, Copy, Debug)]
struct ConflictingMac {
    mac: Mac,
    first: Duration,
    last: Duration,
}

impl ConflictDetector {
    /// Records a sighting. Of several machines, the first counts until it is gone.
    pub fn see(&mut self, mac: Mac, now: Duration) {
        let seen = self.recent(now).unwrap_or(ConflictingMac { mac, first: now, last: now });
        if seen.mac == mac {
            self.0 = Some(ConflictingMac { last: now, ..seen });
        }
    }

    /// Returns the machine if it has had the address for longer than a move takes.
    pub fn lasting(&self, now: Duration) -> Option<Mac> {
        self.recent(now).filter(|seen| seen.last >= seen.first + limits::ADDRESS_CONFLICT).map(|seen| seen.mac)
    }

    fn recent(&self, now: Duration) -> Option<ConflictingMac> {
        self.0.filter(|seen| now < seen.last + limits::ADDRESS_CONFLICT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_continuing_sightings_are_a_conflict() {
        let at = Duration::from_secs;
        let mut conflict = ConflictDetector::default();
        for second in [0, 8, 60, 65, 70] {
            conflict.see([2; 6], at(second));
            conflict.see([4; 6], at(second));
            assert_eq!(conflict.lasting(at(second)), None);
        }

        conflict.see([2; 6], at(75));
        assert_eq!(conflict.lasting(at(85)), Some([2; 6]));
        assert_eq!(conflict.lasting(at(90)), None);
    }
}
