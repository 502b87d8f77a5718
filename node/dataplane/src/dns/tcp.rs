//! Serves one TCP connection. Each response is sent as soon as it is ready (RFC 7766), so a query that waits for an
//! upstream resolver does not hold up those behind it.

use std::io;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio_util::codec::LengthDelimitedCodec;

use super::Server;
use super::forward::Transport;
use crate::limits;
use crate::permits::Permit;

/// The response to a query, if it gets one, and the permits that it holds until that is sent.
type Outcome = (Option<Vec<u8>>, Transport);

/// Runs until the client is idle, or has closed its side and got all responses.
pub(super) async fn serve(server: Arc<Server>, mut stream: TcpStream, permit: Permit, group: Group) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = stream.split();
    let mut queries = LengthDelimitedCodec::builder()
        .length_field_length(2)
        .max_frame_length(limits::DNS_QUERY_BYTES)
        .new_read(reader);
    let connection = Arc::new(Mutex::new(permit));
    // Bounded by `DNS_FORWARDED`: any other response is sent before the next query is read.
    let mut outcomes = FuturesUnordered::<oneshot::Receiver<Outcome>>::new();
    let mut is_reading = true;

    while is_reading || !outcomes.is_empty() {
        tokio::select! {
            biased;
            Some(outcome) = outcomes.next() => {
                let Ok((Some(response), _permits)) = outcome else { break };
                let Ok(size) = u16::try_from(response.len()) else { break };
                let frame = [size.to_be_bytes().as_slice(), response.as_slice()].concat();
                clock::timeout(limits::DNS_IDLE, writer.write_all(&frame)).await??;
            }
            query = queries.next(), if is_reading => match query.transpose()? {
                Some(query) => {
                    let transport = Transport::Tcp { connection: Arc::clone(&connection), waiting: None };
                    outcomes.push(start_query(Arc::clone(&server), query.to_vec(), transport, &group));
                }
                None => is_reading = false,
            },
            () = clock::sleep(limits::DNS_IDLE), if outcomes.is_empty() => break,
        }
    }
    Ok(())
}

/// Answers a query at once, unless it waits for a resolver. Then it gets a task, because equal queries of other clients
/// join it, and must not depend on this client reading its responses.
fn start_query(
    server: Arc<Server>,
    query: Vec<u8>,
    mut transport: Transport,
    group: &Group,
) -> oneshot::Receiver<Outcome> {
    let (sender, receiver) = oneshot::channel();
    let mut work = Box::pin(async move {
        let response = server.answer(&query, &mut transport).await;
        // The connection may have ended.
        let _ = sender.send((response, transport));
    });
    if work.as_mut().now_or_never().is_none() {
        group.spawn_until_stopped("dns-query", work);
    }
    receiver
}
