//! Commands that are sent together, and their results over several attempts.
//!
//! To keep their order, only the whole rest is ever sent again, with the same request ids. A write that once had an
//! unknown outcome is never reported as "not applied", even if a retry is refused.

use std::{
    collections::HashMap,
    future::{Future, IntoFuture},
    ops::Range,
    pin::Pin,
    time::Duration,
};

use futures_util::stream;
use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::Code;

use crate::{
    client::Client,
    commands::{Command, Value},
    error::{Error, OUT_OF_ORDER},
    policy::{Attempts, Repetition, after_unknown, age_since, is_safe, of_read},
    stubs::kv::{self, Outcome, PipelineRequest, PipelineResponse, ReadMode},
};

/// Where the server's own cost of a message no longer shows; it takes 10,000.
const COMMANDS_PER_MESSAGE: usize = 500;
/// Messages of up to 4 MiB pass everywhere by default; one command longer than this has a message of its own.
const BYTES_PER_MESSAGE: usize = 512 << 10;
/// As much as fits into one attempt's timeout even on a slow machine. The rest uses further streams.
const MESSAGES_PER_STREAM: usize = 20;

/// Commands that are sent together when this is awaited, which is by far the fastest way to send many.
///
/// A pipeline is not atomic. Its commands run in order, also if some are retried. If a retry would break that order,
/// the pipeline fails instead.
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
        while batches.next < batches.queued.len() {
            let before = batches.next;
            let address = client.find(&attempts).await;
            let failure = client.send(&address, &mut batches, &attempts).await;
            if batches.next > before {
                attempts = client.attempts(false, Duration::ZERO); // the time limit is one for going on
            }
            let Some(failure) = failure else { continue };
            client.avoid_if_at_fault(&address, &failure);
            if !batches.may_resend() || attempts.pause(failure.clone(), true).await.is_err() {
                batches.gave_up(failure);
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

    /// Sends all commands and returns their replies in order, or the error of the first that failed: others may have
    /// run. [`results`](Pipeline::results) returns the outcome of each.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.results().await.into_iter().collect() })
    }
}

impl Client {
    /// Sends a part of the rest over one stream. Returns why that stopped early, if it did.
    async fn send(&self, address: &str, batches: &mut Batches, attempts: &Attempts) -> Option<Error> {
        let is_repeat = !batches.unknown.is_empty();
        let connection = match self.connection(address, true, self.probe(attempts)).await {
            Ok(connection) => connection,
            Err(unsent) => return Some(unsent),
        };
        if !is_repeat {
            batches.sent = Instant::now();
        }
        let (limit, sent) = (attempts.limit(), is_repeat.then_some(batches.sent));
        let messages = batches.messages();
        batches.sent_up_to = messages.iter().map(|positions| positions.end).fold(batches.sent_up_to, usize::max);
        let requests: Vec<_> = messages.iter().map(|positions| batches.request(positions.clone())).collect();
        let requests =
            requests.into_iter().map(move |request| PipelineRequest { request_age: sent.map(age_since), ..request });
        let mut answered = 0;
        let of_call = |status| Error::of_call(address, &status);
        let exchange = async {
            let request = self.request(&connection, stream::iter(requests), Some(limit));
            let mut responses = connection.kv().pipeline(request).await.map_err(of_call)?.into_inner();
            let mut why = None;
            for positions in &messages {
                let response = responses.message().await.map_err(of_call)?.unwrap_or_default();
                response.header.as_ref().inspect(|header| self.routes().answered(header));
                why = why.or(batches.answered(positions.clone(), response)?);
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
        for position in messages.into_iter().skip(answered).flatten() {
            batches.failed(position, failure.clone());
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
    /// The position of the first command whose result is not final.
    next: usize,
    /// The position of the first command that was never sent.
    sent_up_to: usize,
    /// Whether a write after `next` has run, as in another shard.
    is_overtaken: bool,
    /// The last unknown outcome of each write that had one, until its result is final.
    unknown: HashMap<usize, Error>,
    /// No later than when any of those writes was first sent.
    sent: Instant,
}

impl Batches {
    fn new(queued: Vec<Queued>, database: u32, read_mode: ReadMode) -> Self {
        Self {
            results: vec![None; queued.len()],
            queued,
            database,
            read_mode,
            next: 0,
            sent_up_to: 0,
            is_overtaken: false,
            unknown: HashMap::new(),
            sent: Instant::now(),
        }
    }

    /// Returns whether the rest would run in order, and each of its writes once.
    fn may_resend(&self) -> bool {
        let has_id = |position: &usize| !self.queued[*position].command.request_id.is_empty();
        !self.is_overtaken && self.unknown.keys().all(has_id)
    }

    /// Returns the positions of the commands of each message of the next stream.
    fn messages(&self) -> Vec<Range<usize>> {
        let mut messages: Vec<Range<usize>> = Vec::new();
        let mut bytes = 0;
        // A stream with an age has no new writes, which could be refused for it.
        let end = if self.unknown.is_empty() { self.queued.len() } else { self.sent_up_to };
        for position in self.next..end {
            let length = self.queued[position].command.encoded_len();
            let is_full = messages.len() == MESSAGES_PER_STREAM;
            match messages.last_mut() {
                Some(last) if last.len() < COMMANDS_PER_MESSAGE && bytes + length <= BYTES_PER_MESSAGE => {
                    last.end += 1;
                    bytes += length;
                }
                _ if is_full => break,
                _ => {
                    messages.push(position..position + 1);
                    bytes = length;
                }
            }
        }
        messages
    }

    fn request(&self, positions: Range<usize>) -> PipelineRequest {
        let commands = self.queued[positions].iter().map(|queued| queued.command.clone()).collect();
        let read_mode = self.read_mode.into();
        PipelineRequest { database: self.database, commands, read_mode, ordered: true, ..Default::default() }
    }

    /// Takes the results of one message. Returns the first error at which the stream stops, if there is one.
    fn answered(&mut self, positions: Range<usize>, response: PipelineResponse) -> Result<Option<Error>, Error> {
        if response.values.len() != positions.len() {
            let text = format!("{} results came for {} commands", response.values.len(), positions.len());
            return Err(Error::lost(Code::Unknown, text));
        }
        let mut why = None;
        for (position, value) in positions.zip(response.values) {
            let result = Value::result(value);
            let may_have_written =
                self.queued[position].repetition != Repetition::Reads && !matches!(result, Err(Error::NotApplied(_)));
            match result {
                Ok(reply) => self.results[position] = Some(Ok(reply)),
                Err(error) => {
                    self.failed(position, error.clone());
                    if is_safe(&error, true) || error.reason() == "REQUEST_ID_EXPIRED" {
                        why.get_or_insert(error);
                        continue;
                    }
                }
            }
            if position == self.next {
                self.unknown.remove(&position);
                self.next += 1;
            } else if may_have_written {
                self.is_overtaken = true;
            }
        }
        Ok(why)
    }

    /// Notes what a command that was sent failed with.
    fn failed(&mut self, position: usize, error: Error) {
        self.results[position] = Some(Err(after_unknown(self.unknown.get(&position), error.clone())));
        if error.outcome() == Outcome::Unknown && self.queued[position].repetition != Repetition::Reads {
            self.unknown.insert(position, error);
        }
    }

    /// Gives up after an error, and completes the results of the rest.
    fn gave_up(&mut self, mut why: Error) {
        for result in &mut self.results[self.next..self.sent_up_to] {
            if let Some(Err(error)) = result
                && self.is_overtaken
                && is_safe(error, true)
            {
                let text = format!("{}; it was not retried, because a later write has run", error.failure().message);
                *error = Error::with_reason(Outcome::Unknown, Code::Aborted, OUT_OF_ORDER, text);
            }
        }
        if self.next < self.sent_up_to {
            let text = "an earlier command of the pipeline failed";
            why = Error::with_reason(Outcome::NotApplied, Code::Aborted, "EARLIER_COMMAND_FAILED", text);
        }
        self.results[self.sent_up_to..].fill(Some(Err(why)));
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
