//! The client, and the way of a call from one node to the next.

use std::{
    future::{Future, IntoFuture},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use tokio::time::{Instant, timeout};
use tonic::{
    Code, Request, Response, Status,
    metadata::{Ascii, MetadataValue},
};

use crate::{
    calls::{Call, Method},
    connections::{Connection, Connections},
    error::{Error, WRONG_CLUSTER},
    policy::{Attempts, Repetition, Settings, age_since, is_node_at_fault, random},
    routes::Routes,
    stubs::{
        cluster::{StatusRequest, StatusResponse, cluster_service_client::ClusterServiceClient},
        kv::Outcome,
        shard::{ListShardsRequest, shard_service_client::ShardServiceClient},
    },
    transport::Transport,
};

/// Reads and writes keys of a cluster.
///
/// Clones are cheap and share their connections. Only lease renewal runs in the background.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    pub(crate) database: u32,
    pub(crate) settings: Settings,
}

#[derive(Debug)]
struct Shared {
    /// The authorization header, or empty.
    authorization: MetadataValue<Ascii>,
    /// What the ids of this client's writes begin with; empty if writes get none.
    id_prefix: String,
    ids: AtomicU64,
    routes: Mutex<Routes>,
    connections: Connections,
}

/// The options of a client; created by [`Client::connect`].
#[must_use = "a client is made when this is awaited"]
pub struct Connect {
    routes: Result<Routes, Error>,
    settings: Settings,
    transport: Transport,
    user: Option<String>,
    password: String,
    database: u32,
    request_ids: bool,
}

impl Connect {
    /// Makes every connection use TLS; needs the feature `tls`.
    ///
    /// If `domain_name` is set, every node's certificate must match that name; otherwise it must match the host in the
    /// node's address.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, config: crate::ClientTlsConfig) -> Self {
        self.transport = Transport::Tls(Box::new(config));
        self
    }

    /// Sets the ACL user.
    pub fn user(mut self, name: impl Into<String>) -> Self {
        self.user = Some(name.into());
        self
    }

    /// Sets the password. Without a user, it must be printable ASCII.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = password.into();
        self
    }

    /// Chooses a database; 0 by default.
    pub fn database(mut self, number: u32) -> Self {
        self.database = number;
        self
    }

    /// Disables request ids. A write with an unknown outcome is then not retried.
    pub fn without_request_ids(mut self) -> Self {
        self.request_ids = false;
        self
    }

    /// Sets the timeout of a whole call, including its retries; 10 seconds by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// Sets the timeout of each attempt, after which the client tries another node; 3 seconds by default. A leader
    /// lookup times out after a third of this time.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.settings.attempt_timeout = timeout;
        self
    }

    /// Sets the maximum backoff before the first retry (20 ms by default), and the cap that it grows to on later
    /// retries (0.5 s).
    pub fn pauses(mut self, first: Duration, longest: Duration) -> Self {
        (self.settings.first_pause, self.settings.longest_pause) = (first, longest);
        self
    }

    /// Creates the client without connecting; it connects on the first call. Requires a Tokio runtime.
    pub fn lazy(self) -> Result<Client, Error> {
        // This parses the certificates, and connects nothing.
        if let Err(cause) = self.transport.endpoint("localhost") {
            return Err(Error::invalid(format!("the TLS settings cannot be used: {cause}")));
        }
        let authorization = match self.user {
            Some(user) => format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{}", self.password))),
            None if self.password.is_empty() => String::new(),
            None => format!("Bearer {}", self.password),
        };
        if !authorization.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            return Err(Error::invalid("the password has characters that gRPC cannot carry: it takes printable ASCII"));
        }
        let mut authorization = MetadataValue::try_from(authorization).expect("ASCII is a value of metadata");
        authorization.set_sensitive(true);
        let id_prefix = if self.request_ids { format!("{:016x}{:016x}-", random(), random()) } else { String::new() };
        let routes = self.routes?;
        let shared = Shared {
            authorization,
            id_prefix,
            ids: AtomicU64::new(1),
            connections: Connections::new(routes.given.clone(), self.transport),
            routes: Mutex::new(routes),
        };
        Ok(Client { shared: Arc::new(shared), database: self.database, settings: self.settings })
    }
}

impl IntoFuture for Connect {
    type Output = Result<Client, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Creates the client and contacts a node, so that a wrong address or password is reported early.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let client = self.lazy()?;
            match client.status().await {
                // A user who has no right to Status has still logged in.
                Err(error) if error.reason() != "PERMISSION_DENIED" => Err(error),
                _ => Ok(client),
            }
        })
    }
}

impl Client {
    /// Connects to a cluster, given the `host:port` addresses of one or more nodes. An item may also be a
    /// comma-separated list of addresses.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), redan_client::Error> {
    /// use redan_client::Client;
    ///
    /// let client = Client::connect(["127.0.0.1:7101", "127.0.0.1:7102"]).password("secret").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Connect {
        Connect {
            routes: Routes::new(addresses),
            settings: Settings::default(),
            transport: Transport::Plain,
            user: None,
            password: String::new(),
            database: 0,
            request_ids: true,
        }
    }

    /// Returns a client for another database, with the same connections.
    pub fn with_database(&self, number: u32) -> Self {
        Self { database: number, ..self.clone() }
    }

    /// Returns a client with other timeouts and the same connections; see [`Connect::timeout`] and
    /// [`Connect::attempt_timeout`].
    pub fn with_timeouts(&self, timeout: Duration, attempt_timeout: Duration) -> Self {
        Self { settings: Settings { timeout, attempt_timeout, ..self.settings }, ..self.clone() }
    }

    /// Returns the status of the cluster, as one of its nodes sees it.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        let mut attempts = self.attempts(true, Duration::ZERO);
        loop {
            let mut last = Error::invalid("no address is known");
            let candidates = self.routes().candidates(Instant::now());
            for address in candidates {
                match self.status_at(&address, attempts.limit()).await {
                    Ok(status) => {
                        self.routes().learned(&address, &status, Instant::now());
                        return Ok(status);
                    }
                    Err(error @ (Error::Request(_) | Error::Authentication(_))) => return Err(error),
                    Err(error) => last = error,
                }
                self.routes().failed(&address, Instant::now());
            }
            attempts.pause(last, true).await?;
        }
    }

    /// Returns a call that is made when it is awaited.
    pub(crate) fn call<Q: Method, T>(&self, request: Q, read: fn(Q::Response) -> T) -> Call<Q, Q::Response, T> {
        Call { client: self.clone(), request, repetition: Q::REPETITION, waits: Duration::ZERO, read, invalid: None }
    }

    /// Makes a call, as often as is safe.
    pub(crate) async fn run<Q: Method>(
        &self,
        mut request: Q,
        repetition: Repetition,
        waits: Duration,
    ) -> Result<Q::Response, Error> {
        let is_idempotent = matches!(repetition, Repetition::Reads | Repetition::Harmless);
        let mut has_id = false;
        if let (Repetition::Identified, Some(place)) = (repetition, request.request_id()) {
            *place = self.new_id();
            has_id = !place.is_empty();
        }
        // The commands that may be done twice include all that block.
        let may_wait = !waits.is_zero() || repetition == Repetition::Doubles;
        let mut attempts = self.attempts(repetition == Repetition::Reads, waits);
        let mut sent = Instant::now(); // when the first attempt of unknown outcome began
        loop {
            let address = self.find(&attempts).await;
            let attempt = async {
                let connection = self.connection(&address, may_wait, self.probe(&attempts)).await?;
                if has_id && attempts.had_unknown() {
                    request.set_request_age(age_since(sent));
                } else {
                    sent = Instant::now();
                }
                let limit = attempts.limit();
                let call = Q::send(connection.kv(), self.request(&connection, request.clone(), Some(limit)));
                within(&address, limit, call).await
            };
            let error = match attempt.await {
                Ok(response) => {
                    Q::header(&response).inspect(|header| self.routes().answered(header));
                    return Ok(response);
                }
                Err(error) => error,
            };
            self.pause(&mut attempts, &address, error, is_idempotent || has_id).await?;
        }
    }

    pub(crate) fn attempts(&self, only_reads: bool, waits: Duration) -> Attempts {
        Attempts::new(self.settings, only_reads, waits)
    }

    /// Waits until the next attempt. Returns the error to report if there is none.
    pub(crate) async fn pause(
        &self,
        attempts: &mut Attempts,
        address: &str,
        error: Error,
        runs_once: bool,
    ) -> Result<(), Error> {
        self.avoid_if_at_fault(address, &error);
        attempts.pause(error, runs_once).await
    }

    pub(crate) fn avoid_if_at_fault(&self, address: &str, error: &Error) {
        if is_node_at_fault(error) {
            self.routes().failed(address, Instant::now());
        }
        if error.reason() == WRONG_CLUSTER {
            self.shared.connections.retire(address);
        }
    }

    /// Returns the node to ask: the leader, if any reachable node knows it.
    pub(crate) async fn find(&self, attempts: &Attempts) -> String {
        if let Some(target) = self.routes().target() {
            return target;
        }
        let mut candidates = self.routes().candidates(Instant::now());
        let mut leaderless = None;
        for address in &candidates {
            match self.status_at(address, self.probe(attempts)).await {
                // It may be cut off, and would answer stale reads with old values for as long as that lasts.
                Ok(status) if status.leader.is_empty() => leaderless = leaderless.or(Some((address, status))),
                Ok(status) => return self.routes().learned(address, &status, Instant::now()),
                // A user may lack the right to Status. Any node passes calls on to the leader.
                Err(Error::Request(_) | Error::Authentication(_)) => return self.routes().choose(address),
                Err(_) => self.routes().failed(address, Instant::now()),
            }
        }
        match leaderless {
            Some((address, status)) => self.routes().learned(address, &status, Instant::now()),
            None => candidates.swap_remove(0),
        }
    }

    /// Returns the timeout for asking a node about itself.
    pub(crate) fn probe(&self, attempts: &Attempts) -> Duration {
        attempts.limit().min(self.settings.attempt_timeout / 3)
    }

    /// Returns the connection for any call but Status. At an address that the caller did not give, the right cluster
    /// has answered on it.
    pub(crate) async fn connection(
        &self,
        address: &str,
        may_wait: bool,
        limit: Duration,
    ) -> Result<Arc<Connection>, Error> {
        let connection = self.shared.connections.checkout(address, may_wait)?;
        if !connection.is_given && !connection.cluster_id().as_deref().is_some_and(|id| self.routes().is_own(id)) {
            self.ask_status(&connection, limit).await?;
        }
        Ok(connection)
    }

    async fn status_at(&self, address: &str, limit: Duration) -> Result<StatusResponse, Error> {
        let connection = self.shared.connections.checkout(address, false)?;
        self.ask_status(&connection, limit).await
    }

    /// Returns the status of a node of this cluster. Only a given address can reject the call.
    pub(crate) async fn ask_status(&self, connection: &Connection, limit: Duration) -> Result<StatusResponse, Error> {
        let address = &connection.address;
        let mut stub = ClusterServiceClient::new(connection.channel.clone());
        let status = match within(address, limit, stub.status(self.authorized(StatusRequest {}, Some(limit)))).await {
            Err(error) if !connection.is_given => {
                return Err(Error::unsent(format!("{address} did not name its cluster: {error}")));
            }
            answered => answered?,
        };
        if connection.is_given {
            self.routes().adopt(&status.cluster_id);
        } else if !self.routes().is_own(&status.cluster_id) {
            self.shared.connections.retire(address);
            let text = format!("{address} leads to another cluster, {}", status.cluster_id);
            return Err(Error::with_reason(Outcome::NotApplied, Code::Unavailable, WRONG_CLUSTER, text));
        }
        *connection.cluster_id() = Some(status.cluster_id.clone());
        Ok(status)
    }

    /// Asks a node for the cluster ids of all shards. Without them, other shards are used only at given addresses.
    pub(crate) async fn learn_shards(&self, address: &str, limit: Duration) {
        let Ok(connection) = self.connection(address, false, limit).await else { return };
        let mut stub = ShardServiceClient::new(connection.channel.clone());
        let request = self.request(&connection, ListShardsRequest {}, Some(limit));
        if let Ok(listed) = within(address, limit, stub.list_shards(request)).await {
            self.routes().learned_shards(listed.shards.into_iter().map(|shard| shard.cluster_id).collect());
        }
    }

    /// Returns the identity of one write, which is empty if writes get none.
    pub(crate) fn new_id(&self) -> String {
        match self.shared.id_prefix.as_str() {
            "" => String::new(),
            prefix => format!("{prefix}{:x}", self.shared.ids.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// Returns a request for any call but Status. At an address that the caller did not give, it names its cluster.
    pub(crate) fn request<M>(&self, connection: &Connection, message: M, limit: Option<Duration>) -> Request<M> {
        let mut request = self.authorized(message, limit);
        if !connection.is_given
            && let Some(id) = connection.cluster_id().as_deref().and_then(|id| id.parse().ok())
        {
            request.metadata_mut().insert("redan-cluster-id", id);
        }
        request
    }

    /// Returns a request with what proves who asks, and with its time limit, if it has one: the server heeds it too.
    fn authorized<M>(&self, message: M, limit: Option<Duration>) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(limit) = limit {
            request.set_timeout(limit);
        }
        if !self.shared.authorization.is_empty() {
            request.metadata_mut().insert("authorization", self.shared.authorization.clone());
        }
        request
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.shared.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the response of a unary call, unless its time limit passes first.
async fn within<R>(
    address: &str,
    limit: Duration,
    call: impl Future<Output = Result<Response<R>, Status>>,
) -> Result<R, Error> {
    match timeout(limit, call).await {
        Ok(answered) => answered.map(Response::into_inner).map_err(|status| Error::of_call(address, &status)),
        Err(_) => Err(Error::lost(Code::DeadlineExceeded, format!("{address} did not answer in time"))),
    }
}
