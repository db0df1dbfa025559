//! The calls of `KVService` as values: a request with its options, which is sent when it is awaited.

use std::{
    future::{Future, IntoFuture},
    pin::Pin,
    time::Duration,
};

use tonic::{Request, Response, Status, transport::Channel};

use crate::{
    client::Client,
    error::Error,
    policy::Repetition,
    stubs::kv::{self, ReadMode, ResponseHeader, kv_service_client::KvServiceClient},
};

/// A call that is made when it is awaited; set its options before that.
///
/// It is retried as long as that is safe. If you drop it while it runs, it may still be applied.
#[must_use = "a call is made when it is awaited"]
pub struct Call<Q, R, T> {
    pub(crate) client: Client,
    pub(crate) request: Q,
    pub(crate) repetition: Repetition,
    /// How long a node may wait before it answers.
    pub(crate) waits: Duration,
    pub(crate) read: fn(R) -> T,
    /// The error for an invalid option. The request is then not sent.
    pub(crate) invalid: Option<Error>,
}

impl<Q: Method, T: Send + 'static> IntoFuture for Call<Q, Q::Response, T> {
    type Output = Result<T, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if let Some(error) = self.invalid {
                return Err(error);
            }
            let response = self.client.run(self.request, self.repetition, self.waits).await?;
            Ok((self.read)(response))
        })
    }
}

impl<Q: Read, T> Call<Q, Q::Response, T> {
    /// Sets the consistency of the read, overriding the node's `read_mode` setting.
    pub fn read_mode(mut self, mode: ReadMode) -> Self {
        *self.request.mode() = mode.into();
        self
    }
}

/// The request of a unary call.
pub trait Method: Clone + Send + Sync + Sized + 'static {
    /// The type of its result.
    type Response: Send + 'static;
    /// Whether the call is safe to retry.
    const REPETITION: Repetition;

    /// Makes the call with the stub.
    fn send(
        stub: KvServiceClient<Channel>,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;

    /// Returns the header of a response.
    fn header(response: &Self::Response) -> Option<&ResponseHeader>;

    /// Returns a mutable reference to the request id, if the request has one.
    fn request_id(&mut self) -> Option<&mut String> {
        None
    }

    /// Sets the age of a retry, if the request has a request id.
    fn set_request_age(&mut self, _age: prost_types::Duration) {}
}

/// A request that has a read mode.
pub trait Read: Method {
    /// Returns the place of the mode.
    fn mode(&mut self) -> &mut i32;
}

macro_rules! methods {
    ($($kind:ident $method:ident($request:ident) -> $response:ident;)*) => {$(
        impl Method for kv::$request {
            type Response = kv::$response;
            const REPETITION: Repetition = Repetition::$kind;

            async fn send(
                mut stub: KvServiceClient<Channel>,
                request: Request<Self>,
            ) -> Result<Response<Self::Response>, Status> {
                stub.$method(request).await
            }

            fn header(response: &Self::Response) -> Option<&ResponseHeader> {
                response.header.as_ref()
            }

            methods!(id $kind);
        }
        methods!(mode $kind $request);
    )*};
    (id Identified) => {
        fn request_id(&mut self) -> Option<&mut String> {
            Some(&mut self.request_id)
        }

        fn set_request_age(&mut self, age: prost_types::Duration) {
            self.request_age = Some(age);
        }
    };
    (id $kind:ident) => {};
    (mode Reads $request:ident) => {
        impl Read for kv::$request {
            fn mode(&mut self) -> &mut i32 {
                &mut self.read_mode
            }
        }
    };
    (mode $kind:ident $request:ident) => {};
}

methods! {
    Reads get(GetRequest) -> GetResponse;
    Identified set(SetRequest) -> SetResponse;
    Identified delete(DeleteRequest) -> DeleteResponse;
    Reads exists(ExistsRequest) -> ExistsResponse;
    Identified expire(ExpireRequest) -> ExpireResponse;
    Reads ttl(TtlRequest) -> TtlResponse;
    Identified increment(IncrementRequest) -> IncrementResponse;
    Reads multi_get(MultiGetRequest) -> MultiGetResponse;
    Identified multi_set(MultiSetRequest) -> MultiSetResponse;
    Reads scan(ScanRequest) -> ScanResponse;
    Reads range(RangeRequest) -> RangeResponse;
    Identified delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    Identified compare_and_swap(CompareAndSwapRequest) -> CompareAndSwapResponse;
    Identified hash_set(HashSetRequest) -> HashSetResponse;
    Reads hash_get(HashGetRequest) -> HashGetResponse;
    Reads hash_get_all(HashGetAllRequest) -> HashGetAllResponse;
    Identified hash_delete(HashDeleteRequest) -> HashDeleteResponse;
    Identified hash_increment(HashIncrementRequest) -> HashIncrementResponse;
    Reads hash_scan(HashScanRequest) -> HashScanResponse;
    Identified hash_expire(HashExpireRequest) -> HashExpireResponse;
    Reads hash_ttl(HashTtlRequest) -> HashTtlResponse;
    Identified hash_set_with_expiry(HashSetWithExpiryRequest) -> HashSetWithExpiryResponse;
    Identified hash_get_and_expire(HashGetAndExpireRequest) -> HashGetAndExpireResponse;
    Identified hash_get_and_delete(HashGetAndDeleteRequest) -> HashGetAndDeleteResponse;
    Identified list_push(ListPushRequest) -> ListPushResponse;
    Identified list_pop(ListPopRequest) -> ListPopResponse;
    Identified list_move(ListMoveRequest) -> ListMoveResponse;
    Reads list_range(ListRangeRequest) -> ListRangeResponse;
    Reads list_length(ListLengthRequest) -> ListLengthResponse;
    Identified list_trim(ListTrimRequest) -> ListTrimResponse;
    Identified set_add(SetAddRequest) -> SetAddResponse;
    Identified set_remove(SetRemoveRequest) -> SetRemoveResponse;
    Reads set_contains(SetContainsRequest) -> SetContainsResponse;
    Reads set_members(SetMembersRequest) -> SetMembersResponse;
    Reads set_scan(SetScanRequest) -> SetScanResponse;
    Identified set_pop(SetPopRequest) -> SetPopResponse;
    Identified set_combine(SetCombineRequest) -> SetCombineResponse;
    Identified sorted_set_add(SortedSetAddRequest) -> SortedSetAddResponse;
    Identified sorted_set_increment(SortedSetIncrementRequest) -> SortedSetIncrementResponse;
    Identified sorted_set_remove(SortedSetRemoveRequest) -> SortedSetRemoveResponse;
    Reads sorted_set_score(SortedSetScoreRequest) -> SortedSetScoreResponse;
    Reads sorted_set_rank(SortedSetRankRequest) -> SortedSetRankResponse;
    Reads sorted_set_range(SortedSetRangeRequest) -> SortedSetRangeResponse;
    Reads sorted_set_count(SortedSetCountRequest) -> SortedSetCountResponse;
    Identified sorted_set_pop(SortedSetPopRequest) -> SortedSetPopResponse;
    Identified execute(ExecuteRequest) -> ExecuteResponse;
    Identified txn(TxnRequest) -> TxnResponse;
    Identified lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    Harmless lease_keep_alive(LeaseKeepAliveRequest) -> LeaseKeepAliveResponse;
    Identified lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    Reads lease_get(LeaseGetRequest) -> LeaseGetResponse;
    Reads lease_list(LeaseListRequest) -> LeaseListResponse;
    Harmless lock(LockRequest) -> LockResponse;
    Harmless unlock(UnlockRequest) -> UnlockResponse;
    Reads lock_get(LockGetRequest) -> LockGetResponse;
}

impl Read for kv::ExecuteRequest {
    fn mode(&mut self) -> &mut i32 {
        &mut self.read_mode
    }
}
