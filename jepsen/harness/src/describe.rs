//! Requests, responses and events of a history as short text. Keys lose their prefix, and values their padding.

use std::time::Duration;

use crate::history::{Change, Condition, Event, FaultState, Item, Keys, Outcome, Request, Response};

/// Number of items or changes that are listed.
const LISTED: usize = 4;
const VALUE_CHARS: usize = 24;

/// A number with a noun in the singular or its regular plural.
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn members(members: &[usize]) -> String {
    members.iter().map(|member| format!("m{member}")).collect::<Vec<_>>().join(", ")
}

pub(crate) fn event(event: &Event) -> String {
    match event {
        Event::Begin { op, member, request: sent } => format!("request {op} goes to m{member}: {}", request(sent)),
        Event::End { op, outcome: ended } => format!("request {op} ends: {}", outcome(ended)),
        Event::Watch { watch, member, from } => format!("watch {watch} starts on m{member} at revision {from}"),
        Event::Shown { watch, revision, changes } => {
            format!("watch {watch} shows revision {revision}: {}", list(changes, change))
        }
        Event::Progress { watch, revision } => format!("watch {watch} reports progress up to revision {revision}"),
        Event::Hash { member, revision, hash } => format!("m{member} has hash {hash} at revision {revision}"),
        Event::Set { set, revision, replicas } => {
            format!("ReplicaSet {set} specifies {} at revision {revision}", count(*replicas as u64, "pod"))
        }
        Event::Pod { pod, revision, lives, .. } => {
            format!("pod {pod} {} at revision {revision}", if *lives { "exists" } else { "ends" })
        }
        Event::Status { member, status } if status.up => format!("m{member} is in term {}", status.term),
        Event::Status { member, .. } => format!("m{member} does not respond"),
        Event::Fault { state, kind, members: hit, evidence, .. } => match state {
            FaultState::Confirmed => format!("{kind} on {}: {evidence}", members(hit)),
            FaultState::Healed => format!("{kind} is healed"),
            FaultState::Failed => format!("{kind} is not confirmed: {evidence}"),
            FaultState::Skipped => format!("{kind} is skipped, needs {evidence}"),
        },
        Event::Command { failed: Some(error), .. } => format!("your command failed: {error}"),
        Event::Command { began, .. } => format!("your command of {:.2?} succeeded", Duration::from_micros(*began)),
        Event::Healed {} => "all faults are over".to_owned(),
    }
}

pub(crate) fn request(request: &Request) -> String {
    match request {
        Request::Put { key, value, lease: 0 } => format!("put {} = {}", name(key), unpadded(value)),
        Request::Put { key, value, lease } => format!("put {} = {} with lease {lease}", name(key), unpadded(value)),
        Request::Delete(range) => format!("delete {}", keys(range)),
        Request::Get { keys: range, revision, serializable } => {
            let at = if *revision > 0 { format!(" at revision {revision}") } else { String::new() };
            format!("get {}{at}{}", keys(range), if *serializable { " (serializable)" } else { "" })
        }
        Request::Txn { when, then, .. } if when.is_empty() => list(then, self::request),
        Request::Txn { when, then, otherwise } => {
            let (then, otherwise) = (list(then, self::request), list(otherwise, self::request));
            format!("if {}: {then}; else {otherwise}", list(when, condition))
        }
        Request::Grant { lease, seconds } => format!("grant lease {lease} for {seconds} s"),
        Request::Renew { lease } => format!("renew lease {lease}"),
        Request::Revoke { lease } => format!("revoke lease {lease}"),
        Request::Compact { revision } => format!("compact revision {revision}"),
    }
}

pub(crate) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done { revision, answer } => format!("{} at revision {revision}", response(answer)),
        Outcome::Refused(reason) => format!("refused ({reason})"),
        Outcome::Unknown(reason) => format!("outcome unknown ({reason})"),
    }
}

fn response(response: &Response) -> String {
    match response {
        Response::Put => "written".to_owned(),
        Response::Deleted(keys) => format!("{} deleted", count(keys.unsigned_abs(), "key")),
        Response::Items(items) => list(items, item),
        Response::Txn { held, answers } => {
            format!("{} ({})", if *held { "succeeded" } else { "comparison failed" }, list(answers, self::response))
        }
        Response::Lease(0) => "lease not found".to_owned(),
        Response::Lease(seconds) => format!("TTL {seconds} s"),
        Response::Revoked => "revoked".to_owned(),
        Response::Compacted => "compacted".to_owned(),
    }
}

/// The parts in which two responses differ.
pub(crate) fn difference(one: &Response, other: &Response) -> (String, String) {
    match (one, other) {
        (Response::Items(one), Response::Items(other)) => {
            let only = |own: &[Item], others: &[Item]| -> Vec<Item> {
                own.iter().filter(|item| !others.contains(item)).cloned().collect()
            };
            let (one, other) = (only(one, other), only(other, one));
            let short = (list(&one, item), list(&other, item));
            if short.0 == short.1 { (list(&one, item_in_full), list(&other, item_in_full)) } else { short }
        }
        (Response::Txn { held, answers }, Response::Txn { held: other_held, answers: others })
            if held == other_held =>
        {
            let differing = answers.iter().zip(others).find(|(one, other)| one != other);
            differing.map_or_else(|| (response(one), response(other)), |(one, other)| difference(one, other))
        }
        _ => (response(one), response(other)),
    }
}

fn condition(condition: &Condition) -> String {
    match condition {
        Condition::Modified { key, is: 0 } | Condition::Created { key, is: 0 } => format!("{} is absent", name(key)),
        Condition::Modified { key, is } => format!("{} was modified in {is}", name(key)),
        Condition::Created { key, is } => format!("{} was created in {is}", name(key)),
        Condition::Value { key, is } => format!("{} = {}", name(key), unpadded(is)),
    }
}

fn change(change: &Change) -> String {
    match change {
        Change::Put(item) => format!("{} = {}", name(&item.key), unpadded(&item.value)),
        Change::Delete(key) => format!("{} deleted", name(key)),
    }
}

fn item(item: &Item) -> String {
    format!("{} = {} (modified in {})", name(&item.key), unpadded(&item.value), item.modified)
}

fn item_in_full(Item { key, value, created, modified, version, lease }: &Item) -> String {
    let details = format!("created in {created}, modified in {modified}, version {version}, lease {lease}");
    format!("{} = {} ({}, {details})", name(key), unpadded(value), count(value.len() as u64, "byte"))
}

fn list<T>(items: &[T], describe: fn(&T) -> String) -> String {
    let first = items.iter().take(LISTED).map(describe).collect::<Vec<_>>().join(", ");
    match items.len() {
        0 => "nothing".to_owned(),
        1..=LISTED => first,
        all => format!("{first} and {} more", all - LISTED),
    }
}

fn keys(keys: &Keys) -> &str {
    if keys.end.is_some() { "all keys" } else { name(&keys.key) }
}

fn name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

fn unpadded(value: &str) -> String {
    value.trim_end_matches(['.', ' ']).chars().take(VALUE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(number: usize, version: i64) -> Item {
        Item { key: format!("/run/k{number}"), value: "7 ......".into(), modified: 9, version, ..Item::default() }
    }

    #[test]
    fn a_request_is_described_without_prefix_and_padding() {
        let key = "/run/k1".to_owned();
        let txn = Request::Txn {
            when: vec![Condition::Modified { key: key.clone(), is: 5 }],
            then: vec![Request::Put { key: key.clone(), value: "7 ......".into(), lease: 0 }],
            otherwise: vec![Request::Get { keys: Keys { key, end: None }, revision: 0, serializable: false }],
        };
        assert_eq!(request(&txn), "if k1 was modified in 5: put k1 = 7; else get k1");
    }

    #[test]
    fn a_difference_is_shown_wherever_it_is() {
        let all: Vec<Item> = (0..20).map(|number| stored(number, 1)).collect();
        let differs = |other: Vec<Item>| difference(&Response::Items(other), &Response::Items(all.clone()));
        assert_eq!(differs(all[..19].to_vec()), ("nothing".to_owned(), "k19 = 7 (modified in 9)".to_owned()));
        let (wrong, right) = differs([&all[..19], &[stored(19, 2)]].concat());
        assert!(wrong.contains("version 2") && right.contains("version 1"), "{wrong}; {right}");
    }
}
