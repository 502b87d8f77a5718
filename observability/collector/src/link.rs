//! The server's end of the [`protocol`]: calls to the databases, wherever they run.

use std::io;
use std::sync::Arc;

use pintle_api::status::Status;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, mpsc};

use crate::databases::Databases;
use crate::names::{JSON, TEXT};
use crate::process::Supervisor;
use crate::protocol::{self, Call, Callback, Message};
use crate::{Response, limits};

pub(crate) struct Link {
    pub location: Location,
    /// Bounds the threads and the memory that collecting takes in the databases.
    writes: Semaphore,
}

pub(crate) enum Location {
    InProcess(Arc<Databases>),
    Child(Arc<Supervisor>),
}

pub(crate) enum Payload<'a> {
    None,
    One(&'a [u8]),
    /// Frames, of which none is empty.
    Many(Vec<&'a [u8]>),
    /// Such frames, as they are produced.
    Stream(mpsc::Receiver<Vec<u8>>),
}

impl<'a> Payload<'a> {
    /// An empty response is a successful scrape, but an empty frame is no payload.
    pub fn of_scrapes(responses: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self::Many(responses.into_iter().map(|text| if text.is_empty() { b"\n" } else { text }).collect())
    }
}

pub(crate) type Answers<'a> = &'a (dyn Fn(Callback) -> Option<String> + Sync);

impl Link {
    pub fn new(location: Location) -> Self {
        Self { location, writes: Semaphore::new(limits::WRITES) }
    }

    /// Makes a call without a payload or callbacks, and decodes its result.
    pub async fn get<T: DeserializeOwned>(&self, call: Call) -> Result<T, Status> {
        self.get_with(call, Payload::None).await
    }

    /// As [`Link::get`], with a payload. Unlike a write, it does not wait for others.
    pub async fn get_with<T: DeserializeOwned>(&self, call: Call, payload: Payload<'_>) -> Result<T, Status> {
        decoded(&self.call(call, payload, &|_| None).await?)
    }

    /// Makes a call that stores data. It must not be given a timeout: the data might be stored after all, and then
    /// again by the retry.
    pub async fn write<T: DeserializeOwned>(
        &self,
        call: Call,
        payload: Payload<'_>,
        answers: Answers<'_>,
    ) -> Result<T, Status> {
        let _permit = self.writes.acquire().await;
        decoded(&self.call(call, payload, answers).await?)
    }

    /// # Errors
    /// 503 if the databases are not running or not open, and otherwise the call's own error.
    pub async fn call(&self, call: Call, payload: Payload<'_>, answers: Answers<'_>) -> Result<Response, Status> {
        let outcome = async { exchange(BufStream::new(self.connect().await?), &call, payload, answers).await };
        outcome.await.unwrap_or_else(|error| {
            Err(Status::service_unavailable(format!(
                "this server's metrics and logs are unavailable ({error}); try again, and see its log if that lasts"
            )))
        })
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        match &self.location {
            Location::Child(supervisor) => supervisor.connect().await,
            Location::InProcess(databases) => {
                let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
                Arc::clone(databases).serve_in_thread(theirs, ())?;
                ours.set_nonblocking(true)?;
                UnixStream::from_std(ours)
            }
        }
    }
}

async fn exchange(
    mut stream: BufStream<UnixStream>,
    call: &Call,
    payload: Payload<'_>,
    answers: Answers<'_>,
) -> io::Result<Result<Response, Status>> {
    write_frame(&mut stream, &protocol::encode(call)?).await?;
    match payload {
        Payload::None | Payload::One([]) => (),
        Payload::One(frame) => write_frame(&mut stream, frame).await?,
        Payload::Many(frames) => {
            for frame in frames {
                write_frame(&mut stream, frame).await?;
            }
        }
        Payload::Stream(mut frames) => {
            while let Some(frame) = frames.recv().await {
                write_frame(&mut stream, &frame).await?;
            }
        }
    }
    write_frame(&mut stream, &[]).await?;
    loop {
        stream.flush().await?;
        match protocol::decode(&read_frame(&mut stream).await?)? {
            Message::Callback(callback) => {
                write_frame(&mut stream, answers(callback).unwrap_or_default().as_bytes()).await?;
            }
            Message::Done { code, is_json } => {
                let (media_type, body) = (if is_json { JSON } else { TEXT }, read_frame(&mut stream).await?);
                return Ok(Ok(Response { code, media_type, body }));
            }
            Message::Failed(status) => return Ok(Err(status)),
        }
    }
}

async fn write_frame(stream: &mut BufStream<UnixStream>, frame: &[u8]) -> io::Result<()> {
    stream.write_all(&protocol::header(frame)).await?;
    stream.write_all(frame).await
}

async fn read_frame(stream: &mut BufStream<UnixStream>) -> io::Result<Vec<u8>> {
    let mut header = [0; 8];
    stream.read_exact(&mut header).await?;
    let mut frame = vec![0; protocol::length(header)?];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

fn decoded<T: DeserializeOwned>(response: &Response) -> Result<T, Status> {
    protocol::decode(&response.body).map_err(|error| Status::internal(format!("decode a result: {error}")))
}
