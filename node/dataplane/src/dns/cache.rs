//! Caches upstream DNS responses for their TTL, and for at most 30 seconds.
//!
//! There are two generations. Responses go into the young one; when it is full, it replaces the old one. This bounds
//! the cache without tracking the least recently used entry.

use std::collections::HashMap;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{RData, Record};
use pintle_base::clock::{self, Instant};

use crate::limits;

/// The cache key: the parts of a query that its response depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CacheKey {
    query: Query,
    dnssec: bool,
    unchecked: bool,
}

impl CacheKey {
    /// Returns `None` for uncacheable queries, such as those with EDNS options, whose responses may be specific to one
    /// client.
    pub fn of(message: &Message) -> Option<Self> {
        let [query] = message.queries.as_slice() else { return None };
        let edns = message.edns.as_ref();
        if edns.is_some_and(|edns| !edns.options().options.is_empty()) || !message.metadata.recursion_desired {
            return None;
        }
        let dnssec = edns.is_some_and(|edns| edns.flags().dnssec_ok);
        Some(Self { query: query.clone(), dnssec, unchecked: message.metadata.checking_disabled })
    }
}

struct Entry {
    answer: Vec<u8>,
    since: Instant,
    lifetime: Duration,
}

#[derive(Default)]
pub struct Cache {
    young: HashMap<CacheKey, Entry>,
    old: HashMap<CacheKey, Entry>,
}

impl Cache {
    /// Returns the cached response with its TTLs reduced by its age. It still has the id of the original query.
    pub fn get(&self, question: &CacheKey) -> Option<Message> {
        let entry = self.young.get(question).or_else(|| self.old.get(question))?;
        let age = entry.since.elapsed();
        if age >= entry.lifetime {
            return None;
        }
        let mut answer = Message::from_vec(&entry.answer).ok()?;
        let age = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        for record in answer.answers.iter_mut().chain(&mut answer.authorities).chain(&mut answer.additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(answer)
    }

    pub fn put(&mut self, question: CacheKey, bytes: &[u8], answer: &Message) {
        let seconds = lifetime(answer).min(limits::DNS_CACHED);
        if seconds == 0 || bytes.len() > limits::DNS_CACHED_BYTES {
            return;
        }
        if self.young.len() >= limits::DNS_CACHE / 2 && !self.young.contains_key(&question) {
            self.old = std::mem::take(&mut self.young);
        }
        let lifetime = Duration::from_secs(seconds.into());
        self.young.insert(question, Entry { answer: bytes.to_vec(), since: clock::now(), lifetime });
    }
}

/// Returns the seconds for which a response may be cached; 0 if it must not be.
// Negative caching follows RFC 2308.
fn lifetime(answer: &Message) -> u32 {
    let shortest = |records: &[Record]| records.iter().map(|record| record.ttl).min();
    match answer.metadata.response_code {
        _ if answer.metadata.truncation => 0,
        ResponseCode::NoError if !answer.answers.is_empty() => shortest(&answer.answers).unwrap_or(0),
        ResponseCode::NoError | ResponseCode::NXDomain => {
            let denial = answer.authorities.iter().find_map(|record| match &record.data {
                RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
                _ => None,
            });
            denial.map_or(0, |denial| denial.min(shortest(&answer.answers).unwrap_or(denial)))
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::{Edns, MessageType, OpCode};
    use hickory_proto::rr::rdata::{A, SOA};
    use hickory_proto::rr::{Name, RecordType};

    fn question(name: &str) -> CacheKey {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).expect("name"), RecordType::A));
        CacheKey::of(&message).expect("question")
    }

    fn answer(code: ResponseCode, addresses: &[u32], denial: Option<(u32, u32)>) -> Message {
        let mut message = Message::response(7, OpCode::Query);
        message.metadata.response_code = code;
        let name = Name::from_ascii("example.org.").expect("name");
        let address = |ttl: &u32| Record::from_rdata(name.clone(), *ttl, RData::A(A::new(192, 0, 2, 1)));
        message.answers = addresses.iter().map(address).collect();
        message.authorities.extend(denial.map(|(ttl, minimum)| {
            Record::from_rdata(name.clone(), ttl, RData::SOA(SOA::new(name.clone(), name.clone(), 1, 1, 1, 1, minimum)))
        }));
        message
    }

    fn put(cache: &mut Cache, name: &str, answer: &Message) {
        cache.put(question(name), &answer.to_vec().expect("bytes"), answer);
    }

    #[tokio::test(start_paused = true)]
    async fn answers_live_as_long_as_they_say() {
        let ok = ResponseCode::NoError;
        for (answer, seconds) in [
            (answer(ok, &[20, 10], None), 10),
            (answer(ok, &[86_400], None), limits::DNS_CACHED),
            (answer(ok, &[0], None), 0),
            (answer(ok, &[], None), 0),
            (answer(ok, &[], Some((9, 300))), 9),
            (answer(ResponseCode::NXDomain, &[], Some((300, 8))), 8),
            (answer(ResponseCode::NXDomain, &[], None), 0),
            (answer(ResponseCode::ServFail, &[20], Some((9, 9))), 0),
        ] {
            let mut cache = Cache::default();
            put(&mut cache, "example.org.", &answer);
            assert_eq!(cache.get(&question("EXAMPLE.org.")).is_some(), seconds > 0, "{answer}");
            if seconds > 1 {
                clock::sleep(Duration::from_secs(u64::from(seconds) - 1)).await;
                let kept = cache.get(&question("example.org.")).expect("kept");
                let left = |message: &Message| {
                    message.answers.iter().chain(&message.authorities).map(|record| record.ttl).min()
                };
                assert_eq!(left(&kept), left(&answer).map(|ttl| ttl - (seconds - 1)));
            }
            clock::sleep(Duration::from_secs(1)).await;
            assert!(cache.get(&question("example.org.")).is_none(), "{answer}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_cache_is_bounded_and_forgets_the_oldest_first() {
        let (mut cache, answer) = (Cache::default(), answer(ResponseCode::NoError, &[30], None));
        for number in 0..=limits::DNS_CACHE {
            put(&mut cache, &format!("{number}.example.org."), &answer);
            assert!(cache.young.len() + cache.old.len() <= limits::DNS_CACHE);
        }
        assert!(cache.get(&question("0.example.org.")).is_none());
        assert!(cache.get(&question(&format!("{}.example.org.", limits::DNS_CACHE - 1))).is_some());
        let large = self::answer(ResponseCode::NoError, &[30; 300], None);
        put(&mut cache, "large.example.org.", &large);
        assert!(cache.get(&question("large.example.org.")).is_none());
    }

    #[test]
    fn questions_with_options_are_not_kept() {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        assert!(CacheKey::of(&message).is_none());
        message.add_query(Query::query(Name::root(), RecordType::NS));
        assert!(CacheKey::of(&message).is_none(), "not recursive");
        message.metadata.recursion_desired = true;
        let plain = CacheKey::of(&message);
        let mut edns = Edns::new();
        edns.set_dnssec_ok(true);
        message.edns = Some(edns);
        assert!(plain.is_some() && CacheKey::of(&message).is_some_and(|other| Some(other) != plain));
    }
}
