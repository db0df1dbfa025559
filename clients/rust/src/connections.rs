//! The connections of a client, each made when it is first needed.
//!
//! Short calls share one connection to a node. Calls that may wait have others, as many as they need, because a call
//! queues behind all others once its connection has no free stream.
//!
//! At an address that the caller did not give, each call names its cluster, and a node of another cluster refuses it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tonic::transport::Channel;

use crate::{error::Error, stubs::kv::kv_service_client::KvServiceClient, transport::Transport};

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
        // One of the references is that of the pool.
        if let Some(found) = pool.iter().find(|one| !may_wait || Arc::strong_count(one) <= WAITING_CALLS_MAX) {
            return Ok(found.clone());
        }
        let made = Arc::new(self.open(address, may_wait)?);
        pool.push(made.clone());
        Ok(made)
    }

    /// Replaces the connections to an address at which another cluster has answered. That may be another shard, which
    /// would go on refusing the id that they name.
    pub fn retire(&self, address: &str) {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner).retain(|(at, _), _| at != address);
    }

    fn open(&self, address: &str, may_wait: bool) -> Result<Connection, Error> {
        let endpoint = self.transport.endpoint(address);
        // A connection that is silently gone is noticed within 15 seconds, and a call before that by its own time limit.
        let channel = endpoint
            .map_err(|error| Error::unsent(format!("invalid address {address:?}: {error}")))?
            .http2_keep_alive_interval(Duration::from_secs(10))
            .keep_alive_timeout(Duration::from_secs(5))
            .initial_connection_window_size(may_wait.then_some(WAITING_WINDOW_BYTES))
            .connect_timeout(CONNECT_TIMEOUT)
            .connect_lazy();
        let is_given = self.given.iter().any(|given| given == address);
        Ok(Connection { address: address.to_owned(), is_given, channel, cluster_id: Mutex::default() })
    }
}
