//! The connections of a client, each made when it is first needed.
//!
//! Short calls share one connection to a node. Calls that may wait have others, as many as they need, because a call
//! queues behind all others once its connection has no free stream.
//!
//! At an address that the caller did not give, each call names its cluster, and a node of another cluster refuses it. A
//! node of 0.6.0 does not, so such a connection also connects only once: tonic would reconnect to whatever is at the
//! address then.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use tonic::{Code, transport::Channel};
use tower_service::Service;

use crate::{
    error::{Error, WRONG_CLUSTER},
    stubs::kv::{Outcome, ResponseHeader, kv_service_client::KvServiceClient},
    transport::Transport,
};

/// Above the largest value that a server can be set to take. The server enforces its own limit.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// On one connection. A node allows 1,000 streams, and each of these calls may need a second one for Status.
const WAITING_CALLS_MAX: usize = 500;
/// What a stream receives counts against its connection until it is read. This has room for the 2 MiB of each stream,
/// so streams that nobody reads do not stop the others.
const WAITING_WINDOW_BYTES: u32 = i32::MAX.unsigned_abs();
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// One connection to a node. Each call holds a reference to it while it runs.
#[derive(Debug)]
pub(crate) struct Connection {
    pub address: String,
    pub is_given: bool,
    pub channel: Channel,
    /// The id of the client's own cluster, once Status has returned it.
    cluster_id: Mutex<Option<String>>,
    /// Whether a new connection has to take its place.
    is_spent: Arc<AtomicBool>,
}

impl Connection {
    /// Returns the stub for keys.
    pub fn kv(&self) -> KvServiceClient<Channel> {
        KvServiceClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub fn cluster_id(&self) -> MutexGuard<'_, Option<String>> {
        self.cluster_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if another cluster has answered, as when a proxy has changed its target.
    pub fn check(&self, header: Option<&ResponseHeader>) -> Result<(), Error> {
        let answered = header.map_or("", |header| &header.cluster_id);
        if self.is_given || answered.is_empty() || self.cluster_id().as_deref() == Some(answered) {
            return Ok(());
        }
        Err(self.reject_cluster(answered, Outcome::Unknown))
    }

    /// Ends the use of a connection on which another cluster has answered, and returns the error of that call.
    pub fn reject_cluster(&self, answered: &str, outcome: Outcome) -> Error {
        self.is_spent.store(true, Ordering::Relaxed);
        let text = format!("{} leads to another cluster, {answered}", self.address);
        Error::with_reason(outcome, Code::Unavailable, WRONG_CLUSTER, text)
    }
}

/// The connections by address, and by whether their calls may wait.
type Pools = HashMap<(String, bool), Vec<Arc<Connection>>>;

#[derive(Debug)]
pub(crate) struct Connections {
    given: Vec<String>,
    transport: Transport,
    pools: Mutex<Pools>,
}

impl Connections {
    pub fn new(given: Vec<String>, transport: Transport) -> Self {
        Self { given, transport, pools: Mutex::default() }
    }

    /// Returns a connection for one call.
    pub fn checkout(&self, address: &str, may_wait: bool) -> Result<Arc<Connection>, Error> {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let pool = pools.entry((address.to_owned(), may_wait)).or_default();
        pool.retain(|one| !one.is_spent.load(Ordering::Relaxed));
        // One of the references is that of the pool.
        if let Some(found) = pool.iter().find(|one| !may_wait || Arc::strong_count(one) <= WAITING_CALLS_MAX) {
            return Ok(found.clone());
        }
        let made = Arc::new(self.open(address, may_wait)?);
        pool.push(made.clone());
        Ok(made)
    }

    fn open(&self, address: &str, may_wait: bool) -> Result<Connection, Error> {
        let endpoint = self.transport.endpoint(address);
        // A connection that is silently gone is noticed within 15 seconds, and a call before that by its own time limit.
        let endpoint = endpoint
            .map_err(|error| Error::unsent(format!("invalid address {address:?}: {error}")))?
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(5))
            .initial_connection_window_size(may_wait.then_some(WAITING_WINDOW_BYTES));
        let (is_given, is_spent) = (self.given.iter().any(|given| given == address), Arc::<AtomicBool>::default());
        let channel = if is_given {
            endpoint.connect_timeout(CONNECT_TIMEOUT).connect_lazy()
        } else {
            endpoint.connect_with_connector_lazy(ConnectOnce::new(is_spent.clone()))
        };
        Ok(Connection { address: address.to_owned(), is_given, channel, cluster_id: Mutex::default(), is_spent })
    }
}

/// Why a call was not sent: its connection has broken, which tonic shows only by connecting again.
#[derive(Debug)]
pub(crate) struct ConnectionEnded;

impl fmt::Display for ConnectionEnded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the connection has ended")
    }
}

impl std::error::Error for ConnectionEnded {}

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// Refuses to connect again once it has succeeded.
struct ConnectOnce {
    http: HttpConnector,
    has_connected: Arc<AtomicBool>,
    is_spent: Arc<AtomicBool>,
}

impl ConnectOnce {
    fn new(is_spent: Arc<AtomicBool>) -> Self {
        let mut http = HttpConnector::new();
        http.enforce_http(false); // tonic adds TLS
        http.set_nodelay(true);
        http.set_connect_timeout(Some(CONNECT_TIMEOUT));
        Self { http, has_connected: Arc::default(), is_spent }
    }
}

impl Service<Uri> for ConnectOnce {
    type Response = <HttpConnector as Service<Uri>>::Response;
    type Error = BoxedError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxedError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxedError>> {
        self.http.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        if self.has_connected.load(Ordering::Relaxed) {
            self.is_spent.store(true, Ordering::Relaxed);
            return async { Err(ConnectionEnded.into()) }.boxed();
        }
        let (connecting, has_connected) = (self.http.call(uri), self.has_connected.clone());
        Box::pin(async move {
            let made = connecting.await?;
            has_connected.store(true, Ordering::Relaxed);
            Ok(made)
        })
    }
}
