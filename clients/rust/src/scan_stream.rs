//! All keys as one stream of the server, which resumes on any node if it breaks.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tonic::{Code, Streaming};

use crate::{
    client::Client,
    commands::encoded,
    connections::Connection,
    error::Error,
    stubs::kv::{ReadMode, ScanEntry, ScanStreamRequest, ScanStreamResponse},
};

/// A stream of the keys that match a pattern; set its options before taking the first key.
#[must_use = "nothing is read before keys are taken"]
pub struct ScanStream {
    client: Client,
    request: ScanStreamRequest,
    reading: Option<BoxStream<'static, Result<ScanEntry, Error>>>,
}

impl Client {
    /// Like [`scan`](Self::scan), but uses one gRPC stream instead of a call per page.
    ///
    /// If the stream breaks, it resumes where it stopped, on any node. The call timeout limits only the time to resume,
    /// not the whole scan.
    pub fn scan_stream(&self, pattern: impl Into<Vec<u8>>) -> ScanStream {
        let request = ScanStreamRequest { database: self.database, r#match: encoded(pattern), ..Default::default() };
        ScanStream { client: self.clone(), request, reading: None }
    }
}

impl ScanStream {
    /// Also returns the values of string keys.
    pub fn with_values(mut self) -> Self {
        self.request.with_values = true;
        self
    }

    /// Sets roughly how many keys to examine per response, like COUNT of SCAN.
    pub fn page_size(mut self, size: u32) -> Self {
        self.request.page_size = size;
        self
    }

    /// Sets the consistency of the read, overriding the node's `read_mode` setting.
    pub fn read_mode(mut self, mode: ReadMode) -> Self {
        self.request.set_read_mode(mode);
        self
    }

    /// Returns the next key, or `None` at the end. The stream ends after an error.
    pub async fn next(&mut self) -> Option<Result<ScanEntry, Error>> {
        StreamExt::next(self).await
    }

    /// Returns all keys.
    pub async fn collect(self) -> Result<Vec<ScanEntry>, Error> {
        self.try_collect().await
    }
}

impl Stream for ScanStream {
    type Item = Result<ScanEntry, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { client, request, reading } = self.get_mut();
        reading.get_or_insert_with(|| read(client.clone(), request.clone()).boxed()).poll_next_unpin(context)
    }
}

impl fmt::Debug for ScanStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ScanStream").finish_non_exhaustive()
    }
}

fn read(client: Client, request: ScanStreamRequest) -> impl Stream<Item = Result<ScanEntry, Error>> + Send + 'static {
    let receiver = Receiver { client, request, address: String::new(), responses: None };
    let pages = stream::try_unfold(Some(receiver), |left| async {
        let Some(mut receiver) = left else { return Ok::<_, Error>(None) };
        let response = receiver.receive().await?;
        receiver.request.page_token = response.next_page_token;
        let left = (!receiver.request.page_token.is_empty()).then_some(receiver);
        Ok(Some((stream::iter(response.entries.into_iter().map(Ok::<_, Error>)), left)))
    });
    pages.try_flatten()
}

/// What takes responses from one node after the other.
struct Receiver {
    client: Client,
    /// The request to resume with; each response updates its token.
    request: ScanStreamRequest,
    address: String,
    responses: Option<(Arc<Connection>, Streaming<ScanStreamResponse>)>,
}

impl Receiver {
    /// Returns the next response, from any node.
    async fn receive(&mut self) -> Result<ScanStreamResponse, Error> {
        let mut attempts = None;
        loop {
            if self.responses.is_none() {
                let fresh = self.client.attempts(true, Duration::ZERO);
                self.address = self.client.find(attempts.as_ref().unwrap_or(&fresh)).await;
            }
            let error = match self.next().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let attempts = attempts.get_or_insert_with(|| self.client.attempts(true, Duration::ZERO));
            self.client.pause(attempts, &self.address, error, true).await?;
        }
    }

    /// Takes a response, of a new stream unless there is one.
    ///
    /// There is no time limit: a node may be silent for long where few keys match, and the connection notices a dead one.
    async fn next(&mut self) -> Result<ScanStreamResponse, Error> {
        let of_call = |status| Error::of_call(&self.address, &status);
        let (connection, mut responses) = match self.responses.take() {
            Some(responses) => responses,
            None => {
                let limit = self.client.settings.attempt_timeout / 3;
                let connection = self.client.connection(&self.address, true, limit).await?;
                let request = self.client.request(&connection, self.request.clone(), None);
                let responses = connection.kv().scan_stream(request).await.map_err(of_call)?.into_inner();
                (connection, responses)
            }
        };
        let response = responses.message().await.map_err(of_call)?;
        let response = response.ok_or_else(|| Error::lost(Code::Unavailable, "the stream of keys ended early"))?;
        self.responses = Some((connection, responses));
        Ok(response)
    }
}
