//! What is retried, when and for how long.
//!
//! A call is retried only if it was not applied, or if it is idempotent. It ends within its time limit,
//! with the last error that it met. Once an attempt had an unknown outcome, no later refusal makes it "not applied".
//! The pause before an attempt is random, up to a bound that doubles and has a limit ("full jitter").

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use tokio::time::Instant;
use tonic::Code;

use crate::{
    error::{Error, Failure, OUT_OF_ORDER, WRONG_CLUSTER},
    strings::duration,
    stubs::kv::Outcome,
};

/// Another node is asked next for these reasons.
const NODE_AT_FAULT: [&str; 9] = [
    "NO_LEADER",
    "LOADING",
    "SHUTTING_DOWN",
    "SESSION_ENDED",
    "NOT_LEADER",
    "REMOVED",
    "DIVERGED",
    "SHARD_UNREACHABLE",
    WRONG_CLUSTER,
];
/// Errors that a retry cannot fix. With all but the first the write was or may have been applied, and a retry gets the
/// same error.
const LASTING: [&str; 5] =
    ["OUT_OF_MEMORY", "REPLY_NOT_KEPT", "SCRIPT_FAILED_AFTER_WRITES", "REQUEST_ID_EXPIRED", OUT_OF_ORDER];
/// Errors from running the command. They are stored under the request id, so a retry that gets one shows that the first
/// attempt got it too. Other errors can occur before the id is looked up, and say nothing about the first attempt.
const FIRST_ANSWER: [&str; 5] = ["WRONG_TYPE", "KEY_EXISTS", "LEASE_NOT_FOUND", "LEASE_FULL", "RANGE_TOO_LONG"];

/// Timeouts and backoff.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// For a call, including its retries.
    pub timeout: Duration,
    /// For one attempt: the client then tries another node. Asking for the leader gets a third of that.
    pub attempt_timeout: Duration,
    /// The longest backoff before the first retry.
    pub first_pause: Duration,
    /// The longest backoff before any retry.
    pub longest_pause: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
            first_pause: Duration::from_millis(20),
            longest_pause: Duration::from_millis(500),
        }
    }
}

/// What it means to make a call again.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Repetition {
    /// The call changes nothing.
    Reads,
    /// The request id makes it run once.
    Identified,
    /// Twice is the same as once.
    Harmless,
    /// It may be done twice.
    Doubles,
}

/// Returns a random number.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0_u8)
}

/// Returns whether a call without details ended because the node, or the way to it, broke.
fn is_lost(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal | Code::Unknown)
}

/// Returns whether another node should be asked next.
pub(crate) fn is_node_at_fault(error: &Error) -> bool {
    NODE_AT_FAULT.contains(&error.reason()) || (error.reason().is_empty() && is_lost(error.code()))
}

/// Returns whether a request that failed may be retried; `runs_once` means that it is idempotent.
pub(crate) fn is_safe(error: &Error, runs_once: bool) -> bool {
    match error.outcome() {
        _ if LASTING.contains(&error.reason()) => false,
        Outcome::NotApplied => true,
        Outcome::Unknown => runs_once && (!error.reason().is_empty() || is_lost(error.code())),
        _ => false,
    }
}

/// Returns the `request_age` of a retry, given when the first attempt of unknown outcome began.
pub(crate) fn age_since(sent: Instant) -> prost_types::Duration {
    duration(Duration::from_millis(sent.elapsed().as_millis() as u64 + 1))
}

/// Returns the error to report for a request that failed, after an attempt of unknown outcome, if there was one.
pub(crate) fn after_unknown(unknown: Option<&Error>, error: Error) -> Error {
    let Some(unknown) = unknown else { return error };
    if error.outcome() == Outcome::Unknown || FIRST_ANSWER.contains(&error.reason()) {
        return error;
    }
    let (first, last) = (unknown.failure(), error.failure());
    let message = format!("{}; its retry failed: {}: {}", first.message, last.cause(), last.message);
    Error::OutcomeUnknown(Box::new(Failure { message, ..first.clone() }))
}

/// Returns the error to report for a request that only reads: a read is never applied, whatever the outcome of the
/// call. `OUT_OF_ORDER` stays unknown, because it is about the writes of the pipeline.
pub(crate) fn of_read(error: Error) -> Error {
    match error {
        Error::OutcomeUnknown(failure) if failure.reason != OUT_OF_ORDER => Error::NotApplied(failure),
        other => other,
    }
}

/// The attempts of one call.
pub(crate) struct Attempts {
    settings: Settings,
    ends: Instant,
    only_reads: bool,
    failed: u32,
    /// What the last attempt of unknown outcome failed with.
    unknown: Option<Error>,
}

impl Attempts {
    /// Begins the time of a call. `waits` is how long a node may wait before it answers: it is added to the timeouts.
    pub fn new(mut settings: Settings, only_reads: bool, waits: Duration) -> Self {
        settings.attempt_timeout = settings.attempt_timeout.saturating_add(waits);
        // A wait of centuries has no end that a clock could show.
        let now = Instant::now();
        let ends =
            now.checked_add(settings.timeout.saturating_add(waits)).unwrap_or(now + Duration::from_secs(1 << 32));
        Self { settings, ends, only_reads, failed: 0, unknown: None }
    }

    /// Returns how long the attempt that begins now may take.
    pub fn limit(&self) -> Duration {
        let left = self.ends.saturating_duration_since(Instant::now());
        self.settings.attempt_timeout.min(left).max(Duration::from_millis(1))
    }

    /// Returns whether the outcome of an attempt was unknown.
    pub fn had_unknown(&self) -> bool {
        self.unknown.is_some()
    }

    /// Waits until the next attempt. Returns the error to report if there is none.
    pub async fn pause(&mut self, error: Error, runs_once: bool) -> Result<(), Error> {
        let is_safe = is_safe(&error, runs_once);
        let is_unknown = error.outcome() == Outcome::Unknown;
        let mut told = after_unknown(self.unknown.as_ref(), error.clone());
        if self.only_reads {
            told = of_read(told);
        }
        if is_unknown {
            self.unknown = Some(error);
        }
        let most = self.settings.first_pause.saturating_mul(1 << self.failed.min(16)).min(self.settings.longest_pause);
        let pause = most.mul_f64(random() as f64 / u64::MAX as f64);
        if !is_safe || Instant::now() + pause >= self.ends {
            return Err(told);
        }
        self.failed += 1;
        tokio::time::sleep(pause).await;
        Ok(())
    }
}
