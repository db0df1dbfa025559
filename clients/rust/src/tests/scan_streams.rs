use tonic::Status;

use super::stand_in::{Node, client, not_applied, rejected};
use crate::{
    Error,
    stubs::kv::{ScanEntry, ScanStreamResponse},
};

fn page(key: &'static str, token: &str) -> Result<ScanStreamResponse, Status> {
    let entries = vec![ScanEntry { key: key.into(), ..Default::default() }];
    Ok(ScanStreamResponse { entries, next_page_token: token.to_owned(), ..Default::default() })
}

#[tokio::test]
async fn scan_stream_resumes_after_its_last_response() {
    let node = Node::serve();
    node.scans.lock().unwrap().extend([
        vec![page("a", "1"), page("b", "2"), Err(Status::unavailable(""))],
        vec![Err(not_applied("NO_LEADER"))],
        vec![page("c", "3")],
        vec![page("d", "")],
    ]);
    let found = client(&[&node]).scan_stream("").collect().await.unwrap();
    assert_eq!(found.into_iter().map(|entry| entry.key).collect::<Vec<_>>(), ["a", "b", "c", "d"]);
    assert_eq!(node.ids(), ["", "2", "2", "3"]);
}

#[tokio::test]
async fn scan_stream_fails_on_a_permanent_error() {
    let node = Node::serve();
    node.scans.lock().unwrap().push_back(vec![Err(rejected())]);
    let mut keys = client(&[&node]).scan_stream("");
    assert!(matches!(keys.next().await, Some(Err(Error::Request(_)))));
    assert_eq!(keys.next().await, None);
}
