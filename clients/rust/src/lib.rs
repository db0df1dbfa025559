//! The client of the key-value service Redan.
//!
//! It finds the leader, and retries what is safe: reads, requests that were not applied, and writes with an unknown
//! outcome, because each write carries a request id and is applied at most once.
//!
//! Keys and values are bytes: `&str`, `String`, `&[u8]`, `Vec<u8>` and [`Bytes`] are all accepted, and results are
//! [`Bytes`]. A method returns a [`Call`], whose options are set before `.await` sends it.
//!
//! ```no_run
//! # async fn example() -> Result<(), redan_client::Error> {
//! use std::time::Duration;
//!
//! use redan_client::Client;
//!
//! let client = Client::connect(["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]).await?;
//! client.set("greeting", "hello").ttl(Duration::from_secs(60)).if_absent().await?;
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs)]

mod calls;
mod client;
mod collections;
mod commands;
mod connections;
mod error;
mod hash_expiry;
mod leases;
mod pages;
mod pipeline;
mod policy;
mod ranges;
mod routes;
mod scan_stream;
mod sorted_sets;
mod strings;
pub mod stubs;
mod transactions;
mod transport;
mod versions;
mod watches;

#[cfg(test)]
mod tests;

pub use bytes::Bytes;
pub use tonic::Code;
#[cfg(feature = "tls")]
pub use tonic::transport::{Certificate, ClientTlsConfig, Identity};

pub use calls::Call;
pub use client::{Client, Connect};
pub use commands::{Command, Value};
pub use error::{Error, Failure};
pub use leases::{Lease, LeaseInfo, Lock, LockInfo, Locking};
pub use pages::Pages;
pub use pipeline::Pipeline;
pub use ranges::{Keys, Swap};
pub use scan_stream::ScanStream;
pub use sorted_sets::Members;
pub use strings::Ttl;
pub use stubs::kv::{
    ChangeKind, CompareResult, ExpireCondition, FieldValue, KeyChange, KeyPlace, ListEnd, Outcome, RangeEntry,
    ReadMode, ScanEntry, ScoreCondition, ScoredMember, SetOperation, WatchPosition,
};
pub use transactions::{Transaction, TransactionResult};
pub use versions::Versioned;
pub use watches::{Changes, Watch};
