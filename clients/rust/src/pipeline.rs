//! Commands that are sent together, and their results over several attempts.
//!
//! Each command that was answered has its result. What is sent again carries the same request id. A command that once
//! had an unknown outcome is never reported as "not applied", even if a retry is refused.

use std::{
    collections::HashMap,
    future::{Future, IntoFuture},
    pin::Pin,
    time::Duration,
};

use futures_util::stream;
use prost::Message;
use tokio::time::timeout;
use tonic::Code;

use crate::{
    client::Client,
    commands::{Command, Value},
    error::Error,
    policy::{Attempts, Repetition, after_unknown, is_safe, of_read},
    stubs::kv::{self, PipelineRequest, PipelineResponse, ReadMode},
};

/// Where the server's own cost of a message no longer shows; it takes 10,000.
const COMMANDS_PER_MESSAGE: usize = 500;
/// Messages of up to 4 MiB pass everywhere by default; one command longer than this has a message of its own.
const BYTES_PER_MESSAGE: usize = 512 << 10;
/// As much as fits into one attempt's timeout even on a slow machine. The rest uses further streams.
const MESSAGES_PER_STREAM: usize = 20;

/// Commands that are sent together when this is awaited, which is by far the fastest way to send many.
///
/// A pipeline is not atomic. Its commands run in order, except that a retried command may run after the commands that
/// follow it.
#[must_use = "the commands are sent when this is awaited"]
#[derive(Debug)]
pub struct Pipeline {
    client: Client,
    queued: Vec<Queued>,
    read_mode: ReadMode,
}

#[derive(Debug)]
struct Queued {
    command: kv::Command,
    repetition: Repetition,
}

impl Queued {
    /// Returns whether running the command twice is the same as once.
    fn runs_once(&self) -> bool {
        self.repetition == Repetition::Reads || !self.command.request_id.is_empty()
    }
}

impl Client {
    /// Returns an empty pipeline.
    pub fn pipeline(&self) -> Pipeline {
        Pipeline { client: self.clone(), queued: Vec::new(), read_mode: ReadMode::Unspecified }
    }
}

impl Pipeline {
    /// Reads a string.
    pub fn get(self, key: impl Into<Vec<u8>>) -> Self {
        self.command(Command::new("GET").arg(key))
    }

    /// Stores a string.
    pub fn set(self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        self.command(Command::new("SET").arg(key).arg(value))
    }

    /// Removes keys.
    pub fn delete(self, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Self {
        self.command(Command::new("DEL").args(keys))
    }

    /// Adds to an integer.
    pub fn increment(self, key: impl Into<Vec<u8>>, delta: i64) -> Self {
        self.command(Command::new("INCRBY").arg(key).text(delta))
    }

    /// Adds any command of the Redis API.
    pub fn command(mut self, command: impl Into<Command>) -> Self {
        self.extend([command.into()]);
        self
    }

    /// Sets the consistency of the reads, overriding the node's `read_mode` setting. This has no effect on a pipeline
    /// with writes.
    pub fn read_mode(mut self, mode: ReadMode) -> Self {
        self.read_mode = mode;
        self
    }

    /// Returns the number of queued commands.
    pub fn len(&self) -> usize {
        self.queued.len()
    }

    /// Returns whether no commands are queued.
    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Sends all commands and returns the result of each, in order.
    pub async fn results(self) -> Vec<Result<Value, Error>> {
        let client = self.client;
        let mut batches = Batches::new(self.queued, client.database, self.read_mode);
        let mut attempts = client.attempts(false, Duration::ZERO);
        while !batches.waiting.is_empty() {
            let before = batches.waiting.len();
            let address = client.find(&attempts).await;
            let failure = client.send(&address, &mut batches, &attempts).await;
            if batches.waiting.len() < before {
                attempts = client.attempts(false, Duration::ZERO); // the time limit is one for going on
            }
            let Some(failure) = failure else { continue };
            if client.pause(&mut attempts, &address, failure.clone(), batches.runs_once()).await.is_err() {
                batches.gave_up(&failure);
                break;
            }
        }
        batches.into_results()
    }
}

impl Extend<Command> for Pipeline {
    fn extend<I: IntoIterator<Item = Command>>(&mut self, commands: I) {
        self.queued.extend(commands.into_iter().map(|command| {
            let repetition = command.repetition();
            let request_id = if repetition == Repetition::Identified { self.client.new_id() } else { String::new() };
            Queued { command: kv::Command { args: command.args, request_id }, repetition }
        }));
    }
}

impl IntoFuture for Pipeline {
    type Output = Result<Vec<Value>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    /// Sends all commands and returns their replies in order, or the error of the first that failed: the others still
    /// ran. [`results`](Pipeline::results) returns the outcome of each.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.results().await.into_iter().collect() })
    }
}

impl Client {
    /// Sends a part of what waits over one stream. Returns why some of it has to be sent again, if some has.
    async fn send(&self, address: &str, batches: &mut Batches, attempts: &Attempts) -> Option<Error> {
        let connection = match self.connection(address, true, self.probe(attempts)).await {
            Ok(connection) => connection,
            Err(unsent) => return Some(unsent),
        };
        let limit = attempts.limit();
        let messages = batches.messages();
        let requests: Vec<_> = messages.iter().map(|positions| batches.request(positions)).collect();
        let mut answered = 0;
        let of_call = |status| Error::of_call(address, &status);
        let exchange = async {
            let mut stub = connection.kv();
            let mut responses =
                stub.pipeline(self.request(stream::iter(requests), Some(limit))).await.map_err(of_call)?.into_inner();
            let mut why = None;
            for positions in &messages {
                let response = responses.message().await.map_err(of_call)?.unwrap_or_default();
                connection.check(response.header.as_ref())?;
                why = batches.answered(positions, response)?.or(why);
                answered += 1;
            }
            Ok(why)
        };
        let ended = timeout(limit, exchange).await;
        let failure = match ended {
            Ok(Ok(why)) => return why,
            Ok(Err(error)) => error,
            Err(_) => Error::lost(Code::DeadlineExceeded, format!("{address} did not answer in time")),
        };
        for position in messages[answered..].iter().flatten() {
            batches.failed(*position, failure.clone());
        }
        Some(failure)
    }
}

/// Commands on their way.
struct Batches {
    queued: Vec<Queued>,
    database: u32,
    read_mode: ReadMode,
    results: Vec<Option<Result<Value, Error>>>,
    /// Positions of the commands to send, in order.
    waiting: Vec<usize>,
    /// The last unknown outcome of each command that had one.
    unknown: HashMap<usize, Error>,
}

impl Batches {
    fn new(queued: Vec<Queued>, database: u32, read_mode: ReadMode) -> Self {
        let count = queued.len();
        Self {
            queued,
            database,
            read_mode,
            results: vec![None; count],
            waiting: (0..count).collect(),
            unknown: HashMap::new(),
        }
    }

    /// Returns whether all that has no result may be sent again.
    fn runs_once(&self) -> bool {
        self.waiting.iter().all(|position| self.queued[*position].runs_once())
    }

    /// Returns the positions of the commands of each message of the next stream.
    fn messages(&self) -> Vec<Vec<usize>> {
        let mut messages: Vec<Vec<usize>> = Vec::new();
        let mut bytes = 0;
        for position in &self.waiting {
            let length = self.queued[*position].command.encoded_len();
            let is_full = messages.len() == MESSAGES_PER_STREAM;
            match messages.last_mut() {
                Some(last) if last.len() < COMMANDS_PER_MESSAGE && bytes + length <= BYTES_PER_MESSAGE => {
                    last.push(*position);
                    bytes += length;
                }
                _ if is_full => break,
                _ => {
                    messages.push(vec![*position]);
                    bytes = length;
                }
            }
        }
        messages
    }

    fn request(&self, positions: &[usize]) -> PipelineRequest {
        let commands = positions.iter().map(|position| self.queued[*position].command.clone()).collect();
        PipelineRequest { database: self.database, commands, read_mode: self.read_mode.into(), ..Default::default() }
    }

    /// Takes the results of one message. Returns why some of it has to be sent again, if some has.
    fn answered(&mut self, positions: &[usize], response: PipelineResponse) -> Result<Option<Error>, Error> {
        if response.values.len() != positions.len() {
            let text = format!("{} results came for {} commands", response.values.len(), positions.len());
            return Err(Error::lost(Code::Unknown, text));
        }
        let mut again = Vec::new();
        let mut why = None;
        for (&position, value) in positions.iter().zip(response.values) {
            match Value::result(value) {
                Ok(reply) => self.results[position] = Some(Ok(reply)),
                Err(error) => {
                    self.failed(position, error.clone());
                    if is_safe(&error, self.queued[position].runs_once()) {
                        again.push(position);
                        why = Some(error);
                    }
                }
            }
        }
        // Both are in order, and so is what waits.
        self.waiting.retain(|position| again.contains(position) || positions.binary_search(position).is_err());
        Ok(why)
    }

    /// Notes what a command that was sent failed with.
    fn failed(&mut self, position: usize, error: Error) {
        let is_unknown = error.outcome() == kv::Outcome::Unknown;
        self.results[position] = Some(Err(after_unknown(self.unknown.get(&position), error.clone())));
        if is_unknown {
            self.unknown.insert(position, error);
        }
    }

    /// Gives up, and fails each command that was never sent with `why`.
    fn gave_up(&mut self, why: &Error) {
        for position in &self.waiting {
            self.results[*position].get_or_insert_with(|| Err(why.clone()));
        }
    }

    fn into_results(self) -> Vec<Result<Value, Error>> {
        let results = self.queued.into_iter().zip(self.results);
        results
            .map(|(queued, result)| {
                let result = result.unwrap_or_else(|| Err(Error::lost(Code::Unknown, "nothing became of the command")));
                if queued.repetition == Repetition::Reads { result.map_err(of_read) } else { result }
            })
            .collect()
    }
}
