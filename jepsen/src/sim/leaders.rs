//! A simulated controller, to test fencing: it checks that its member leads, works for a while, and then writes with
//! that term. If another member leads by then, the write must be rejected.

use std::time::Duration;

use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_proto::etcdserverpb::request_op::Request as Op;
use pintle_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use pintle_store::{Store, StoreError};

use crate::history::{Event, Outcome, Request, Response};
use crate::recorder::Recorder;

/// Interval of the leadership checks.
const LOOK: Duration = Duration::from_millis(200);
/// The longest work, in milliseconds: longer than it takes to elect another leader.
const WORK: u64 = 2_500;

#[derive(Clone)]
pub(super) struct Acting {
    pub recorder: Recorder,
    pub key: String,
}

impl Acting {
    /// Starts a controller at a member. Terms begin again after each restore, so each `history` has its own key.
    pub fn begin(&self, member: usize, history: u32, store: &Store, group: &Group) {
        let (acting, store) = (Self { key: format!("{}-{history}", self.key), ..self.clone() }, store.clone());
        group.spawn_until_stopped("leader", async move {
            let leadership = store.leadership();
            loop {
                clock::sleep(LOOK).await;
                let now = *leadership.borrow();
                if now.leading {
                    clock::sleep(Duration::from_millis(rng::below(WORK))).await;
                    acting.write(member, &store, now.term).await;
                }
            }
        });
    }

    async fn write(&self, member: usize, store: &Store, term: u64) {
        let op = self.recorder.number();
        let (key, value) = (self.key.clone(), format!("{op} term {term}"));
        let put = PutRequest { key: key.clone().into(), value: value.clone().into(), ..PutRequest::default() };
        let txn =
            TxnRequest { success: vec![RequestOp { request: Some(Op::RequestPut(put)) }], ..TxnRequest::default() };
        let then = vec![Request::Put { key, value, lease: 0 }];
        let request = Request::Txn { when: Vec::new(), then, otherwise: Vec::new() };
        self.recorder.record(Event::Begin { op, member, request });
        let mut ending = Ending { recorder: &self.recorder, op, outcome: None };
        ending.outcome = Some(match store.txn(txn, Some(term)).await {
            Ok(response) => Outcome::Done {
                revision: response.header.map_or(0, |header| header.revision),
                answer: Response::Txn { held: true, answers: vec![Response::Put] },
            },
            Err(error @ StoreError::Fenced { .. }) => Outcome::Refused(error.to_string()),
            Err(error) => Outcome::Unknown(error.to_string()),
        });
    }
}

/// Records the outcome of a request on drop, even if its member crashed.
struct Ending<'a> {
    recorder: &'a Recorder,
    op: u64,
    outcome: Option<Outcome>,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        let outcome = self.outcome.take().unwrap_or_else(|| Outcome::Unknown("the member crashed".to_owned()));
        self.recorder.record(Event::End { op: self.op, outcome });
    }
}
