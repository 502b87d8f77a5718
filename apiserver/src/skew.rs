//! Which versions of pintle may run in one cluster. docs/operate/upgrading.md states the same rules.

use std::ops::RangeInclusive;

/// The `gitVersion` that `/version` reports.
pub const GIT_VERSION: &str = concat!("v1.37.0+pintle.", env!("CARGO_PKG_VERSION"));

/// In minor versions. An agent on a server's machine is upgraded with that server, before the other servers are.
const AGENT_SKEW: RangeInclusive<i64> = -2..=1;
const SERVER_SKEW: RangeInclusive<i64> = -1..=1;
/// Three releases share this version, so it says nothing about their age. Each upgrades directly to any later version.
const FIRST_VERSION: &str = "0.1.0";

/// Returns the error if servers of version `server` reject an agent of version `agent`.
pub fn agent_conflict(agent: &str, server: &str) -> Option<String> {
    if agent == FIRST_VERSION {
        return None;
    }

    let distance = distance(agent, server).filter(|distance| !AGENT_SKEW.contains(distance))?;
    Some(match distance < 0 {
        true => format!("agent {agent} is more than two minor versions older than server {server}; upgrade the agent"),
        false => {
            format!("agent {agent} is more than one minor version newer than server {server}; upgrade the servers")
        }
    })
}

/// Whether servers of these versions may be members of one cluster.
pub fn servers_agree(one: &str, other: &str) -> bool {
    if one == FIRST_VERSION || other == FIRST_VERSION {
        return true;
    }

    distance(one, other).is_none_or(|distance| SERVER_SKEW.contains(&distance))
}

/// Returns how many minor versions `version` is ahead of `base`; `None` if either does not parse. A release cannot know
/// the last minor version of its major version, so the next major version counts as one step.
fn distance(version: &str, base: &str) -> Option<i64> {
    let parse = |text: &str| {
        let mut numbers = text.split('.').map(|number| number.parse::<u32>().ok().map(i64::from));
        Some((numbers.next()??, numbers.next()??))
    };
    let ((major, minor), (base_major, base_minor)) = (parse(version)?, parse(base)?);
    Some(match major - base_major {
        0 => minor - base_minor,
        1 => minor + 1,
        -1 => -(base_minor + 1),
        majors => majors.signum() * i64::MAX,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_releases_upgrade_directly_to_any_version() {
        for later in ["0.2.0+20261231120000.0123abcd", "0.7.0", "2.3.0"] {
            assert!(servers_agree(FIRST_VERSION, later), "{later}");
            assert_eq!(agent_conflict(FIRST_VERSION, later), None, "{later}");
        }
    }

    #[test]
    fn agents_may_lag_further_than_servers() {
        for (version, agent_fits, server_fits) in [
            ("1.4.9", true, true),
            ("1.5.0-rc.1", true, true),
            ("1.6.0", false, false),
            ("1.6.0+20261231120000.0123abcd.dirty", false, false),
            ("1.3.0", true, true),
            ("1.2.0", true, false),
            ("1.1.7", false, false),
            ("2.0.0", true, true),
            ("2.1.0", false, false),
            ("0.9.0", false, false),
            ("3.0.0", false, false),
            ("", true, true),
        ] {
            let found = (agent_conflict(version, "1.4.0").is_none(), servers_agree(version, "1.4.0"));
            assert_eq!(found, (agent_fits, server_fits), "{version}");
        }
    }
}
