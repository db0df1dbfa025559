//! The generated code of the protobufs.
//!
//! With your own channel, `KvServiceClient` gives you every gRPC method, but without leader discovery or retries.
//! Convert the status of a failed call to an [`Error`](crate::Error) with `Error::from`.
#![allow(missing_docs, clippy::all, clippy::pedantic, rustdoc::all)]

/// `redan.kv.v1`: keys, leases and locks.
#[rustfmt::skip]
#[path = "redan.kv.v1.rs"]
pub mod kv;

/// `redan.cluster.v1`: cluster membership and status.
#[rustfmt::skip]
#[path = "redan.cluster.v1.rs"]
pub mod cluster;

/// `redan.shard.v1`, of which the client uses only `ListShards`.
#[rustfmt::skip]
#[allow(dead_code)]
#[path = "redan.shard.v1.rs"]
pub(crate) mod shard;
