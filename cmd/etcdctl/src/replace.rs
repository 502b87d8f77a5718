//! `member replace`: replaces one member with another in a single command. It combines the calls in `cluster`, and uses
//! only etcd's own API, so it works on etcd too.
//!
//! The command lists the members, takes the next missing step, and repeats, so a second run resumes an interrupted one.
//! The new member is a learner before it votes and the old one is removed last, so the quorum never needs more members
//! than are available. The old one goes first only if the new one takes its address.

use std::time::Duration;

use pintle_base::clock::{self, Instant};
use pintle_proto::etcdserverpb as e;

use super::client::{CallError, Client, lost};
use super::cluster::{started_with, urls};
use super::print::{self, Format};
use super::{Context, Done, Failure, go};

/// The polling interval while the new member starts or catches up.
const POLL: Duration = Duration::from_secs(1);

/// The arguments of a replacement.
pub struct Replacement {
    /// The old member: its id in hexadecimal, or its name.
    pub old: String,
    /// The new member's name and peer addresses.
    pub name: String,
    pub peer_urls: String,
    pub timeout: Duration,
}

/// The next step of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Add,
    /// The new member is known but has not been started.
    AwaitStart(u64),
    Promote(u64),
    /// Remove the old member, because the new one votes or needs its address.
    Remove(u64),
    Done(u64),
}

/// Finds the old member's id.
fn find_old(members: &[e::Member], old: &str, urls: &[String]) -> Result<u64, String> {
    if let Some(member) = go::hex(old).ok().and_then(|id| members.iter().find(|member| member.id == id)) {
        return Ok(member.id);
    }
    let named: Vec<&e::Member> = members.iter().filter(|member| member.name == old).collect();
    // The new one may have the same name.
    let others: Vec<&e::Member> = named.iter().copied().filter(|member| !same(&member.peer_ur_ls, urls)).collect();
    match (&named[..], &others[..]) {
        ([one], _) | (_, [one]) => Ok(one.id),
        ([], _) => Err(format!("no member {old}; see `member list`")),
        _ => Err(format!("several members are called {old}; give the ID")),
    }
}

/// Returns the next step. `removed` is whether this command has removed the old member.
fn next(members: &[e::Member], old: u64, urls: &[String], removed: bool) -> Step {
    let new = members.iter().find(|member| member.id != old && same(&member.peer_ur_ls, urls));
    let old = members.iter().find(|member| member.id == old);
    match (old, new) {
        (Some(old), None) if !removed && old.peer_ur_ls.iter().any(|url| urls.contains(url)) => Step::Remove(old.id),
        (_, None) => Step::Add,
        (_, Some(new)) if new.name.is_empty() => Step::AwaitStart(new.id),
        (_, Some(new)) if new.is_learner => Step::Promote(new.id),
        (Some(old), Some(_)) => Step::Remove(old.id),
        (None, Some(new)) => Step::Done(new.id),
    }
}

fn same(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().all(|url| other.contains(url))
}

/// Whether the error is transient: the new member has yet to catch up, or the others to become reachable.
fn is_transient(error: &CallError) -> bool {
    const TRANSIENT: [&str; 3] = [
        "etcdserver: can only promote a learner member which is in sync with leader",
        "etcdserver: unhealthy cluster",
        "etcdserver: re-configuration failed due to not enough started members",
    ];
    TRANSIENT.iter().any(|text| error.has_message(text))
}

/// Whether a call may have failed for lack of a leader. That is likely here, because the member to be replaced may just
/// have died while it led. The next member list shows whether a change was made.
fn is_undecided(error: &CallError) -> bool {
    match error {
        CallError::DeadlineExceeded => true,
        CallError::Refused(status) => lost(status),
    }
}

/// Takes the missing steps until the new member votes and the old one is gone.
pub async fn run(context: &Context, wanted: &Replacement) -> Done {
    let urls = urls(&wanted.peer_urls)?;
    let client = context.client().await?;
    // This needs no leader, so a wrong endpoint or certificate fails now, and not after the whole wait.
    client.send(e::MemberListRequest { linearizable: false }).await?;

    let mut waiting = Waiting::new(wanted.timeout);
    let list = members(&client, &mut waiting).await?;
    let old = find_old(&list.members, &wanted.old, &urls).map_err(Failure::bad_args)?;
    let mut removed = false;
    let mut is_add_undecided = false;
    loop {
        let list = members(&client, &mut waiting).await?;
        let why = match next(&list.members, old, &urls, removed) {
            Step::Add => match client.send(e::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true }).await {
                Ok(response) => {
                    is_add_undecided = false;
                    let new = response.member.as_ref().map_or(0, |member| member.id);
                    say_added(context, wanted, &response.members, new);
                    continue;
                }
                Err(error) if is_undecided(&error) => {
                    is_add_undecided = true;
                    format!("the new member to be added ({error})")
                }
                Err(error) => return Err(error.into()),
            },
            Step::Done(new) => return finished(context, &list, old, new),
            Step::AwaitStart(new) if is_add_undecided => {
                is_add_undecided = false;
                say_added(context, wanted, &list.members, new);
                continue;
            }
            Step::AwaitStart(new) => format!("member {new:x} to be started"),
            Step::Promote(id) => match client.send(e::MemberPromoteRequest { id }).await {
                Ok(_) => continue,
                // It was promoted automatically in the meantime.
                Err(error) if error.has_message("etcdserver: can only promote a learner member") => continue,
                Err(error) if is_transient(&error) => format!("member {id:x} to catch up"),
                Err(error) if is_undecided(&error) => format!("member {id:x} to be promoted ({error})"),
                Err(error) => return Err(error.into()),
            },
            Step::Remove(id) => match client.send(e::MemberRemoveRequest { id }).await {
                Ok(_) => {
                    removed = true;
                    say(context, &format!("Member {id:16x} removed"));
                    continue;
                }
                Err(error) if is_transient(&error) => "the other members to respond".to_owned(),
                Err(error) if is_undecided(&error) => format!("member {id:x} to be removed ({error})"),
                Err(error) => return Err(error.into()),
            },
        };
        waiting.pause(&why).await?;
    }
}

/// Lists the members, waiting for a leader if necessary.
async fn members(client: &Client, waiting: &mut Waiting) -> Result<e::MemberListResponse, Failure> {
    loop {
        match client.send(e::MemberListRequest { linearizable: true }).await {
            Ok(response) => return Ok(response),
            Err(error) if is_undecided(&error) => waiting.pause("a leader").await?,
            Err(error) => return Err(error.into()),
        }
        // This member may be cut off from a leader that the others have.
        client.next().await;
    }
}

fn say_added(context: &Context, wanted: &Replacement, members: &[e::Member], new: u64) {
    say(context, &format!("Member {new:16x} added. Start it, as {}, with:", wanted.name));
    say(context, &started_with(members, new, &wanted.name, &wanted.peer_urls));
}

fn finished(context: &Context, response: &e::MemberListResponse, old: u64, new: u64) -> Done {
    let cluster = response.header.unwrap_or_default().cluster_id;
    let text = format!("Member {old:16x} replaced by {new:16x} in cluster {cluster:16x}");
    context.printer.print_message_without_fields(text, response)
}

/// Prints a message: to standard output in the simple format, and to standard error in the machine-readable ones.
fn say(context: &Context, text: &str) {
    if context.printer.format == Format::Simple {
        // A closed standard output must not abort the replacement.
        let _ = print::out(format!("{text}\n"));
    } else {
        eprintln!("{text}");
    }
}

/// Reports each reason for waiting once, and then the elapsed time periodically.
struct Waiting {
    began: Instant,
    limit: Duration,
    why: String,
    since: Option<Instant>,
    reported: u64,
}

impl Waiting {
    /// The seconds between two lines for the same reason.
    const EVERY: u64 = 10;

    fn new(limit: Duration) -> Self {
        Self { began: clock::now(), limit, why: String::new(), since: None, reported: 0 }
    }

    /// Sleeps until the next attempt. Fails once the command has run for its time limit.
    async fn pause(&mut self, why: &str) -> Result<(), Failure> {
        self.report(why);
        let limit = self.limit;
        if self.began.elapsed() >= limit {
            return Err(Failure::error(format!("waited {limit:?} for {why}; run the same command again to resume")));
        }
        clock::sleep(POLL).await;
        Ok(())
    }

    fn report(&mut self, why: &str) {
        if self.why != why {
            *self = Self { why: why.to_owned(), since: Some(clock::now()), reported: 0, ..*self };
            eprintln!("waiting for {why}");
        }
        let seconds = self.since.map_or(0, |since| since.elapsed().as_secs());
        if seconds >= self.reported + Self::EVERY {
            self.reported = seconds;
            eprintln!("waiting for {why}, {seconds} s");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://new:2380";

    fn member(id: u64, name: &str, url: &str, is_learner: bool) -> e::Member {
        e::Member { id, name: name.to_owned(), peer_ur_ls: vec![url.to_owned()], is_learner, ..e::Member::default() }
    }

    fn step(members: &[e::Member], removed: bool) -> Step {
        next(members, 2, &[URL.to_owned()], removed)
    }

    #[test]
    fn the_new_one_votes_before_the_old_one_goes() {
        let (first, old) = (member(1, "a", "http://a", false), member(2, "b", "http://b", false));
        let with = |new: e::Member| [first.clone(), old.clone(), new];
        assert_eq!(step(&[first.clone(), old.clone()], false), Step::Add);
        assert_eq!(step(&with(member(3, "", URL, true)), false), Step::AwaitStart(3));
        assert_eq!(step(&with(member(3, "c", URL, true)), false), Step::Promote(3));
        assert_eq!(step(&with(member(3, "c", URL, false)), false), Step::Remove(2));
        assert_eq!(step(&[first.clone(), member(3, "c", URL, false)], true), Step::Done(3));
    }

    #[test]
    fn an_address_is_free_only_once_the_old_one_has_gone() {
        let (first, old) = (member(1, "a", "http://a", false), member(2, "b", URL, false));
        assert_eq!(step(&[first.clone(), old], false), Step::Remove(2));
        assert_eq!(step(std::slice::from_ref(&first), true), Step::Add);
        assert_eq!(step(&[first, member(4, "", URL, true)], true), Step::AwaitStart(4));
    }

    #[test]
    fn the_old_one_is_found_by_id_or_by_a_name_that_is_its_alone() {
        let urls = [URL.to_owned()];
        let list = [member(0xa, "m", "http://a", false), member(0xb, "b", "http://b", false)];
        assert_eq!(find_old(&list, "a", &urls), Ok(0xa));
        assert_eq!(find_old(&list, "m", &urls), Ok(0xa));
        assert!(find_old(&list, "x", &urls).unwrap_err().contains("no member x"));
        let renewed = [list[0].clone(), member(0xc, "m", URL, true)];
        assert_eq!(find_old(&renewed, "m", &urls), Ok(0xa));
        let doubled = [list[0].clone(), member(0xc, "m", "http://c", true)];
        assert!(find_old(&doubled, "m", &urls).unwrap_err().contains("several"));
    }
}
