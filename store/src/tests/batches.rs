//! Which entries share a write to the database.

use bytes::Bytes;
use pintle_proto::etcdserverpb::PutRequest;
use prost::Message;

use super::local::Local;
use crate::command::Operation;
use crate::limits;

fn put(key: usize, bytes: usize) -> Operation {
    let request =
        PutRequest { key: key.to_string().into(), value: Bytes::from(vec![0; bytes]), ..PutRequest::default() };
    Operation::Put(request.encode_to_vec().into())
}

/// The number of entries in each write.
fn writes(entries: &[(u64, Vec<Operation>)]) -> Vec<usize> {
    Local::open().apply_batches(entries).iter().map(Vec::len).collect()
}

#[test]
fn each_entry_gets_its_own_replies() {
    let local = Local::open();
    let replies = local.apply_batches(&[(1, vec![put(1, 1), put(2, 1)]), (1, vec![put(1, 1)])]);

    let [write] = &replies[..] else { panic!("one write: {replies:?}") };
    let revisions: Vec<Vec<i64>> = write.iter().map(|entry| entry.iter().map(|reply| reply.0).collect()).collect();
    assert_eq!(revisions, [vec![2, 3], vec![4]]);
    assert_eq!(local.engine().current().state().expect("state").applied_index, 2);
}

#[test]
fn an_entry_that_changes_more_than_keys_is_written_alone() {
    let entries = [vec![put(1, 1)], vec![put(2, 1)], vec![put(3, 1), Operation::Compact(2)], vec![put(4, 1)]];
    assert_eq!(writes(&entries.map(|operations| (1, operations))), [2, 1, 1]);
}

#[test]
fn a_write_has_entries_of_one_term() {
    assert_eq!(writes(&[1, 1, 2].map(|term| (term, vec![put(1, 1)]))), [2, 1]);
}

#[test]
fn a_write_ends_at_its_limits() {
    let large = (1, vec![put(1, limits::APPLY_BATCH_BYTES / 2)]);
    assert_eq!(writes(&vec![large; 3]), [2, 1]);

    let many = (1, (0..limits::APPLY_BATCH_CHANGES / 2).map(|key| put(key, 1)).collect());
    assert_eq!(writes(&vec![many; 3]), [2, 1]);
}
