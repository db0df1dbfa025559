use std::{collections::HashSet, time::Duration};

use tonic::{Code, Status, TimeoutExpired};

use super::stand_in::{Node, client, hasty, leading, not_applied, refusal, rejected, unknown};
use crate::{
    Client, Error, Outcome,
    stubs::kv::{ScanEntry, ScanResponse},
};

fn lost() -> Status {
    Status::unavailable("no details")
}

#[tokio::test]
async fn write_is_retried_with_the_same_request_id() {
    for failure in [not_applied("NO_LEADER"), not_applied("OVERLOADED"), unknown(), lost(), Status::internal("reset")] {
        let node = Node::serve();
        node.will_answer([Err(failure.clone()), Err(failure), Ok(7)]);
        assert_eq!(client(&[&node]).increment("n", 1).await, Ok(7));
        let ids = node.ids();
        assert_eq!(ids.len(), 3);
        assert!(!ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    }
}

#[tokio::test]
async fn only_retries_after_an_unknown_outcome_have_an_age() {
    let node = Node::serve();
    node.will_answer([Err(not_applied("NO_LEADER")), Err(unknown()), Err(not_applied("NO_LEADER")), Ok(7)]);
    assert_eq!(client(&[&node]).increment("n", 1).await, Ok(7));
    assert_eq!(*node.aged.lock().unwrap(), [false, false, true, true]);
}

#[tokio::test]
async fn write_whose_id_was_forgotten_is_not_retried() {
    let node = Node::serve();
    node.will_answer([Err(refusal(Code::FailedPrecondition, "REQUEST_ID_EXPIRED", "unknown")), Ok(7)]);
    assert!(matches!(client(&[&node]).increment("n", 1).await, Err(Error::OutcomeUnknown(_))));
}

#[tokio::test]
async fn user_without_status_retries_a_write_of_unknown_outcome() {
    let node = Node::serve();
    *node.status_failure.lock().unwrap() = Some(refusal(Code::PermissionDenied, "PERMISSION_DENIED", "rejected"));
    node.will_answer([Err(unknown()), Ok(7)]);
    assert_eq!(client(&[&node]).increment("n", 1).await, Ok(7));
}

#[tokio::test]
async fn each_write_gets_its_own_request_id() {
    let node = Node::serve();
    for client in [client(&[&node]), client(&[&node])] {
        client.increment("n", 1).await.unwrap();
        client.clone().set("n", "1").await.unwrap();
    }
    assert_eq!(node.ids().into_iter().collect::<HashSet<_>>().len(), 4);
}

#[tokio::test]
async fn without_request_ids_only_unapplied_writes_are_retried() {
    let node = Node::serve();
    let client = Client::connect([&node.address]).without_request_ids().lazy().unwrap();
    for failure in [unknown(), lost()] {
        node.will_answer([Err(failure), Ok(7)]);
        assert!(matches!(client.increment("n", 1).await, Err(Error::OutcomeUnknown(_))));
    }
    node.will_answer([Err(not_applied("NO_LEADER")), Ok(7)]);
    assert_eq!(client.increment("n", 1).await, Ok(7));
    assert_eq!(node.ids(), ["", "", "", ""]);
}

#[tokio::test]
async fn connection_failure_is_reported_as_not_applied() {
    // The socket does not listen, so connections are refused. It keeps the port from the nodes of other tests.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let nobody = socket.local_addr().unwrap();
    // A pause beyond the time limit ends each call with its refusal, and not with an attempt that is cut short.
    let for_ever = Duration::from_secs(1 << 32);
    let client = Client::connect([nobody.to_string()]).pauses(for_ever, for_ever).lazy().unwrap();
    let error = client.set("k", "v").await.unwrap_err();
    assert!(matches!(error, Error::NotApplied(_)));
    assert!(error.to_string().starts_with(&format!("Unavailable: {nobody}: Connection refused")), "{error}");
    assert!(matches!(client.get("k").await, Err(Error::NotApplied(_))));
    assert!(matches!(client.status().await, Err(Error::NotApplied(_))));
}

#[tokio::test]
async fn a_read_never_has_an_unknown_outcome() {
    let node = Node::serve();
    let client = hasty(&[&node]).with_timeouts(Duration::from_millis(50), Duration::from_millis(50));
    for failure in [unknown(), lost(), Status::cancelled(""), Status::resource_exhausted(""), Status::data_loss("")] {
        node.will_answer([Err(failure)]);
        assert!(matches!(client.get("k").await, Err(Error::NotApplied(_))));
        assert!(matches!(client.execute(["GET", "k"]).await, Err(Error::NotApplied(_))));
    }
}

#[tokio::test]
async fn permanent_error_is_not_retried() {
    let node = Node::serve();
    let client = client(&[&node]);
    for (failure, outcome) in [
        (rejected(), Outcome::Rejected),
        (refusal(Code::Unauthenticated, "WRONG_PASSWORD", "rejected"), Outcome::Rejected),
        (refusal(Code::ResourceExhausted, "OUT_OF_MEMORY", "not_applied"), Outcome::NotApplied),
        (refusal(Code::ResourceExhausted, "REPLY_NOT_KEPT", "unknown"), Outcome::Unknown),
        (Status::unimplemented("no such call"), Outcome::Rejected),
        (Status::resource_exhausted("too long"), Outcome::Unknown),
    ] {
        node.will_answer([Err(failure.clone())]);
        let before = node.ids().len();
        let error = client.set("k", "v").await.unwrap_err();
        assert_eq!((error.outcome(), error.code()), (outcome, failure.code()));
        assert_eq!(node.ids().len(), before + 1, "{error}");
    }
}

#[tokio::test]
async fn error_carries_the_details_from_the_node() {
    let node = Node::serve();
    node.will_answer([Err(rejected())]);
    let error = client(&[&node]).set("k", "v").await.unwrap_err();
    assert_eq!(error.to_string(), "WRONG_TYPE: because of WRONG_TYPE");
    assert_eq!((error.reason(), error.failure().metadata["outcome"].as_str()), ("WRONG_TYPE", "rejected"));
    node.will_answer([Err(refusal(Code::Unauthenticated, "WRONG_PASSWORD", "rejected"))]);
    assert!(matches!(client(&[&node]).set("k", "v").await, Err(Error::Authentication(_))));
}

#[tokio::test]
async fn write_outcome_stays_unknown_if_the_retry_is_rejected() {
    for refused in [
        refusal(Code::ResourceExhausted, "OUT_OF_MEMORY", "not_applied"),
        refusal(Code::InvalidArgument, "INVALID_REQUEST", "rejected"),
    ] {
        let node = Node::serve();
        node.will_answer([Err(unknown()), Err(not_applied("NO_LEADER")), Err(refused)]);
        let error = client(&[&node]).increment("n", 1).await.unwrap_err();
        assert_eq!((error.outcome(), error.reason()), (Outcome::Unknown, "LEADERSHIP_LOST"));
        assert!(error.to_string().contains("its retry failed: "), "{error}");
        assert_eq!(node.ids().len(), 3);
    }
}

#[tokio::test]
async fn command_error_on_a_retry_resolves_the_unknown_outcome() {
    let node = Node::serve();
    node.will_answer([Err(unknown()), Err(rejected())]);
    assert!(matches!(client(&[&node]).increment("n", 1).await, Err(Error::Request(_))));
}

#[tokio::test]
async fn node_local_command_is_not_retried_after_an_unknown_outcome() {
    for (name, times) in [("GET", 2), ("incr", 2), ("SHUTDOWN", 1), ("CONFIG", 1), ("BLPOP", 1)] {
        let node = Node::serve();
        node.will_answer([Err(lost()), Err(rejected())]);
        client(&[&node]).execute([name, "x"]).await.unwrap_err();
        assert_eq!(node.ids().len(), times, "{name}");
    }
}

#[tokio::test]
async fn call_times_out_with_the_last_error() {
    let node = Node::serve();
    node.will_answer([Err(not_applied("NO_LEADER"))]);
    let client = client(&[&node]).with_timeouts(Duration::from_millis(100), Duration::from_secs(30));
    let error = client.get("n").await.unwrap_err();
    // The time limit may end the last attempt while it waits for its answer, which then has no reason.
    assert!(matches!(error, Error::NotApplied(_)) && ["NO_LEADER", ""].contains(&error.reason()), "{error}");
}

#[tokio::test]
async fn requests_go_to_the_leader_that_a_follower_reports() {
    let (follower, leader) = (Node::serve(), Node::serve());
    *follower.status.lock().unwrap() = leading("n2", &[("n1", &follower.address), ("n2", &leader.address)]);
    let client = client(&[&follower]);
    client.increment("n", 1).await.unwrap();
    client.increment("n", 1).await.unwrap();
    assert_eq!((follower.ids().len(), leader.ids().len(), *follower.status_calls.lock().unwrap()), (0, 2, 1));
}

#[tokio::test]
async fn node_without_leader_is_used_only_if_no_other_has_one() {
    let (cut_off, other) = (Node::serve(), Node::serve());
    for (calls, node) in [&cut_off, &other].into_iter().enumerate() {
        *node.status.lock().unwrap() = leading("", &[("n1", &node.address)]);
        client(&[&cut_off, &other]).increment("n", 1).await.unwrap();
        assert_eq!(cut_off.ids().len(), calls);
    }
}

#[tokio::test]
async fn new_term_triggers_a_new_leader_lookup() {
    let (old, new) = (Node::serve(), Node::serve());
    *old.term.lock().unwrap() = 2;
    old.will_answer([Ok(1)]);
    let client = client(&[&old]);
    assert_eq!(client.increment("n", 1).await, Ok(1));
    *old.status.lock().unwrap() = leading("n2", &[("n1", &old.address), ("n2", &new.address)]);
    assert_eq!(client.increment("n", 1).await, Ok(7));
}

#[tokio::test]
async fn client_switches_to_another_node_after_a_failure() {
    let (leaving, other) = (Node::serve(), Node::serve());
    leaving.will_answer([Err(not_applied("SHUTTING_DOWN"))]);
    // The other one does not know yet that the leader has gone, and takes the write itself.
    *other.status.lock().unwrap() = leading("n1", &[("n2", &other.address), ("n1", &leaving.address)]);
    assert_eq!(client(&[&leaving, &other]).increment("n", 1).await, Ok(7));
    assert_eq!(other.ids().len(), 1);
}

#[tokio::test]
async fn password_is_sent_with_every_call_and_never_printed() {
    let node = Node::serve();
    let client = Client::connect([&node.address]).password("secret").await.unwrap();
    client.increment("n", 1).await.unwrap();
    assert_eq!(*node.authorization.lock().unwrap(), "Bearer secret");
    assert!(!format!("{client:?}").contains("secret"));
    let client = Client::connect([&node.address]).user("ann").password("grün").await.unwrap();
    client.increment("n", 1).await.unwrap();
    assert_eq!(*node.authorization.lock().unwrap(), "Basic YW5uOmdyw7xu");
    for password in ["grün", "se\ncret"] {
        let error = Client::connect([&node.address]).password(password).lazy().unwrap_err();
        assert!(
            error.to_string().contains("characters that gRPC cannot carry") && !error.to_string().contains(password)
        );
    }
}

#[test]
fn invalid_address_is_rejected_and_named_in_the_error() {
    for address in ["", "nowhere:0", "a:b", "::1", "a:65536", "a b:1"] {
        let error = Client::connect([address]).lazy().unwrap_err();
        assert!(error.to_string().contains("address"), "{error}");
    }
    assert!(Client::connect([""; 0]).lazy().is_err());
}

#[tokio::test]
async fn paged_listing_reads_all_pages_and_stops_at_the_first_error() {
    let node = Node::serve();
    let page = |key: &'static str, token: &str| {
        let entry = ScanEntry { key: key.into(), ..Default::default() };
        Ok(ScanResponse { entries: vec![entry], next_page_token: token.to_owned(), ..Default::default() })
    };
    node.pages.lock().unwrap().extend([page("a", "1"), Err(lost()), page("b", "2"), Err(rejected())]);
    let mut found = client(&[&node]).scan("");
    assert_eq!(found.next().await.unwrap().unwrap().key, "a");
    assert_eq!(found.next().await.unwrap().unwrap().key, "b");
    assert!(matches!(found.next().await, Some(Err(Error::Request(_)))));
    assert!(found.next().await.is_none());
    assert_eq!(node.ids(), ["", "1", "1", "2"]);
    node.pages.lock().unwrap().extend([page("a", "1"), page("b", "2")]);
    node.pages.lock().unwrap().pop_front();
    assert_eq!(client(&[&node]).scan("").limit(2).collect().await.unwrap().len(), 2);
}

#[tokio::test]
async fn write_to_a_hung_node_has_an_unknown_outcome() {
    let node = Node::serve();
    *node.hangs.lock().unwrap() = true;
    assert!(matches!(hasty(&[&node]).increment("n", 1).await, Err(Error::OutcomeUnknown(_))));
    let given_up = Status::from_error(Box::new(TimeoutExpired(())));
    assert_eq!(Error::from(given_up).code(), Code::DeadlineExceeded);
}

#[tokio::test]
async fn client_switches_away_from_a_member_with_an_unreachable_address() {
    let node = Node::serve();
    *node.status.lock().unwrap() = leading("n2", &[("n1", &node.address), ("n2", "no address")]);
    assert_eq!(client(&[&node]).increment("n", 1).await, Ok(7));
}
