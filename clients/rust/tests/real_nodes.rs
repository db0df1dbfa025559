//! Every method against a real cluster, whose addresses are in `REDAN_ADDRESSES`:
//! `cargo test --test real_nodes -- --ignored`.

use std::{
    collections::{HashMap, HashSet},
    env,
    future::IntoFuture,
    time::{Duration, SystemTime},
};

use redan_client::{
    Bytes, ChangeKind, Client, Command, CompareResult, Error, ExpireCondition, Keys, ListEnd, Members, Outcome,
    ReadMode, ScoreCondition, ScoredMember, SetOperation, Ttl, Value,
};

const DAY: Duration = Duration::from_secs(86_400);

/// Returns a client for a database that no other test uses, and that is empty.
async fn client(database: u32) -> Client {
    let addresses = env::var("REDAN_ADDRESSES").expect("REDAN_ADDRESSES names nodes");
    let client = Client::connect([addresses]).database(database).await.unwrap();
    client.execute(["FLUSHDB"]).await.unwrap();
    client
}

fn some(text: &'static str) -> Option<Bytes> {
    Some(Bytes::from(text))
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn strings_conditions_and_counters() {
    let client = client(1).await;
    assert_eq!(client.get("k").await, Ok(None));
    assert_eq!(client.set("k", "v").await, Ok(true));
    assert_eq!(client.set("k", "w").if_absent().await, Ok(false));
    assert_eq!(client.set("k", [0, 255]).if_present().await, Ok(true));
    assert_eq!(client.swap("k", "1.5").await, Ok(Some(Bytes::from_static(&[0, 255]))));
    assert_eq!(client.swap("new", "1").await, Ok(None));
    assert_eq!(client.get("k").read_mode(ReadMode::Linearizable).await, Ok(some("1.5")));
    assert_eq!(client.increment("n", 1).await, Ok(1));
    assert_eq!(client.increment("n", -(1 << 62)).await, Ok(1 - (1 << 62)));
    assert_eq!(client.exists(["k", "k", "none"]).await, Ok(2));
    assert_eq!(client.delete(["k", "n", "none"]).await, Ok(2));
    client.set("text", "a").await.unwrap();
    assert!(matches!(client.increment("text", 1).await, Err(Error::Request(_))));
    assert_eq!(client.with_database(2).get("text").await, Ok(None));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn key_expiry_can_be_set_kept_and_removed() {
    let client = client(3).await;
    let lives = async |low: u64, high: u64| match client.ttl("k").await.unwrap() {
        Ttl::Left(left) => (low..=high).contains(&left.as_secs()),
        _ => false,
    };
    assert_eq!(client.ttl("k").await, Ok(Ttl::NoKey));
    client.set("k", "v").ttl(Duration::from_millis(1_000_500)).await.unwrap();
    assert!(lives(900, 1000).await);
    client.set("k", "w").keep_ttl().await.unwrap();
    assert!(lives(900, 1000).await);
    client.set("k", "w").expire_at(SystemTime::now() + DAY).await.unwrap();
    assert!(lives(80_000, 86_400).await);
    assert_eq!(client.persist("k").await, Ok(true));
    assert_eq!(client.ttl("k").await, Ok(Ttl::Forever));
    assert_eq!(client.persist("k").await, Ok(false));
    assert_eq!(client.expire("k", DAY).only(ExpireCondition::IfNone).await, Ok(true));
    assert_eq!(client.expire("k", 2 * DAY).only(ExpireCondition::IfSooner).await, Ok(false));
    assert_eq!(client.expire("none", DAY).await, Ok(false));
    assert_eq!(client.expire_at("k", SystemTime::UNIX_EPOCH + DAY).await, Ok(true));
    assert_eq!(client.get("k").await, Ok(None));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn many_keys_and_scans_of_several_pages() {
    let client = client(4).await;
    let entries: HashMap<_, _> = (0..300).map(|number| (format!("key:{number}"), number.to_string())).collect();
    assert_eq!(client.set_many(entries.clone()).await, Ok(true));
    assert_eq!(client.set_many([("key:1", "0"), ("other", "0")]).if_all_absent().await, Ok(false));
    assert_eq!(client.get_many(["key:7", "none", "key:8"]).await, Ok(vec![some("7"), None, some("8")]));
    let found = client.scan("key:*").with_values().page_size(20).collect().await.unwrap();
    assert_eq!(client.scan_stream("key:*").with_values().page_size(20).collect().await.as_ref(), Ok(&found));
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let found = found.iter().map(|entry| (text(&entry.key), text(entry.value.as_ref().unwrap())));
    assert_eq!(found.collect::<HashMap<_, _>>(), entries);
    assert_eq!(client.scan("other").collect().await, Ok(vec![]));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn commands_and_pipelines() {
    let client = client(5).await;
    client.set_many([("a", "1"), ("b", "2")]).await.unwrap();
    let values = vec![Value::Bytes("1".into()), Value::Bytes("2".into()), Value::Null];
    assert_eq!(client.execute(["MGET", "a", "b", "none"]).await, Ok(Value::Array(values)));
    let set = Command::new("SET").arg("c").text(3).args(["PX", "100000"]);
    assert_eq!(client.execute(set).await, Ok(Value::Status("OK".into())));
    let results = client.pipeline().set("t", "a").increment("t", 1).get("t").delete(["t"]).results().await;
    assert!(matches!(results[1], Err(Error::Request(_))));
    assert_eq!(results[2..], [Ok(Value::Bytes("a".into())), Ok(Value::Integer(1))]);
    let stale = client.pipeline().get("none").read_mode(ReadMode::Stale);
    assert_eq!(stale.await, Ok(vec![Value::Null]));
    // On a busy machine, a call of 10,000 commands takes longer than the default limit of an attempt.
    let patient = client.with_timeouts(Duration::from_secs(120), Duration::from_secs(120));
    let mut sums = patient.pipeline();
    sums.extend((0..11_000).map(|number| Command::new("INCRBY").arg("sum").text(number)));
    assert_eq!(sums.await.unwrap().last(), Some(&Value::Integer((0..11_000).sum())));
    let status = client.status().await.unwrap();
    assert!(status.members.iter().any(|member| member.name == status.leader));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn hashes() {
    let client = client(6).await;
    let hour = Duration::from_secs(3600);
    assert_eq!(client.hash_set_with_expiry("e", [("a", "1"), ("b", "2"), ("c", "3")]).ttl(hour).await, Ok(true));
    assert_eq!(client.hash_set_with_expiry("e", [("a", "9")]).keep_ttl().if_absent().await, Ok(false));
    assert_eq!(client.hash_persist("e", ["b", "none"]).await, Ok(vec![true, false]));
    assert_eq!(client.hash_expire("e", ["a"], 5 * hour).await, Ok(vec![true]));
    assert_eq!(client.hash_get_and_expire("e", ["c", "none"], None).await, Ok(vec![some("3"), None]));
    let ttls = client.hash_ttl("e", ["a", "b", "c", "none"]).await.unwrap();
    assert!(matches!(ttls[..], [Ttl::Left(left), Ttl::Forever, Ttl::Forever, Ttl::NoKey] if left > hour));
    assert_eq!(client.hash_expire_at("e", ["a"], SystemTime::UNIX_EPOCH + hour).await, Ok(vec![true]));
    assert_eq!(client.hash_get_and_delete("e", ["a", "b"]).await, Ok(vec![None, some("2")]));
    assert_eq!(client.hash_set("h", [("a", "1"), ("b", "x")]).await, Ok(2));
    assert_eq!(client.hash_set("h", [("a", "2")]).if_absent().await, Ok(0));
    assert_eq!(client.hash_increment("h", "a", 4).await, Ok(5));
    assert_eq!(client.hash_get("h", "a").await, Ok(some("5")));
    assert_eq!(client.hash_get("h", "none").await, Ok(None));
    assert_eq!(client.hash_get_many("h", ["none", "b"]).await, Ok(vec![None, some("x")]));
    let all = client.hash_get_all("h").await.unwrap();
    assert_eq!(all, HashMap::from([("a".into(), "5".into()), ("b".into(), "x".into())]));
    let scanned = client.hash_scan("h", "").collect().await.unwrap();
    assert_eq!(scanned.into_iter().map(|entry| (entry.field, entry.value)).collect::<HashMap<_, _>>(), all);
    assert_eq!(client.hash_delete("h", ["a", "none"]).await, Ok(1));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn lists() {
    let client = client(7).await;
    assert_eq!(client.list_push("l", ["1", "2", "3"]).await, Ok(3));
    assert_eq!(client.list_push("l", ["0"]).end(ListEnd::Head).await, Ok(4));
    assert_eq!(client.list_push("none", ["0"]).if_present().await, Ok(0));
    assert_eq!(client.list_range("l", 0, -1).await, Ok(vec!["0".into(), "1".into(), "2".into(), "3".into()]));
    assert_eq!(client.list_move("l", "m").await, Ok(some("0")));
    assert_eq!(client.list_move("m", "m").ends(ListEnd::Tail, ListEnd::Head).await, Ok(some("0")));
    let popped = client.list_pop(["none", "l"]).end(ListEnd::Tail).count(2).await;
    assert_eq!(popped, Ok(Some(("l".into(), vec!["3".into(), "2".into()]))));
    assert_eq!(client.list_pop(["none"]).wait(Duration::from_millis(10)).await, Ok(None));
    assert_eq!(client.list_length("l").await, Ok(1));
    client.list_push("l", ["2", "3"]).await.unwrap();
    client.list_trim("l", 1, -1).await.unwrap();
    assert_eq!(client.list_range("l", 0, 0).await, Ok(vec!["2".into()]));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn blocking_call_may_outlast_the_call_timeout() {
    let client = client(8).await;
    let hasty = client.with_timeouts(Duration::from_millis(500), Duration::from_millis(500));
    let popped = tokio::spawn(async move { hasty.list_pop(["queue"]).wait(Duration::from_secs(30)).await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    client.list_push("queue", ["late"]).await.unwrap();
    assert_eq!(popped.await.unwrap(), Ok(Some(("queue".into(), vec!["late".into()]))));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn sets() {
    let client = client(9).await;
    let members = |all: &[&'static str]| all.iter().map(|member| Bytes::from(*member)).collect::<HashSet<_>>();
    assert_eq!(client.set_add("s", ["a", "b", "c"]).await, Ok(3));
    assert_eq!(client.set_add("t", ["b", "d"]).await, Ok(2));
    assert_eq!(client.set_remove("s", ["c", "none"]).await, Ok(1));
    assert_eq!(client.set_contains("s", ["a", "c"]).await, Ok(vec![true, false]));
    assert_eq!(client.set_members("s").await, Ok(members(&["a", "b"])));
    assert_eq!(client.set_scan("s", "a*").collect().await, Ok(vec!["a".into()]));
    assert_eq!(client.set_combine(SetOperation::Intersection, ["s", "t"]).await, Ok(members(&["b"])));
    assert_eq!(client.set_store("u", SetOperation::Unspecified, ["s", "t"]).await, Ok(3));
    assert_eq!(client.set_pop("u", 5).await, Ok(members(&["a", "b", "d"])));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn sorted_sets() {
    let client = client(10).await;
    let scored = |member: &'static str, score| ScoredMember { member: member.into(), score };
    assert_eq!(client.sorted_set_add("z", [("a", 1.0), ("b", 2.0), ("c", 3.0)]).await, Ok(3));
    assert_eq!(client.sorted_set_add("z", [("a", 0.5)]).only(ScoreCondition::IfGreater).await, Ok(0));
    assert_eq!(client.sorted_set_increment("z", "c", 0.5).await, Ok(3.5));
    assert_eq!(client.sorted_set_score("z", ["a", "none"]).await, Ok(vec![Some(1.0), None]));
    assert_eq!(client.sorted_set_rank("z", "a").await, Ok(Some(0)));
    assert_eq!(client.sorted_set_rank("z", "a").reverse().await, Ok(Some(2)));
    assert_eq!(client.sorted_set_range("z", Members::ranks(0, 0)).await, Ok(vec![scored("a", 1.0)]));
    let range = client.sorted_set_range("z", Members::scores(1.0..)).reverse().limit(1, 1);
    assert_eq!(range.await, Ok(vec![scored("b", 2.0)]));
    assert_eq!(client.sorted_set_count("z").await, Ok(3));
    assert_eq!(client.sorted_set_count("z").within(Members::scores(1.0..2.0)).await, Ok(1));
    assert!(matches!(client.sorted_set_count("z").within(Members::ranks(0, 1)).await, Err(Error::Request(_))));
    let popped = client.sorted_set_pop(["none", "z"]).highest().count(1).await;
    assert_eq!(popped, Ok(Some(("z".into(), vec![scored("c", 3.5)]))));
    assert_eq!(client.sorted_set_remove("z", ["a", "none"]).await, Ok(1));
    assert_eq!(client.sorted_set_remove_range("z", Members::texts("a".."c")).await, Ok(1));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn transactions() {
    let client = client(11).await;
    client.set("k", "5").await.unwrap();
    let transaction = client.transaction().expect_value("k", "5").expect_exists("none", false);
    let done = transaction.success(["INCR", "k"]).success(["LPUSH", "k", "x"]).failure(["GET", "k"]).await.unwrap();
    assert!(done.succeeded);
    assert_eq!(done.results[0], Ok(Value::Integer(6)));
    assert!(matches!(done.results[1], Err(Error::Request(_))));
    let compared = client.transaction().expect_compared("k", CompareResult::Greater, "7");
    let done = compared.success(["DEL", "k"]).failure(["GET", "k"]).await.unwrap();
    assert_eq!((done.succeeded, done.results), (false, vec![Ok(Value::Bytes("6".into()))]));
    versions(&client).await;
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn compare_and_swap_stores_only_if_the_value_matches() {
    let client = client(12).await;
    assert!(client.compare_and_swap("k", None, Some(b"a")).ttl(DAY).await.unwrap().swapped);
    let refused = client.compare_and_swap("k", None, Some(b"b")).await.unwrap();
    assert_eq!((refused.swapped, refused.current), (false, some("a")));
    assert!(client.compare_and_swap("k", Some(b"a"), None).await.unwrap().swapped);
    assert_eq!(client.get("k").await, Ok(None));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn watch_reports_changes_since_its_start() {
    let client = client(13).await;
    let mut changes = client.watch(Keys::prefix("k")).with_previous().await.unwrap();
    client.set("k", "v").await.unwrap();
    client.set("other", "v").await.unwrap();
    client.delete(["k"]).await.unwrap();
    let stored = changes.next().await.unwrap().unwrap();
    let position = changes.position();
    assert_eq!((stored.kind(), stored.key, stored.value), (ChangeKind::Stored, "k".into(), some("v")));
    for mut changes in [changes, client.watch(Keys::one("k")).with_previous().from(position).await.unwrap()] {
        let removed = changes.next().await.unwrap().unwrap();
        assert_eq!((removed.kind(), removed.event.as_str()), (ChangeKind::Removed, "del"));
        assert_eq!(removed.previous_value, some("v"));
    }
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn ranges_are_listed_in_order_and_removed() {
    let client = client(14).await;
    client.set_many((0..50).map(|number| (format!("k{number:02}"), "v"))).await.unwrap();
    client.set_add("kset", ["member"]).await.unwrap();
    let keys = async |found: redan_client::Pages<_>| -> Vec<Bytes> {
        found.collect().await.unwrap().into_iter().map(|entry: redan_client::RangeEntry| entry.key).collect()
    };
    assert_eq!(keys(client.range("k03".."k06")).await, ["k03", "k04", "k05"]);
    assert_eq!(keys(client.range("k48"..="k49")).await, ["k48", "k49"]);
    assert_eq!(keys(client.range(.."k02")).await, ["k00", "k01"]);
    assert_eq!(keys(client.range("k49"..)).await, ["k49", "kset"]);
    // Whoever means no keys must not get all of them.
    assert!(matches!(client.range("k49".."").next().await, Some(Err(Error::Request(_)))));
    assert!(matches!(client.delete_range(.."").await, Err(Error::Request(_))));
    assert_eq!(keys(client.range(Keys::one("k07"))).await, ["k07"]);
    assert_eq!(keys(client.range(Keys::prefix("k")).page_size(7).reverse().limit(9)).await.len(), 9);
    let last = client.range(..).reverse().limit(2).collect().await.unwrap();
    assert_eq!((last[0].r#type.as_str(), &last[0].value, &last[1].value), ("set", &None, &some("v")));
    assert_eq!(client.range(Keys::prefix("k01")).keys_only().collect().await.unwrap()[0].value, None);
    assert_eq!(client.delete_range("k10"..).limit(5).await, Ok(5));
    assert_eq!(client.delete_range(Keys::prefix("k0")).await, Ok(10));
    assert_eq!(client.delete_range(..).await, Ok(36));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn closing_a_lease_removes_its_keys_and_locks() {
    let client = client(15).await;
    let lease = client.lease(Duration::from_secs(20)).await.unwrap();
    client.set("k", "v").lease(lease.id()).await.unwrap();
    let token = client.acquire_lock("of a lease", lease.id()).await.unwrap();
    let info = client.get_lease(lease.id()).await.unwrap();
    assert_eq!((info.ttl, info.keys[0].key.clone()), (Duration::from_secs(20), "k".into()));
    assert_eq!(info.locks, ["of a lease"]);
    assert!(client.list_leases().collect().await.unwrap().contains(&lease.id()));
    assert_eq!(client.get_lock("of a lease").await.unwrap().token, token.unwrap());
    assert_eq!(client.release_lock("of a lease", lease.id()).await, Ok(true));
    assert_eq!(client.keep_alive(lease.id()).await, Ok(Duration::from_secs(20)));
    let id = lease.id();
    lease.close().await.unwrap();
    assert_eq!(client.get("k").await, Ok(None));
    assert!(matches!(client.get_lease(id).await, Err(Error::LeaseLost(_))));
    let (id, _) = client.grant_lease(Duration::from_secs(20)).await.unwrap();
    client.set("k", "v").lease(id).await.unwrap();
    assert_eq!(client.revoke_lease(id).await, Ok(1));
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn lock_has_one_holder_at_a_time() {
    let client = client(2).await;
    let first = client.lock("one").await.unwrap();
    let held = client.lock("one").wait(Duration::ZERO).await;
    assert!(matches!(&held, Err(error @ Error::LockHeld(_)) if error.outcome() == Outcome::NotApplied));
    let waiting = tokio::spawn(client.lock("one").wait(Duration::from_secs(60)).into_future());
    while client.get_lock("one").await.unwrap().waiting == 0 {
        tokio::task::yield_now().await;
    }
    let old = first.token();
    drop(first);
    let second = waiting.await.unwrap().unwrap();
    assert!(second.token() > old);
    assert!(!second.is_lost());
    let write = |token| client.transaction().expect_lock("one", token).success(["SET", "k", "v"]);
    assert!(!write(old).await.unwrap().succeeded);
    assert!(write(second.token()).await.unwrap().succeeded);
    second.release().await.unwrap();
    assert_eq!(client.get_lock("one").await.unwrap().lease_id, 0);
}

#[tokio::test]
#[ignore = "needs real nodes"]
async fn user_authenticates_with_name_and_password() {
    let client = client(0).await;
    client.execute(["ACL", "SETUSER", "ann", "on", ">grün", "~*", "+@all"]).await.unwrap();
    let connect = |password| Client::connect([env::var("REDAN_ADDRESSES").unwrap()]).user("ann").password(password);
    let ann = connect("grün").await.unwrap();
    assert_eq!(ann.set("k", "v").await, Ok(true));
    assert!(matches!(connect("green").await, Err(Error::Authentication(_))));
    client.execute(["ACL", "DELUSER", "ann"]).await.unwrap();
    assert!(matches!(ann.get("k").await, Err(Error::Authentication(_))));
}

/// Every database has its test already, so the test of transactions calls this.
async fn versions(client: &Client) {
    client.execute(["FLUSHDB"]).await.unwrap();
    let holds = async |version| {
        client.transaction().expect_version("k", version).success(["SET", "k", "v"]).await.unwrap().succeeded
    };
    assert_eq!(client.version("k").await, Ok(0));
    assert_eq!([holds(0).await, holds(0).await], [true, false]);
    let version = client.version("k").await.unwrap();
    let found = client.get_versioned("k").await.unwrap();
    assert_eq!((found.version, found.value, found.collection), (version, some("v"), None));
    assert!(!client.transaction().expect_other_version("k", version).await.unwrap().succeeded);
    assert_eq!([holds(version).await, holds(version).await], [true, false]);
    client.execute(["RPUSH", "list", "a"]).await.unwrap();
    let list = client.get_versioned("list").await.unwrap();
    assert_eq!((list.version > version, list.r#type.as_str()), (true, "list"));
    assert_eq!(list.collection, Some(client.execute(["LRANGE", "list", "0", "-1"]).await.unwrap()));
}
