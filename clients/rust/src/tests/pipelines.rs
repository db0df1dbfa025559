use std::sync::{Arc, Mutex};

use tonic::Status;

use super::stand_in::{Node, client, hasty, integer};
use crate::{
    Error, Value,
    stubs::kv::{self, CommandError, Outcome, PipelineRequest, PipelineResponse, value::Kind},
};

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

#[tokio::test]
async fn pipeline_retries_only_failed_commands_and_keeps_the_order_of_results() {
    let node = Node::serve();
    let asked = answering(&node, |at, _| {
        Ok(response(match at {
            0 => vec![integer(1), failed("NO_LEADER", Outcome::NotApplied), failed("WRONG_TYPE", Outcome::Rejected)],
            _ => vec![integer(2)],
        }))
    });
    let results = client(&[&node]).pipeline().increment("a", 1).increment("b", 1).increment("c", 1).results().await;
    assert_eq!(results[..2], [Ok(Value::Integer(1)), Ok(Value::Integer(2))]);
    assert_eq!(results[2].as_ref().unwrap_err().reason(), "WRONG_TYPE");
    let asked = asked.lock().unwrap();
    assert_eq!(asked[1].commands, asked[0].commands[1..2]);
    assert!(!asked[1].commands[0].request_id.is_empty());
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
