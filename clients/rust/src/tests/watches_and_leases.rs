use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, Status};

use super::stand_in::{Node, client, hasty, leading, not_applied, refusal, refusal_with};
use crate::{
    Error, Keys,
    stubs::kv::{KeyChange, KeyRange, WatchPosition, WatchResponse, watch_request},
};

const BOUND: Duration = Duration::from_secs(60);

fn at(index: u64, place: u32) -> WatchPosition {
    WatchPosition { index, place }
}

fn told(indexes: &[u64], next: WatchPosition) -> Result<WatchResponse, Status> {
    let changes = indexes.iter().map(|index| KeyChange { index: *index, ..Default::default() }).collect();
    Ok(WatchResponse { changes, next: Some(next), ..Default::default() })
}

fn compacted() -> Status {
    refusal(Code::OutOfRange, "COMPACTED", "rejected")
}

#[tokio::test]
async fn broken_watch_resumes_at_its_position() {
    let node = Node::serve();
    node.changes.lock().unwrap().extend([
        vec![told(&[], at(1, 0)), told(&[3, 4], at(5, 0)), Err(Status::unavailable(""))],
        vec![Err(not_applied("NO_LEADER"))],
        vec![told(&[], at(5, 0)), told(&[6], at(6, 1))],
    ]);
    let mut changes = client(&[&node]).watch(Keys::prefix("k")).with_previous().await.unwrap();
    assert_eq!(changes.position(), at(1, 0));
    for index in [3, 4, 6] {
        assert_eq!(changes.next().await.unwrap().unwrap().index, index);
        assert_eq!(changes.position(), at(index, 1));
    }
    let watched = node.watched.lock().unwrap();
    assert_eq!(watched.iter().map(|request| request.start).collect::<Vec<_>>(), [None, Some(at(5, 0)), Some(at(5, 0))]);
    assert!(watched.iter().all(|request| request.with_previous));
}

#[tokio::test]
async fn watch_is_redirected_to_the_shard_that_owns_its_keys() {
    let (node, cut_off, owner) = (Node::serve(), Node::serve(), Node::serve());
    let nodes = format!("{},{}", cut_off.address, owner.address);
    let moved = refusal_with(Code::FailedPrecondition, "WRONG_SHARD", &[("outcome", "not_applied"), ("nodes", &nodes)]);
    node.changes.lock().unwrap().push_back(vec![Err(moved)]);
    cut_off.changes.lock().unwrap().push_back(vec![Err(not_applied("SHARD_UNREACHABLE"))]);
    owner.changes.lock().unwrap().push_back(vec![told(&[3], at(4, 0))]);
    let mut changes = client(&[&node]).watch(Keys::one("k")).await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap().index, 3);
}

#[tokio::test]
async fn cancelling_the_wait_for_a_change_loses_no_change() {
    let node = Node::serve();
    node.changes.lock().unwrap().push_back(vec![told(&[], at(1, 0))]);
    let mut changes = client(&[&node]).watch("a".."c").await.unwrap();
    assert!(timeout(Duration::from_millis(1), changes.next()).await.is_err());
    assert!(timeout(Duration::from_millis(1), changes.next()).await.is_err());
    assert_eq!(node.watched.lock().unwrap().len(), 1);
    assert_eq!(
        node.watched.lock().unwrap()[0].keys,
        Some(watch_request::Keys::Range(KeyRange { first: "a".into(), end: "c".into() }))
    );
}

#[tokio::test]
async fn watch_tries_another_node_after_a_compaction_error() {
    let (leader, other) = (Node::serve(), Node::serve());
    *leader.status.lock().unwrap() = leading("n1", &[("n1", &leader.address), ("n2", &other.address)]);
    leader.changes.lock().unwrap().push_back(vec![Err(compacted())]);
    other.changes.lock().unwrap().push_back(vec![told(&[2], at(3, 0))]);
    let mut changes = client(&[&leader]).watch(Keys::one("k")).from(at(2, 0)).await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap().index, 2);
}

#[tokio::test]
async fn watch_fails_if_all_nodes_have_compacted_its_changes() {
    let node = Node::serve();
    let begin = vec![told(&[], at(1, 0)), Err(compacted())];
    node.changes.lock().unwrap().extend([begin, vec![Err(compacted())]]);
    let mut changes = client(&[&node]).watch(..).await.unwrap();
    assert!(matches!(changes.next().await, Some(Err(Error::Compacted(_)))));
    assert!(changes.next().await.is_none());
}

#[tokio::test]
async fn watch_avoids_a_node_without_a_leader() {
    let node = Node::serve();
    *node.status.lock().unwrap() = leading("", &[("n1", &node.address)]);
    let error = hasty(&[&node]).watch(..).await.unwrap_err();
    // The time limit may end the last attempt while it waits for its answer, which then has no reason.
    assert!(matches!(error, Error::NotApplied(_)) && ["NO_LEADER", ""].contains(&error.reason()), "{error}");
    assert!(node.watched.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_lease_is_kept_alive_until_it_is_closed() {
    let node = Node::serve();
    node.will_answer([Ok(1)]);
    let lease = client(&[&node]).lease(Duration::from_secs(1)).await.unwrap();
    assert_eq!(lease.id(), 5);
    let renewed = async {
        while node.count("lease_keep_alive") < 2 {
            tokio::task::yield_now().await
        }
    };
    timeout(BOUND, renewed).await.unwrap();
    assert!(!lease.is_lost());
    assert_eq!(lease.close().await, Ok(()));
    assert_eq!(node.count("lease_revoke"), 1);
}

#[tokio::test]
async fn dropping_a_lease_revokes_it() {
    let node = Node::serve();
    drop(client(&[&node]).lease(Duration::from_secs(7)).await.unwrap());
    let ended = async {
        while node.count("lease_revoke") == 0 {
            tokio::task::yield_now().await
        }
    };
    timeout(BOUND, ended).await.unwrap();
}

#[tokio::test]
async fn revoked_lease_is_reported_as_revoked() {
    let node = Node::serve();
    node.will_answer([Ok(3), Err(refusal(Code::NotFound, "LEASE_NOT_FOUND", "rejected"))]);
    let lease = client(&[&node]).lease(Duration::from_secs(3)).await.unwrap();
    timeout(BOUND, lease.lost()).await.unwrap();
    assert!(lease.is_lost());
    assert!(matches!(lease.close().await, Err(Error::LeaseLost(lost)) if lost.message.ends_with("it was revoked")));
}

#[tokio::test]
async fn lease_is_lost_if_renewals_fail_until_it_expires() {
    let node = Node::serve();
    node.will_answer([Ok(1), Err(Status::unavailable(""))]);
    let lease = client(&[&node]).lease(Duration::from_secs(1)).await.unwrap();
    timeout(BOUND, lease.lost()).await.unwrap();
    assert!(matches!(lease.close().await, Err(Error::LeaseLost(lost)) if lost.message.ends_with("alive in time")));
}
