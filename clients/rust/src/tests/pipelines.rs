use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tonic::Status;

use super::stand_in::{Node, client, hasty, integer};
use crate::{
    Error, Pipeline, Value,
    stubs::kv::{self, CommandError, Outcome, PipelineRequest, PipelineResponse, value::Kind},
};

const HOUR: Duration = Duration::from_secs(3600);

fn failed(reason: &str, outcome: Outcome) -> kv::Value {
    let error = CommandError { reason: reason.to_owned(), outcome: outcome.into(), code: 14, ..Default::default() };
    kv::Value { kind: Some(Kind::Error(error)) }
}

fn response(values: Vec<kv::Value>) -> PipelineResponse {
    PipelineResponse { values, ..Default::default() }
}

/// Has a node answer a pipeline, and returns the messages that it will have got.
fn answering(
    node: &Node,
    mut answer: impl FnMut(usize, &PipelineRequest) -> Result<PipelineResponse, Status> + Send + 'static,
) -> Arc<Mutex<Vec<PipelineRequest>>> {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = asked.clone();
    *node.piped.lock().unwrap() = Box::new(move |request| {
        let mut seen = seen.lock().unwrap();
        let answered = answer(seen.len(), &request);
        seen.push(request);
        answered
    });
    asked
}

/// Has a node answer the first messages with these values, and each later command with 1.
fn first_answering(node: &Node, first: Vec<Vec<kv::Value>>) -> Arc<Mutex<Vec<PipelineRequest>>> {
    answering(node, move |at, request| {
        Ok(response(first.get(at).cloned().unwrap_or_else(|| vec![integer(1); request.commands.len()])))
    })
}

fn not_run() -> kv::Value {
    failed("NO_LEADER", Outcome::NotApplied)
}

fn may_have_run() -> kv::Value {
    failed("LEADERSHIP_LOST", Outcome::Unknown)
}

fn not_reached() -> kv::Value {
    failed("EARLIER_COMMAND_FAILED", Outcome::NotApplied)
}

fn longer_than_a_stream(node: &Arc<Node>) -> Pipeline {
    (0..10_001).fold(client(&[node]).with_timeouts(HOUR, HOUR).pipeline(), |pipeline, _| pipeline.increment("n", 1))
}

/// Executes a pipeline, and returns the outcome and reason of each command's error, or "ok".
async fn outcomes(pipeline: Pipeline) -> Vec<String> {
    let word = |error: Error| format!("{:?} {}", error.outcome(), error.reason());
    pipeline.results().await.into_iter().map(|result| result.map_or_else(word, |_| "ok".to_owned())).collect()
}

#[tokio::test]
async fn pipeline_resends_the_whole_rest_on_an_ordered_stream() {
    let node = Node::serve();
    let first = vec![failed("WRONG_TYPE", Outcome::Rejected), not_run(), not_reached(), not_reached()];
    let asked = first_answering(&node, vec![first, vec![integer(1), may_have_run(), not_reached()]]);
    let pipeline = client(&[&node]).pipeline().set("a", "").set("b", "").set("c", "").get("d");
    assert_eq!(outcomes(pipeline).await, ["Rejected WRONG_TYPE", "ok", "ok", "ok"]);
    let asked = asked.lock().unwrap();
    assert_eq!([&asked[1].commands, &asked[2].commands], [&asked[0].commands[1..], &asked[0].commands[2..]]);
    assert!(!asked[2].commands[0].request_id.is_empty());
    let flags: Vec<_> = asked.iter().map(|request| (request.ordered, request.request_age.is_some())).collect();
    assert_eq!(flags, [(true, false), (true, false), (true, true)]);
}

#[tokio::test]
async fn later_read_that_has_run_is_sent_again_with_the_rest() {
    let node = Node::serve();
    first_answering(&node, vec![vec![not_run(), integer(0)]]);
    assert_eq!(client(&[&node]).pipeline().set("a", "").get("b").await, Ok(vec![Value::Integer(1); 2]));
}

#[tokio::test]
async fn commands_that_were_never_sent_have_no_age() {
    let node = Node::serve();
    let asked = answering(&node, |at, request| match at {
        19 => Err(Status::unavailable("")),
        _ => Ok(response(vec![integer(1); request.commands.len()])),
    });
    longer_than_a_stream(&node).await.unwrap();
    let aged: Vec<_> = asked.lock().unwrap()[19..].iter().map(|request| request.request_age.is_some()).collect();
    assert_eq!(aged, [false, true, false]);
}

#[tokio::test]
async fn pipeline_fails_if_a_later_write_has_run() {
    let node = Node::serve();
    let asked = first_answering(&node, vec![vec![integer(1), not_run(), not_run(), integer(1)]]);
    let pipeline = client(&[&node]).pipeline().set("a", "").set("b", "").get("c").set("d", "");
    assert_eq!(outcomes(pipeline).await, ["ok", "Unknown OUT_OF_ORDER", "Unknown OUT_OF_ORDER", "ok"]);
    assert_eq!(asked.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn pipeline_fails_if_a_command_of_a_later_message_has_run() {
    let node = Node::serve();
    let asked = first_answering(&node, vec![vec![not_run(); 500]]);
    let mut words = outcomes(longer_than_a_stream(&node)).await;
    words.dedup();
    assert_eq!(words, ["Unknown OUT_OF_ORDER", "ok", "NotApplied EARLIER_COMMAND_FAILED"]);
    assert_eq!(asked.lock().unwrap().len(), 20);
}

#[tokio::test]
async fn no_further_stream_follows_a_forgotten_id() {
    let node = Node::serve();
    first_answering(&node, vec![vec![failed("REQUEST_ID_EXPIRED", Outcome::Unknown); 500]; 20]);
    let mut words = outcomes(longer_than_a_stream(&node)).await;
    words.dedup();
    assert_eq!(words, ["Unknown REQUEST_ID_EXPIRED", "NotApplied EARLIER_COMMAND_FAILED"]);
}

#[tokio::test]
async fn read_that_would_see_a_later_write_is_not_retried() {
    let node = Node::serve();
    first_answering(&node, vec![vec![failed("OUT_OF_ORDER", Outcome::Unknown), integer(1)]]);
    assert_eq!(outcomes(client(&[&node]).pipeline().get("a").set("a", "")).await, ["Unknown OUT_OF_ORDER", "ok"]);
}

#[tokio::test]
async fn nothing_is_sent_after_a_command_without_an_id_that_may_still_run() {
    let node = Node::serve();
    first_answering(&node, vec![vec![may_have_run(), not_reached()]]);
    let pipeline = client(&[&node]).pipeline().command(["CONFIG", "RESETSTAT"]).set("a", "");
    assert_eq!(outcomes(pipeline).await, ["Unknown LEADERSHIP_LOST", "NotApplied EARLIER_COMMAND_FAILED"]);
}

#[tokio::test]
async fn pipeline_resends_unanswered_commands_with_the_same_request_ids() {
    for end in [Status::unavailable(""), Status::ok("the stream ends in order")] {
        let node = Node::serve();
        let asked = answering(&node, move |at, request| match at {
            1 => Err(end.clone()),
            _ => Ok(response(vec![integer(1); request.commands.len()])),
        });
        let mut pipeline = client(&[&node]).pipeline();
        for _ in 0..700 {
            pipeline = pipeline.increment("n", 1);
        }
        assert_eq!(pipeline.await.unwrap().len(), 700);
        let sizes: Vec<_> = asked.lock().unwrap().iter().map(|request| request.commands.len()).collect();
        assert_eq!(sizes, [500, 200, 200]);
        let asked = asked.lock().unwrap();
        assert_eq!(asked[1].commands, asked[2].commands);
    }
}

#[tokio::test]
async fn each_pipelined_command_reports_its_own_outcome_after_a_timeout() {
    let node = Node::serve();
    answering(&node, |_, _| Err(Status::unavailable("")));
    let results = hasty(&[&node]).pipeline().set("k", "v").get("k").results().await;
    assert!(matches!(results[0], Err(Error::OutcomeUnknown(_))));
    assert!(matches!(results[1], Err(Error::NotApplied(_))));
}

#[tokio::test]
async fn non_idempotent_command_is_not_resent() {
    let node = Node::serve();
    let asked = answering(&node, |_, _| Err(Status::unavailable("")));
    let error = client(&[&node]).pipeline().command(["CONFIG", "RESETSTAT"]).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown(_)));
    assert_eq!(asked.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn response_with_the_wrong_number_of_results_is_retried() {
    let node = Node::serve();
    answering(&node, |at, _| Ok(response(vec![integer(1); if at == 0 { 2 } else { 1 }])));
    assert_eq!(client(&[&node]).pipeline().increment("n", 1).await, Ok(vec![Value::Integer(1)]));
}

#[tokio::test]
async fn empty_pipeline_sends_no_request() {
    let node = Node::serve();
    assert_eq!(client(&[&node]).pipeline().await, Ok(vec![]));
    assert_eq!(*node.status_calls.lock().unwrap(), 0);
}
