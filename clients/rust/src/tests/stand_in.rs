//! A server that answers as a test tells it: the other side of the client, for what no real node does on demand.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use prost::Message;
use prost_types::Any;
use tonic::{
    Code, Request, Response, Status,
    codegen::BoxStream,
    metadata::MetadataMap,
    transport::{Server, server::TcpIncoming},
};

use crate::{
    Client,
    error::{ErrorInfo, RpcStatus},
    stubs::{
        cluster::{
            Member, StatusRequest, StatusResponse,
            cluster_service_server::{ClusterService, ClusterServiceServer},
        },
        kv::{
            ExecuteRequest, ExecuteResponse, GetRequest, GetResponse, IncrementRequest, IncrementResponse,
            LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
            LeaseRevokeResponse, ListPopRequest, ListPopResponse, PipelineRequest, PipelineResponse, ResponseHeader,
            ScanRequest, ScanResponse, ScanStreamRequest, ScanStreamResponse, SetRequest, SetResponse, Value,
            WatchRequest, WatchResponse,
            kv_service_server::{KvService, KvServiceServer},
            value::Kind,
        },
        shard::{
            ListShardsRequest, ListShardsResponse, Shard,
            shard_service_server::{ShardService, ShardServiceServer},
        },
    },
};

/// On one connection. A real node allows 1,000; fewer make the tests cheaper.
pub const STREAMS_MAX: usize = 501;

type Answers<T> = Mutex<VecDeque<Result<T, Status>>>;
type Piped = dyn FnMut(PipelineRequest) -> Result<PipelineResponse, Status> + Send;

/// One stand-in: what it was asked, and what it will answer.
pub struct Node {
    pub address: String,
    /// Method and request id of every unary call of `KVService`.
    pub asked: Mutex<Vec<(&'static str, String)>>,
    /// Whether each Increment had a `request_age`.
    pub aged: Mutex<Vec<bool>>,
    /// The cluster ids that calls of `KVService` have named.
    pub named: Mutex<Vec<String>>,
    /// The header that proves who asks, of the last call.
    pub authorization: Mutex<String>,
    /// What unary calls are answered with, also as text where they return a string; the last stays.
    pub answers: Answers<i64>,
    /// Whether Increment is never answered.
    pub hangs: Mutex<bool>,
    /// The term in the header of answers.
    pub term: Mutex<u64>,
    pub pages: Answers<ScanResponse>,
    /// What one call of ScanStream after the other tells before it ends.
    pub scans: Mutex<VecDeque<Vec<Result<ScanStreamResponse, Status>>>>,
    /// What a message of a pipeline is answered with. An error that says OK ends the stream in order.
    pub piped: Mutex<Box<Piped>>,
    pub watched: Mutex<Vec<WatchRequest>>,
    /// What one call of Watch after the other tells; none of them ends by itself.
    pub changes: Mutex<VecDeque<Vec<Result<WatchResponse, Status>>>>,
    pub status: Mutex<StatusResponse>,
    pub status_calls: Mutex<u32>,
    pub status_failure: Mutex<Option<Status>>,
    pub shard_ids: Mutex<Vec<&'static str>>,
    /// Counts the calls of `KVService`.
    pub received: Mutex<usize>,
    /// How many of the first of them are never answered.
    pub held: Mutex<usize>,
}

impl Node {
    /// Serves a node at a port of 127.0.0.1 that the kernel chooses, until the test ends.
    pub fn serve() -> Arc<Self> {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap().with_nodelay(Some(true));
        let address = incoming.local_addr().unwrap().to_string();
        let node = Arc::new(Self {
            asked: Mutex::default(),
            aged: Mutex::default(),
            named: Mutex::default(),
            authorization: Mutex::default(),
            answers: Mutex::new(VecDeque::from([Ok(7)])),
            hangs: Mutex::default(),
            term: Mutex::new(1),
            pages: Mutex::default(),
            scans: Mutex::default(),
            piped: Mutex::new(Box::new(|_| Err(Status::unimplemented("")))),
            watched: Mutex::default(),
            changes: Mutex::default(),
            status: Mutex::new(leading("n1", &[("n1", &address)])),
            status_calls: Mutex::default(),
            status_failure: Mutex::default(),
            shard_ids: Mutex::default(),
            received: Mutex::default(),
            held: Mutex::default(),
            address,
        });
        let services = Server::builder()
            .max_concurrent_streams(u32::try_from(STREAMS_MAX).ok())
            .add_service(ShardServiceServer::from_arc(node.clone()))
            .add_service(KvServiceServer::from_arc(node.clone()))
            .add_service(ClusterServiceServer::from_arc(node.clone()));
        tokio::spawn(async move { services.serve_with_incoming(incoming).await.unwrap() });
        node
    }

    pub fn received(&self) -> usize {
        *self.received.lock().unwrap()
    }

    /// Counts a call, and never returns if the test holds it.
    async fn arrive(&self, metadata: &MetadataMap) {
        self.named.lock().unwrap().extend(metadata.get("redan-cluster-id").map(|id| id.to_str().unwrap().to_owned()));
        *self.received.lock().unwrap() += 1;
        if self.received() <= *self.held.lock().unwrap() {
            std::future::pending::<()>().await;
        }
    }

    pub fn will_answer(&self, answers: impl IntoIterator<Item = Result<i64, Status>>) {
        *self.answers.lock().unwrap() = answers.into_iter().collect();
    }

    pub fn ids(&self) -> Vec<String> {
        self.asked.lock().unwrap().iter().map(|(_, id)| id.clone()).collect()
    }

    pub fn count(&self, method: &str) -> usize {
        self.asked.lock().unwrap().iter().filter(|(asked, _)| *asked == method).count()
    }

    fn answer<M>(&self, method: &'static str, id: &str, request: &Request<M>) -> Result<i64, Status> {
        self.asked.lock().unwrap().push((method, id.to_owned()));
        let authorization = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        *self.authorization.lock().unwrap() = authorization.unwrap_or_default().to_owned();
        next(&self.answers)
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { term: *self.term.lock().unwrap(), ..Default::default() })
    }
}

fn next<T: Clone>(answers: &Answers<T>) -> Result<T, Status> {
    let mut answers = answers.lock().unwrap();
    if answers.len() > 1 { answers.pop_front().unwrap() } else { answers[0].clone() }
}

/// Returns a client of some nodes that does not wait long.
pub fn client(nodes: &[&Arc<Node>]) -> Client {
    let connect = Client::connect(nodes.iter().map(|node| node.address.clone()));
    connect.pauses(Duration::from_millis(1), Duration::from_millis(10)).timeout(Duration::from_secs(90)).lazy().unwrap()
}

/// Returns a client that soon gives up.
pub fn hasty(nodes: &[&Arc<Node>]) -> Client {
    client(nodes).with_timeouts(Duration::from_secs(1), Duration::from_millis(500))
}

/// Returns what the first of some nodes says of a cluster that one of them leads.
pub fn leading(leader: &str, nodes: &[(&str, &str)]) -> StatusResponse {
    let member = |(name, address): &(&str, &str)| Member {
        name: (*name).to_owned(),
        grpc_address: (*address).to_owned(),
        leader: *name == leader,
        ..Default::default()
    };
    StatusResponse {
        cluster_id: "ours".to_owned(),
        node: nodes[0].0.to_owned(),
        leader: leader.to_owned(),
        term: 1,
        members: nodes.iter().map(member).collect(),
        ..Default::default()
    }
}

/// Returns the status that a node refuses a call with.
pub fn refusal(code: Code, reason: &str, outcome: &str) -> Status {
    refusal_with(code, reason, &[("outcome", outcome)])
}

pub fn refusal_with(code: Code, reason: &str, metadata: &[(&str, &str)]) -> Status {
    let metadata: HashMap<_, _> = metadata.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
    let info = ErrorInfo { reason: reason.to_owned(), domain: "redan".to_owned(), metadata };
    let detail = Any { type_url: "type.googleapis.com/google.rpc.ErrorInfo".to_owned(), value: info.encode_to_vec() };
    let message = format!("because of {reason}");
    let status = RpcStatus { code: code.into(), message: message.clone(), details: vec![detail] };
    Status::with_details(code, message, status.encode_to_vec().into())
}

pub fn not_applied(reason: &str) -> Status {
    refusal(Code::Unavailable, reason, "not_applied")
}

pub fn unknown() -> Status {
    refusal(Code::Aborted, "LEADERSHIP_LOST", "unknown")
}

pub fn rejected() -> Status {
    refusal(Code::FailedPrecondition, "WRONG_TYPE", "rejected")
}

pub fn integer(number: i64) -> Value {
    Value { kind: Some(Kind::Integer(number)) }
}

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

#[tonic::async_trait]
impl ClusterService for Node {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        *self.status_calls.lock().unwrap() += 1;
        self.status_failure.lock().unwrap().clone().map_or(Ok(()), Err)?;
        let status = self.status.lock().unwrap().clone();
        let header = self.header().map(|header| ResponseHeader { cluster_id: status.cluster_id.clone(), ..header });
        Ok(Response::new(StatusResponse { header, ..status }))
    }
}

#[tonic::async_trait]
impl ShardService for Node {
    async fn list_shards(&self, _: Request<ListShardsRequest>) -> Result<Response<ListShardsResponse>, Status> {
        let ids = self.shard_ids.lock().unwrap();
        let shards = ids.iter().map(|id| Shard { cluster_id: (*id).to_owned(), ..Default::default() }).collect();
        Ok(Response::new(ListShardsResponse { shards, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl KvService for Node {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let value = self.answer("get", "", &request)?.to_string();
        Ok(Response::new(GetResponse { header: self.header(), value: Some(value.into()), ..Default::default() }))
    }

    async fn set(&self, request: Request<SetRequest>) -> Result<Response<SetResponse>, Status> {
        let applied = self.answer("set", &request.get_ref().request_id, &request)? != 0;
        Ok(Response::new(SetResponse { header: self.header(), applied, previous: None }))
    }

    async fn increment(&self, request: Request<IncrementRequest>) -> Result<Response<IncrementResponse>, Status> {
        self.arrive(request.metadata()).await;
        self.aged.lock().unwrap().push(request.get_ref().request_age.is_some_and(|age| age != Default::default()));
        let value = self.answer("increment", &request.get_ref().request_id, &request)?;
        if *self.hangs.lock().unwrap() {
            std::future::pending::<()>().await;
        }
        Ok(Response::new(IncrementResponse { header: self.header(), value }))
    }

    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        self.arrive(request.metadata()).await;
        let value = self.answer("execute", &request.get_ref().request_id, &request)?;
        Ok(Response::new(ExecuteResponse { header: self.header(), value: Some(integer(value)) }))
    }

    async fn list_pop(&self, request: Request<ListPopRequest>) -> Result<Response<ListPopResponse>, Status> {
        self.arrive(request.metadata()).await;
        Ok(Response::new(ListPopResponse::default()))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<ScanResponse>, Status> {
        self.asked.lock().unwrap().push(("scan", request.into_inner().page_token));
        next(&self.pages).map(Response::new)
    }

    async fn scan_stream(
        &self,
        request: Request<ScanStreamRequest>,
    ) -> Result<Response<BoxStream<ScanStreamResponse>>, Status> {
        self.arrive(request.metadata()).await;
        self.asked.lock().unwrap().push(("scan_stream", request.into_inner().page_token));
        let told = self.scans.lock().unwrap().pop_front().unwrap_or_default();
        Ok(Response::new(stream::iter(told).boxed()))
    }

    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let ttl = self.answer("lease_grant", &request.get_ref().request_id, &request)?;
        Ok(Response::new(LeaseGrantResponse { header: self.header(), lease_id: 5, ttl: seconds(ttl) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<LeaseKeepAliveRequest>,
    ) -> Result<Response<LeaseKeepAliveResponse>, Status> {
        let ttl = self.answer("lease_keep_alive", "", &request)?;
        Ok(Response::new(LeaseKeepAliveResponse { header: self.header(), ttl: seconds(ttl) }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.answer("lease_revoke", &request.get_ref().request_id, &request)?;
        Ok(Response::new(LeaseRevokeResponse { header: self.header(), deleted: 0 }))
    }

    async fn pipeline(
        &self,
        request: Request<tonic::Streaming<PipelineRequest>>,
    ) -> Result<Response<BoxStream<PipelineResponse>>, Status> {
        self.arrive(request.metadata()).await;
        let mut requests = request.into_inner();
        let mut responses = Vec::new();
        while let Some(message) = requests.message().await? {
            let response = (self.piped.lock().unwrap())(message);
            let is_last = response.is_err();
            responses.push(response);
            if is_last {
                break;
            }
        }
        responses.retain(|response| !matches!(response, Err(status) if status.code() == Code::Ok));
        Ok(Response::new(stream::iter(responses).boxed()))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<BoxStream<WatchResponse>>, Status> {
        self.arrive(request.metadata()).await;
        self.watched.lock().unwrap().push(request.into_inner());
        let told = self.changes.lock().unwrap().pop_front().unwrap_or_default();
        Ok(Response::new(stream::iter(told).chain(stream::pending()).boxed()))
    }
}
