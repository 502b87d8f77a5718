//! Turns object writes into store transactions: a compare on the object's mod_revision, the [`Extra`] keys, and the
//! writer's fencing term.
//!
//! Only this module and `watch_cache::feed` talk to the store about objects (I2). A rejected transaction has written
//! nothing and reports why. An unknown outcome is a separate error, and is never retried here.

use bytes::Bytes;
use parking_lot::Mutex;
use pintle_api::status::{Reason, Status};
use pintle_base::clock::{self, Instant};
use pintle_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op, response_op,
};
use pintle_proto::mvccpb::KeyValue;
use pintle_store::{Store, StoreError};

use crate::limits;
use crate::storage::encryption::{Encryption, Sealed};
use crate::types::Extra;

/// The reason why a conditional write did not succeed.
pub enum Refused {
    /// The object is not at the expected revision. Holds the current value, if any. Nothing was written.
    Changed(Option<KeyValue>),
    /// The compare on an [`Extra`] key failed. Nothing was written.
    Claimed,
    /// The write could not be attempted, or its outcome is unknown.
    Failed(Box<Status>),
}

impl From<StoreError> for Refused {
    fn from(error: StoreError) -> Self {
        Self::Failed(Box::new(status_of(&error)))
    }
}

impl From<Sealed> for Refused {
    fn from(error: Sealed) -> Self {
        Self::Failed(Box::new(Status::from(&error)))
    }
}

pub struct Storage {
    store: Store,
    encryption: Encryption,
    lease: Mutex<Option<SharedLease>>,
}

#[derive(Clone, Copy)]
struct SharedLease {
    id: i64,
    since: Instant,
    objects: u32,
}

/// One conditional write. `expected` is the required mod_revision, or 0 for absent. A `value` of `None` deletes the
/// key.
pub struct Write<'a> {
    pub key: Bytes,
    pub expected: i64,
    pub value: Option<Bytes>,
    pub lease: i64,
    pub extra: &'a [Extra],
    pub fence: Option<u64>,
}

impl Storage {
    pub fn new(store: Store, encryption: Encryption) -> Self {
        Self { store: store.for_objects(), encryption, lease: Mutex::new(None) }
    }

    /// Does the write and returns its revision.
    pub async fn write(&self, write: Write<'_>) -> Result<i64, Refused> {
        let request = transaction(&write, &self.encryption)?;
        let response = self.store.txn(request, write.fence).await?;
        if response.succeeded {
            return Ok(response.header.map_or(0, |header| header.revision));
        }
        let current = found(response);
        let at = current.as_ref().map_or(0, |kv| kv.mod_revision);
        // If the object's own compare held, the one that failed was on an `Extra` key.
        if at == write.expected { Err(Refused::Claimed) } else { Err(Refused::Changed(current)) }
    }

    /// Linearizable read of one key.
    pub async fn read(&self, key: Bytes) -> Result<Option<KeyValue>, StoreError> {
        let response = self.store.range(RangeRequest { key, ..RangeRequest::default() }).await?;
        Ok(response.kvs.into_iter().next())
    }

    /// Returns a store lease that expires an Event after [`limits::EVENT_TTL`]. Events written at about the same time
    /// share it.
    pub async fn event_lease(&self) -> Result<i64, StoreError> {
        let now = clock::now();
        {
            let mut lease = self.lease.lock();
            if let Some(shared) = lease.as_mut() {
                let young = now.saturating_duration_since(shared.since) < limits::LEASE_SHARE;
                if young && shared.objects < limits::LEASE_OBJECTS {
                    shared.objects += 1;
                    return Ok(shared.id);
                }
            }
        }
        let ttl = (limits::EVENT_TTL + limits::LEASE_SHARE).as_secs();
        let request = LeaseGrantRequest { ttl: i64::try_from(ttl).unwrap_or(i64::MAX), id: 0 };
        let id = self.store.lease_grant(request).await?.id;
        *self.lease.lock() = Some(SharedLease { id, since: now, objects: 1 });
        Ok(id)
    }
}

fn transaction(write: &Write<'_>, encryption: &Encryption) -> Result<TxnRequest, Sealed> {
    let mut request = TxnRequest {
        compare: vec![at_revision(write.key.clone(), write.expected)],
        success: vec![match &write.value {
            Some(value) => put(write.key.clone(), encryption.seal(&write.key, value.clone())?, write.lease),
            None => delete(write.key.clone()),
        }],
        failure: vec![RequestOp {
            request: Some(request_op::Request::RequestRange(RangeRequest {
                key: write.key.clone(),
                ..RangeRequest::default()
            })),
        }],
    };
    for extra in write.extra {
        match extra {
            Extra::Claim { key, value } => {
                request.compare.push(at_revision(key.clone(), 0));
                // Some allocation keys are API objects, such as IPAddresses, and may need encryption.
                request.success.push(put(key.clone(), encryption.seal(key, value.clone())?, 0));
            }
            Extra::Release { key } => request.success.push(delete(key.clone())),
            Extra::Unchanged { key, revision } => request.compare.push(at_revision(key.clone(), *revision)),
            Extra::Replace { key, revision, value } => {
                request.compare.push(at_revision(key.clone(), *revision));
                request.success.push(put(key.clone(), encryption.seal(key, value.clone())?, 0));
            }
        }
    }
    Ok(request)
}

fn at_revision(key: Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })),
    }
}

fn delete(key: Bytes) -> RequestOp {
    RequestOp {
        request: Some(request_op::Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        })),
    }
}

fn found(response: TxnResponse) -> Option<KeyValue> {
    match response.responses.into_iter().next()?.response? {
        response_op::Response::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// Maps store errors to API errors. A write that may have committed is a 504, never a code that invites a retry.
pub fn status_of(error: &StoreError) -> Status {
    match error {
        StoreError::Fenced { .. } => Status {
            status: "Failure".into(),
            code: 409,
            reason: Reason::Conflict,
            message: error.to_string(),
            ..Status::default()
        },
        StoreError::Compacted { .. } => Status::expired("The provided resource version is too old"),
        StoreError::FutureRevision => Status::timeout(error, 1),
        StoreError::TooLarge => {
            Status::too_large_because("the object, its allocations and its ResourceQuotas do not fit into one write")
        }
        StoreError::Overloaded => Status::too_many_requests(error.to_string(), 1),
        StoreError::NoLeader | StoreError::Stopped => Status::service_unavailable(error.to_string()),
        StoreError::Unknown | StoreError::ReadTimeout => Status::timeout(error, 0),
        other => Status::internal(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::encryption::tests::{cipher, encryption};

    #[test]
    fn transaction_encrypts_all_objects_and_nothing_else() {
        let encryption = encryption("['*.*']", &[cipher("aescbc", &["one"])]);
        let value = Bytes::from_static(b"{}");
        let claim = |key: &'static str| Extra::Claim { key: key.into(), value: value.clone() };
        let quota = Extra::Replace { key: "/registry/resourcequotas/a/q".into(), revision: 7, value: value.clone() };
        let extra = [claim("/registry/ipaddresses/10.96.0.9"), quota, claim("/pintle/alloc/clusterip/10.96.0.9")];
        let key = "/registry/services/specs/a/web".into();
        let write = Write { key, expected: 0, value: Some(value), lease: 0, extra: &extra, fence: None };
        let request = transaction(&write, &encryption).expect("encrypted");
        let sealed = request.success.iter().map(|operation| match &operation.request {
            Some(request_op::Request::RequestPut(put)) => put.value.starts_with(b"k8s:enc:"),
            other => panic!("{other:?}"),
        });
        assert_eq!(sealed.collect::<Vec<_>>(), [true, true, true, false]);
    }
}
