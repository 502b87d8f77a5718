//! `top`: the largest and the busiest prefixes of this member ([`crate::top`]).

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use pintle_base::clock;
use pintle_proto::store_v1::{TopRequest, TopResponse};

use crate::auth::Grant;
use crate::error::StoreError;
use crate::limits;
use crate::mvcc::key::Interval;
use crate::mvcc::view::Source;
use crate::quota::Size;
use crate::store::Store;
use crate::top::{Counts, Table};

impl Store {
    /// The largest and the busiest prefixes of this member. The first call starts the count.
    pub async fn top(&self, request: TopRequest) -> Result<TopResponse, StoreError> {
        self.permitted(Grant::administer)?;
        if self.shared().top.begin() {
            self.count_for_top();
        }
        let depth = if request.depth == 0 { 2 } else { request.depth.min(limits::TOP_DEPTH) };
        let limit = if request.limit == 0 { limits::TOP_ROWS } else { request.limit.min(limits::TOP_ROWS) };
        let response = self.shared().top.report(depth as usize, limit as usize);
        Ok(TopResponse { revision: self.revision(), member_id: self.options().member_id, ..response })
    }

    /// Counts keys and bytes in a task, which ends when [`Store::top`] has not been called for a while.
    fn count_for_top(&self) {
        // The count runs as the member itself, so it does not use up the caller's share.
        let store = Store::own(Arc::clone(self.shared()));
        let stop = self.group().token();
        self.group().spawn("store-top", async move {
            let count = async {
                if let Err(error) = store.census().await {
                    tracing::debug!(%error, "keys and bytes were not counted");
                    store.shared().top.reset();
                }
                while let Some(due) = store.shared().top.end() {
                    clock::sleep_until(due).await;
                }
            };
            tokio::select! {
                () = count => (),
                () = stop.cancelled() => (),
            }
        });
    }

    async fn census(&self) -> Result<(), StoreError> {
        let shared = Arc::clone(self.shared());
        let table = self.read_long(move |view| {
            let (mut table, at) = (Table::default(), view.revision());
            shared.top.census_from(at);
            let scanned = view.scan(&Interval::From(Bytes::new()), at, &mut |row| {
                table.add(row.key, Counts::of(Size::of(row.key, row.value)));
                ControlFlow::Continue(())
            });
            scanned.map(|()| table).map_err(StoreError::storage)
        });
        self.shared().top.census_over(table.await?);
        Ok(())
    }
}
