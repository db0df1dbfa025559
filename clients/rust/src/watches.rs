//! Changes of keys as they happen.
//!
//! If its node fails, a watch resumes on another one, without missing or repeating a change.

use std::{
    collections::{HashSet, VecDeque},
    fmt,
    future::{Future, IntoFuture},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::{Instant, timeout};
use tonic::{Code, Streaming};

use crate::{
    client::Client,
    connections::Connection,
    error::Error,
    policy::Attempts,
    ranges::Keys,
    stubs::kv::{KeyChange, WatchPosition, WatchRequest, WatchResponse},
};

/// Without changes, a node sends an empty response every 10 seconds, unless another interval is requested.
const PROGRESS: Duration = Duration::from_secs(10);

/// The options of a watch; created by [`Client::watch`]. Await it to start the watch.
#[must_use = "a watch begins when it is awaited"]
#[derive(Debug)]
pub struct Watch {
    client: Client,
    request: WatchRequest,
}

impl Client {
    /// Subscribes to changes of one key, a prefix or a range.
    ///
    /// To keep a local copy of the keys, read them after the `.await` returns, then apply the changes.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// use redan_client::Keys;
    ///
    /// let mut changes = client.watch(Keys::prefix("user:")).await?;
    /// while let Some(change) = changes.next().await {
    ///     let change = change?;
    ///     println!("{:?} {} {:?}", change.key, change.event, change.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, keys: impl Into<Keys>) -> Watch {
        let keys = Some(keys.into().watched());
        Watch { client: self.clone(), request: WatchRequest { database: self.database, keys, ..Default::default() } }
    }
}

impl Watch {
    /// Reports the previous values too.
    pub fn with_previous(mut self) -> Self {
        self.request.with_previous = true;
        self
    }

    /// Starts from a position that [`Changes::position`] returned, possibly in another process.
    pub fn from(mut self, position: WatchPosition) -> Self {
        self.request.start = Some(position);
        self
    }
}

impl IntoFuture for Watch {
    type Output = Result<Changes, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut receiver = Receiver::new(self.client, self.request);
            let first = receiver.receive().await?;
            let position = receiver.request.start.unwrap_or_default();
            let rest = stream::unfold(Some(receiver), |receiver| async {
                let mut receiver = receiver?;
                let told = receiver.receive().await;
                // Compacted changes never return; any other error may be temporary.
                let receiver = (!matches!(told, Err(Error::Compacted(_)))).then_some(receiver);
                Some((told, receiver))
            });
            let steps = stream::iter([Ok(first)]).chain(rest).flat_map(|told| stream::iter(steps(told)));
            Ok(Changes { position, steps: steps.boxed() })
        })
    }
}

/// A stream of changes. It ends only after [`Error::Compacted`]; after other errors the next call resumes it.
///
/// Call [`next`](Self::next) for each item, or use the `StreamExt` methods of `futures` or `tokio-stream`.
pub struct Changes {
    position: WatchPosition,
    steps: BoxStream<'static, Result<Step, Error>>,
}

/// A change, if there is one, and the position after it.
type Step = (Option<KeyChange>, WatchPosition);

fn steps(told: Result<WatchResponse, Error>) -> Vec<Result<Step, Error>> {
    let response = match told {
        Ok(response) => response,
        Err(error) => return vec![Err(error)],
    };
    let changes = response.changes.into_iter().map(|change| {
        let after = WatchPosition { index: change.index, place: change.place + 1 };
        Ok((Some(change), after))
    });
    changes.chain(response.next.map(|next| Ok((None, next)))).collect()
}

impl Changes {
    /// Waits for the next change and returns it. This is cancel safe: dropping the future loses no change.
    pub async fn next(&mut self) -> Option<Result<KeyChange, Error>> {
        StreamExt::next(self).await
    }

    /// Returns the position after the last reported change, for [`Watch::from`].
    pub fn position(&self) -> WatchPosition {
        self.position
    }
}

impl Stream for Changes {
    type Item = Result<KeyChange, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match self.steps.poll_next_unpin(context) {
                Poll::Ready(Some(Ok((change, position)))) => {
                    self.position = position;
                    if let Some(change) = change {
                        return Poll::Ready(Some(Ok(change)));
                    }
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Changes").field("position", &self.position).finish_non_exhaustive()
    }
}

/// What takes responses from one node after the other.
struct Receiver {
    client: Client,
    /// The request to resume with; each response updates its start.
    request: WatchRequest,
    address: String,
    responses: Option<(Arc<Connection>, Streaming<WatchResponse>)>,
    /// The error of a node that no longer has the next change; another node may still have it.
    compacted: Option<Error>,
    /// Who was asked for it since then.
    asked: HashSet<String>,
    /// The nodes of the shard that owns the keys, which a node of another shard has named; then the given ones.
    owners: VecDeque<String>,
}

impl Receiver {
    fn new(client: Client, request: WatchRequest) -> Self {
        let (asked, owners) = (HashSet::new(), VecDeque::new());
        Self { client, request, address: String::new(), responses: None, compacted: None, asked, owners }
    }

    /// Returns the next response, from any node.
    async fn receive(&mut self) -> Result<WatchResponse, Error> {
        let mut attempts = None;
        loop {
            let told = match self.responses.take() {
                Some((connection, responses)) => self.follow(connection, responses).await,
                None => {
                    let attempts = attempts.get_or_insert_with(|| self.client.attempts(true, Duration::ZERO));
                    self.address = self.choose(attempts).await?;
                    self.open(attempts.limit()).await
                }
            };
            match told {
                Ok(response) => {
                    self.request.start = response.next;
                    self.compacted = None;
                    self.asked.clear();
                    return Ok(response);
                }
                Err(error) => {
                    let attempts = attempts.get_or_insert_with(|| self.client.attempts(true, Duration::ZERO));
                    self.failed(attempts, error).await?;
                }
            }
        }
    }

    /// Takes a response of a stream that is open.
    async fn follow(
        &mut self,
        connection: Arc<Connection>,
        mut responses: Streaming<WatchResponse>,
    ) -> Result<WatchResponse, Error> {
        let limit = PROGRESS + self.client.settings.attempt_timeout;
        let response = match timeout(limit, responses.message()).await {
            Ok(message) => message
                .map_err(|status| Error::of_call(&self.address, &status))?
                .ok_or_else(|| Error::lost(Code::Unavailable, "the stream of changes ended"))?,
            Err(_) => return Err(Error::lost(Code::DeadlineExceeded, format!("{} is silent", self.address))),
        };
        if response.changes.is_empty() && response.next == self.request.start {
            self.check(&connection, self.client.settings.attempt_timeout).await?;
        }
        self.responses = Some((connection, responses));
        Ok(response)
    }

    /// Begins a stream and takes its first response.
    async fn open(&mut self, limit: Duration) -> Result<WatchResponse, Error> {
        let connection = self.client.connection(&self.address, true, limit).await?;
        self.check(&connection, limit).await?;
        let request = self.client.request(&connection, self.request.clone(), None);
        let mut stub = connection.kv();
        let of_call = |status| Error::of_call(&self.address, &status);
        let first = async {
            let mut responses = stub.watch(request).await.map_err(of_call)?.into_inner();
            let response = responses.message().await.map_err(of_call)?;
            Ok((responses, response.ok_or_else(|| Error::lost(Code::Unavailable, "the stream of changes ended"))?))
        };
        match timeout(limit, first).await {
            Ok(Ok((responses, response))) => {
                self.responses = Some((connection, responses));
                Ok(response)
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::lost(Code::DeadlineExceeded, format!("{} did not answer in time", self.address))),
        }
    }

    /// Verifies that a silent node still receives changes.
    async fn check(&self, connection: &Connection, limit: Duration) -> Result<(), Error> {
        let status = match self.client.ask_status(connection, limit).await {
            // A user who has no right to ask may still watch.
            Err(error) if error.code() == Code::PermissionDenied => return Ok(()),
            answered => answered?,
        };
        if status.leader.is_empty() {
            let text = format!("{} knows no leader", self.address);
            return Err(Error::with_reason(crate::Outcome::NotApplied, Code::Unavailable, "NO_LEADER", text));
        }
        Ok(())
    }

    /// Returns the node to ask: the leader, but if changes are missing there, each other node once.
    async fn choose(&mut self, attempts: &Attempts) -> Result<String, Error> {
        if let Some(owner) = self.owners.pop_front() {
            return Ok(owner);
        }
        let Some(compacted) = &self.compacted else { return Ok(self.client.find(attempts).await) };
        let candidates = self.client.routes().candidates(Instant::now());
        candidates.into_iter().find(|address| !self.asked.contains(address)).ok_or_else(|| compacted.clone())
    }

    /// Waits until another node is asked. Returns the error if there is no use in it.
    async fn failed(&mut self, attempts: &mut Attempts, error: Error) -> Result<(), Error> {
        if matches!(error, Error::Compacted(_)) {
            self.compacted = Some(error);
        } else if self.compacted.is_none() {
            if let ("WRONG_SHARD", Some(nodes)) = (error.reason(), error.failure().metadata.get("nodes"))
                && self.owners.is_empty()
            {
                self.client.learn_shards(&self.address, self.client.probe(attempts)).await;
                self.owners = nodes.split(',').map(str::to_owned).collect();
                let mut given = self.client.routes().given.clone();
                given.retain(|other| *other != self.address && !self.owners.contains(other));
                self.owners.extend(given);
            }
            return self.client.pause(attempts, &self.address, error, true).await;
        }
        self.asked.insert(self.address.clone());
        Ok(())
    }
}
