//! Prepares the connection to another server while the live one is still in use, so that a move leaves no gap.

use std::sync::Arc;

use futures::future::BoxFuture;
use pintle_base::error::Chain;
use tokio::sync::oneshot;

use super::dial::{self, Dialed};
use super::gate::Gate;
use super::timeouts::Timeouts;
use super::{Endpoint, Options};

/// A request to move to another server.
pub(super) struct Move {
    pub endpoint: Endpoint,
    /// The server must respond to a `GET` of this path with success.
    pub ready_path: &'static str,
    pub outcome: oneshot::Sender<Result<(), String>>,
}

/// A connection that can replace the live one.
pub(super) struct Prepared {
    pub dialed: Dialed,
    pub outcome: oneshot::Sender<Result<(), String>>,
}

/// At most one move that is being prepared. Dropping it cancels the move.
#[derive(Default)]
pub(super) struct Standby {
    preparing: Option<BoxFuture<'static, Option<Box<Prepared>>>>,
}

impl Standby {
    /// Replaces an earlier move.
    pub fn start(&mut self, request: Move, options: &Options, gate: Option<Arc<dyn Gate>>, timeouts: Timeouts) {
        let Move { endpoint, ready_path, outcome } = request;
        let tls = Arc::clone(&options.tls);
        let name = options.server_name.clone();

        self.preparing = Some(Box::pin(async move {
            match dial::dial_ready(&endpoint, &tls, name.as_deref(), gate.as_deref(), timeouts, ready_path).await {
                Ok(dialed) => Some(Box::new(Prepared { dialed, outcome })),
                Err(error) => {
                    // The caller may have stopped waiting.
                    let _ = outcome.send(Err(Chain(&error).to_string()));
                    None
                }
            }
        }));
    }

    /// Waits for a move that can go ahead. Cancel safe.
    pub async fn prepared(&mut self) -> Box<Prepared> {
        if let Some(preparing) = &mut self.preparing {
            let prepared = preparing.await;
            self.preparing = None;
            if let Some(prepared) = prepared {
                return prepared;
            }
        }
        std::future::pending().await
    }
}
