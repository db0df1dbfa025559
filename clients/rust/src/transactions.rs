//! Commands that run atomically, depending on conditions on keys.

use std::{
    future::{Future, IntoFuture},
    pin::Pin,
    time::Duration,
};

use crate::{
    client::Client,
    commands::{Command, Value, encoded},
    error::Error,
    policy::Repetition,
    stubs::kv::{self, Compare, CompareResult, TxnRequest, compare::Target},
};

/// Atomically checks conditions on keys, then runs the `success` commands if all hold, and the `failure` commands
/// otherwise. Await it to send it.
///
/// ```no_run
/// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
/// let moved = client
///     .transaction()
///     .expect_value("owner", "me")
///     .success(["SET", "owner", "you"])
///     .failure(["GET", "owner"])
///     .await?;
/// println!("{} {:?}", moved.succeeded, moved.results);
/// # Ok(())
/// # }
/// ```
#[must_use = "a transaction is made when it is awaited"]
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    request: TxnRequest,
    only_reads: bool,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionResult {
    /// Whether all conditions held, so that the commands for success ran, and not those for failure.
    pub succeeded: bool,
    /// One result for each command that ran, in order. If one failed, the others still ran.
    pub results: Vec<Result<Value, Error>>,
}

impl Client {
    /// Returns an empty transaction.
    pub fn transaction(&self) -> Transaction {
        let request = TxnRequest { database: self.database, ..Default::default() };
        Transaction { client: self.clone(), request, only_reads: true }
    }
}

impl Transaction {
    /// Adds the condition that the string at a key equals `value`.
    pub fn expect_value(self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        self.expect_compared(key, CompareResult::Unspecified, value)
    }

    /// Adds a condition that compares the string at a key with `value` in byte order: not equal, greater or less.
    pub fn expect_compared(self, key: impl Into<Vec<u8>>, result: CompareResult, value: impl Into<Vec<u8>>) -> Self {
        self.expect(key, Target::Value(encoded(value)), result)
    }

    /// Adds the condition that a key of any type exists, or that it does not.
    pub fn expect_exists(self, key: impl Into<Vec<u8>>, exists: bool) -> Self {
        self.expect(key, Target::Exists(exists), CompareResult::Unspecified)
    }

    /// Adds the condition that a key still has the given version.
    pub fn expect_version(self, key: impl Into<Vec<u8>>, version: u64) -> Self {
        self.expect(key, Target::Version(version), CompareResult::Unspecified)
    }

    /// Adds the condition that a key's version differs from the given one.
    pub fn expect_other_version(self, key: impl Into<Vec<u8>>, version: u64) -> Self {
        self.expect(key, Target::Version(version), CompareResult::NotEqual)
    }

    /// Adds the condition that a lock is still held with this fencing token.
    pub fn expect_lock(self, name: impl Into<Vec<u8>>, token: u64) -> Self {
        self.expect(name, Target::LockToken(token), CompareResult::Unspecified)
    }

    fn expect(mut self, key: impl Into<Vec<u8>>, target: Target, result: CompareResult) -> Self {
        let compare = Compare { key: encoded(key), target: Some(target), result: result.into() };
        self.request.compare.push(compare);
        self
    }

    /// Adds a command to run if all conditions hold.
    pub fn success(mut self, command: impl Into<Command>) -> Self {
        let command = self.plain(command.into());
        self.request.success.push(command);
        self
    }

    /// Adds a command to run if any condition fails.
    pub fn failure(mut self, command: impl Into<Command>) -> Self {
        let command = self.plain(command.into());
        self.request.failure.push(command);
        self
    }

    /// Returns a command as it is sent: the transaction has a request id as a whole, and its commands have none.
    fn plain(&mut self, command: Command) -> kv::Command {
        self.only_reads &= command.repetition() == Repetition::Reads;
        kv::Command { args: command.args, request_id: String::new() }
    }
}

impl IntoFuture for Transaction {
    type Output = Result<TransactionResult, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let repetition = if self.only_reads { Repetition::Reads } else { Repetition::Identified };
            let response = self.client.run(self.request, repetition, Duration::ZERO).await?;
            let results = response.values.into_iter().map(Value::result).collect();
            Ok(TransactionResult { succeeded: response.succeeded, results })
        })
    }
}
