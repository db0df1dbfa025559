//! What calls fail with, classified by whether the request was applied.
//!
//! An error that is not known to be harmless is [`Error::OutcomeUnknown`].

use std::{collections::HashMap, fmt};

use prost::Message;
use prost_types::Any;
use tonic::{Code, ConnectError, Status, TimeoutExpired};

use crate::stubs::kv::{CommandError, Outcome};

const DOMAIN: &str = "redan";
/// How h2 and tonic describe a server that responds in another protocol.
const NOT_GRPC: [&str; 2] = ["frame with invalid size", "HTTP/2 was not negotiated"];
const WRONG_PORT: &str =
    "this is not the gRPC port of a node (7400 by default); it may be its Redis port or its admin port";
pub(crate) const OUT_OF_ORDER: &str = "OUT_OF_ORDER";
pub(crate) const WRONG_CLUSTER: &str = "WRONG_CLUSTER";

/// Why a call or a command failed.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid, so a retry fails too.
    Request(Box<Failure>),
    /// The password is wrong or missing.
    Authentication(Box<Failure>),
    /// The changes that a watch needs to resume are no longer kept: the keys have to be read again.
    Compacted(Box<Failure>),
    /// The lease has expired or was revoked: its keys are deleted, and other clients may hold its locks.
    LeaseLost(Box<Failure>),
    /// Another lease holds the lock.
    LockHeld(Box<Failure>),
    /// The request was not applied, and never will be.
    NotApplied(Box<Failure>),
    /// The write may have been applied, or may still be applied later.
    OutcomeUnknown(Box<Failure>),
}

/// The details of an error.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The gRPC status code, such as `Aborted`.
    pub code: Code,
    /// The reason, such as `WRONG_TYPE`; empty if the error is not from a node.
    pub reason: String,
    /// The human-readable text.
    pub message: String,
    /// Further details from the node, such as `prefix`, the first word of the error that a Redis client would see.
    pub metadata: HashMap<String, String>,
}

impl Error {
    /// Returns the outcome: `Rejected`, `NotApplied` or `Unknown`.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::NotApplied(_) | Self::LockHeld(_) => Outcome::NotApplied,
            Self::OutcomeUnknown(_) => Outcome::Unknown,
            _ => Outcome::Rejected,
        }
    }

    /// Returns the gRPC status code.
    pub fn code(&self) -> Code {
        self.failure().code
    }

    /// Returns the reason that a node gave, such as `WRONG_TYPE`; empty if none did.
    pub fn reason(&self) -> &str {
        &self.failure().reason
    }

    /// Returns the details.
    pub fn failure(&self) -> &Failure {
        match self {
            Self::Request(failure)
            | Self::Authentication(failure)
            | Self::Compacted(failure)
            | Self::LeaseLost(failure)
            | Self::LockHeld(failure)
            | Self::NotApplied(failure)
            | Self::OutcomeUnknown(failure) => failure,
        }
    }

    /// Returns the error for a request that this client refuses to send.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Outcome::Rejected, Failure::new(Code::InvalidArgument, message))
    }

    /// Returns the error for a missing or malformed response.
    pub(crate) fn lost(code: Code, message: impl Into<String>) -> Self {
        Self::new(Outcome::Unknown, Failure::new(code, message))
    }

    /// Returns the error of a call that was not sent, because its node cannot be used.
    pub(crate) fn unsent(message: impl Into<String>) -> Self {
        Self::new(Outcome::NotApplied, Failure::new(Code::Unavailable, message))
    }

    /// Returns an error that this client finds, with a reason that nodes also give.
    pub(crate) fn with_reason(outcome: Outcome, code: Code, reason: &str, message: impl Into<String>) -> Self {
        Self::new(outcome, Failure { reason: reason.to_owned(), ..Failure::new(code, message) })
    }

    pub(crate) fn new(outcome: Outcome, failure: Failure) -> Self {
        let failure = Box::new(failure);
        match outcome {
            _ if failure.code == Code::Unauthenticated => Self::Authentication(failure),
            _ if failure.reason == "COMPACTED" => Self::Compacted(failure),
            _ if failure.reason == "LEASE_NOT_FOUND" => Self::LeaseLost(failure),
            Outcome::Rejected => Self::Request(failure),
            Outcome::NotApplied => Self::NotApplied(failure),
            Outcome::Unknown | Outcome::Unspecified => Self::OutcomeUnknown(failure),
        }
    }

    /// Returns what a call of the node at an address ended with.
    pub(crate) fn of_call(address: &str, status: &Status) -> Self {
        // tonic reports its own timeouts as cancelled.
        let code = if is_caused_by::<TimeoutExpired>(status) { Code::DeadlineExceeded } else { status.code() };
        let cause = causes(status).last().map(ToString::to_string);
        let is_wrong_port = cause.as_ref().is_some_and(|cause| NOT_GRPC.iter().any(|text| cause.contains(text)));
        let message = match if is_wrong_port { Some(WRONG_PORT.to_owned()) } else { cause } {
            Some(cause) if !address.is_empty() => format!("{address}: {cause}"),
            Some(cause) => cause,
            None => status.message().to_owned(),
        };
        let mut failure = Failure::new(code, message);
        let outcome = if let Some(info) = error_info(status.details()) {
            let outcome = match info.metadata.get("outcome").map(String::as_str) {
                Some("rejected") => Outcome::Rejected,
                Some("not_applied") => Outcome::NotApplied,
                None if code == Code::FailedPrecondition => Outcome::Rejected, // ClusterService refuses so
                _ => Outcome::Unknown,
            };
            (failure.reason, failure.metadata) = (info.reason, info.metadata);
            outcome
        } else if is_caused_by::<ConnectError>(status) {
            // The call found no connection to leave by.
            Outcome::NotApplied
        } else if matches!(code, Code::InvalidArgument | Code::Unimplemented | Code::PermissionDenied | Code::NotFound)
        {
            Outcome::Rejected
        } else {
            Outcome::Unknown
        };
        Self::new(outcome, failure)
    }

    /// Returns the outcome of one command of a pipeline.
    pub(crate) fn of_command(error: CommandError) -> Self {
        let outcome = error.outcome();
        let metadata = HashMap::from([("prefix".to_owned(), error.prefix)]);
        let code = Code::from_i32(error.code);
        Self::new(outcome, Failure { code, reason: error.reason, message: error.message, metadata })
    }
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, reason: String::new(), message: message.into(), metadata: HashMap::new() }
    }

    /// Returns the reason, and the code if there is none.
    pub(crate) fn cause(&self) -> String {
        if self.reason.is_empty() { format!("{:?}", self.code) } else { self.reason.clone() }
    }
}

impl From<Status> for Error {
    /// Converts the gRPC status of a call that was made with the generated stubs.
    fn from(status: Status) -> Self {
        Self::of_call("", &status)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failure = self.failure();
        write!(formatter, "{}: {}", failure.cause(), failure.message)
    }
}

impl std::error::Error for Error {}

/// Returns the errors that a status was made of on this side, the first cause at the end.
fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}

fn is_caused_by<E: std::error::Error + 'static>(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<E>())
}

/// `google.rpc.Status`, as far as it is read here.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RpcStatus {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(message, repeated, tag = "3")]
    pub details: Vec<Any>,
}

/// `google.rpc.ErrorInfo`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ErrorInfo {
    #[prost(string, tag = "1")]
    pub reason: String,
    #[prost(string, tag = "2")]
    pub domain: String,
    #[prost(map = "string, string", tag = "3")]
    pub metadata: HashMap<String, String>,
}

fn error_info(details: &[u8]) -> Option<ErrorInfo> {
    let status = RpcStatus::decode(details).ok()?;
    let mut encoded = status.details.iter().filter(|detail| detail.type_url.ends_with("/google.rpc.ErrorInfo"));
    encoded.find_map(|detail| ErrorInfo::decode(&*detail.value).ok().filter(|info| info.domain == DOMAIN))
}
