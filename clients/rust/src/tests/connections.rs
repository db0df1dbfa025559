use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::stand_in::{Node, STREAMS_MAX, client, leading, not_applied, refusal, refusal_with};
use crate::{
    Client, Error, Keys,
    stubs::kv::{ScanEntry, ScanStreamResponse, WatchResponse},
};

const BOUND: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// The ways in which a request is sent. All but the first may wait.
const CALLS: [&str; 6] = ["short call", "blocking pop", "blocking command", "pipeline", "scan", "watch"];

async fn call(client: Client, name: &str) {
    match name {
        "short call" => drop(client.increment("n", 1).await),
        "blocking pop" => drop(client.list_pop(["jobs"]).wait(HOUR).await),
        "blocking command" => drop(client.execute(["BLPOP", "jobs", "0"]).await),
        "pipeline" => drop(client.pipeline().command(["PING"]).await),
        "scan" => drop(client.scan_stream("").collect().await),
        _ => drop(client.watch(Keys::one("k")).await),
    }
}

/// Makes a node answer every call, and say that it is in a cluster with the leader at an address.
fn member(node: Arc<Node>, cluster_id: &str, leader: &Node) -> Arc<Node> {
    let mut status = leading("n2", &[("n1", &node.address), ("n2", &leader.address)]);
    status.cluster_id = cluster_id.to_owned();
    *node.status.lock().unwrap() = status;
    node.scans.lock().unwrap().push_back(vec![Ok(ScanStreamResponse::default())]);
    node.changes.lock().unwrap().push_back(vec![Ok(WatchResponse::default())]);
    node
}

fn alone(node: Arc<Node>, cluster_id: &str) -> Arc<Node> {
    member(node.clone(), cluster_id, &node)
}

/// Returns nodes of other clusters: one that accepts the password, and one that does not.
fn foreign() -> [Arc<Node>; 2] {
    let others = [alone(Node::serve(), "theirs"), alone(Node::serve(), "theirs")];
    *others[1].status_failure.lock().unwrap() = Some(refusal(Code::Unauthenticated, "WRONG_PASSWORD", "rejected"));
    others
}

fn wrong_shard(nodes: &str) -> Status {
    refusal_with(Code::FailedPrecondition, "WRONG_SHARD", &[("outcome", "not_applied"), ("nodes", nodes)])
}

#[tokio::test]
async fn client_stays_at_the_given_address_if_the_leaders_leads_elsewhere() {
    for name in CALLS {
        for other in foreign() {
            let node = member(Node::serve(), "ours", &other);
            call(client(&[&node]), name).await;
            assert_eq!((node.received(), other.received()), (1, 0), "{name}");
        }
    }
}

#[tokio::test]
async fn client_does_not_fail_over_to_a_members_address_that_leads_elsewhere() {
    for other in foreign() {
        let node = Node::serve();
        *node.status.lock().unwrap() = leading("n1", &[("n1", &node.address), ("n2", &other.address)]);
        node.will_answer([Err(not_applied("NO_LEADER")), Ok(7)]);
        node.changes.lock().unwrap().push_back(vec![Err(refusal(Code::OutOfRange, "COMPACTED", "rejected"))]);
        let client = client(&[&node]);
        client.increment("n", 1).await.unwrap();
        assert_eq!(client.status().await.unwrap().cluster_id, "ours");
        assert!(matches!(client.watch(Keys::one("k")).await, Err(Error::Compacted(_))));
        assert_eq!(other.received(), 0);
    }
}

#[tokio::test]
async fn watch_goes_only_to_a_shard_of_its_own_cluster() {
    for is_given in [false, true] {
        let (node, owner, other) = (Node::serve(), alone(Node::serve(), "shard 1"), alone(Node::serve(), "theirs"));
        let (given, named) = if is_given {
            (vec![&node, &owner], other.address.clone())
        } else {
            (vec![&node], format!("{},{}", other.address, owner.address))
        };
        *node.shard_ids.lock().unwrap() = vec!["ours", "shard 1"];
        node.changes.lock().unwrap().push_back(vec![Err(wrong_shard(&named))]);
        call(client(&given), "watch").await;
        assert_eq!((owner.received(), other.received()), (1, 0));
    }
}

#[tokio::test]
async fn discovered_leader_is_asked_for_its_cluster_once_on_each_connection() {
    let leader = Node::serve();
    let node = member(Node::serve(), "ours", &leader);
    let client = client(&[&node]);
    for name in ["short call", "blocking pop", "short call", "blocking command"] {
        call(client.clone(), name).await;
    }
    assert_eq!((*node.status_calls.lock().unwrap(), *leader.status_calls.lock().unwrap()), (1, 2));
}

#[tokio::test]
async fn cluster_is_checked_again_after_a_call_was_refused() {
    let leader = alone(Node::serve(), "ours");
    let node = member(Node::serve(), "ours", &leader);
    leader.will_answer([Ok(7), Err(refusal(Code::FailedPrecondition, "WRONG_CLUSTER", "not_applied")), Ok(7)]);
    let client = client(&[&node]).with_timeouts(BOUND, BOUND);
    call(client.clone(), "blocking command").await;
    *node.status_failure.lock().unwrap() = Some(not_applied("NO_LEADER"));
    call(client, "blocking command").await;
    // Once for each of the two connections for waiting calls, and once to find the leader.
    assert_eq!((leader.received(), *leader.status_calls.lock().unwrap()), (3, 3));
}

#[tokio::test]
async fn new_cluster_id_at_a_given_address_is_adopted() {
    let (node, restored) = (Node::serve(), alone(Node::serve(), "new"));
    node.will_answer([Ok(7), Err(not_applied("NO_LEADER"))]);
    let client = client(&[&node]);
    client.increment("n", 1).await.unwrap();
    member(node, "new", &restored);
    client.increment("n", 1).await.unwrap();
    assert_eq!(restored.received(), 1);
}

#[tokio::test]
async fn each_call_to_a_discovered_address_names_its_cluster() {
    for name in CALLS {
        let leader = alone(Node::serve(), "ours");
        let node = member(Node::serve(), "ours", &leader);
        call(client(&[&node]).with_timeouts(BOUND, BOUND), name).await;
        assert_eq!(*leader.named.lock().unwrap(), ["ours"], "{name}");
    }
}

#[tokio::test]
async fn call_that_another_cluster_refuses_goes_to_a_given_address() {
    let proxy = Node::serve();
    proxy.will_answer([Err(refusal(Code::FailedPrecondition, "WRONG_CLUSTER", "not_applied")), Ok(0)]);
    let node = member(Node::serve(), "ours", &proxy);
    assert_eq!(client(&[&node]).with_timeouts(BOUND, BOUND).increment("n", 1).await, Ok(7));
    assert!(node.named.lock().unwrap().is_empty());
}

#[tokio::test]
async fn waiting_calls_hold_up_neither_short_calls_nor_each_other() {
    for name in &CALLS[1..] {
        let node = Node::serve();
        *node.held.lock().unwrap() = STREAMS_MAX + 1;
        let client = client(&[&node]).with_timeouts(HOUR, HOUR);
        client.status().await.unwrap();
        for _ in 0..=STREAMS_MAX {
            tokio::spawn(call(client.clone(), name));
        }
        let short_call = async {
            while node.received() <= STREAMS_MAX {
                sleep(Duration::from_millis(10)).await;
            }
            client.increment("n", 1).await
        };
        assert_eq!(timeout(BOUND, short_call).await, Ok(Ok(7)), "{name}");
    }
}

#[tokio::test]
async fn streams_that_nobody_reads_do_not_stop_the_others() {
    let node = Node::serve();
    let client = client(&[&node]).with_timeouts(HOUR, HOUR);
    let page = |bytes: usize| {
        let entries = vec![ScanEntry { key: vec![0; bytes].into(), ..Default::default() }];
        Ok(ScanStreamResponse { entries, next_page_token: "more".to_owned(), ..Default::default() })
    };
    // Each has more than the window of its stream, and together they have more than hyper's window of a connection.
    let mut scans = Vec::new();
    for _ in 0..8 {
        node.scans.lock().unwrap().push_back(vec![page(1 << 20), page(3 << 20)]);
        let mut scan = client.scan_stream("");
        timeout(BOUND, scan.next()).await.unwrap().unwrap().unwrap();
        scans.push(scan);
    }
}
