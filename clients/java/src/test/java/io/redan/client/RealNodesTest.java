package io.redan.client;

import static java.util.stream.Collectors.toSet;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Every method against the nodes whose addresses are in REDAN_ADDRESSES. */
@EnabledIfEnvironmentVariable(named = "REDAN_ADDRESSES", matches = ".+")
@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class RealNodesTest {
  private RedanClient<String> client;

  @BeforeEach
  void connect() {
    client = RetriesTest.client(System.getenv("REDAN_ADDRESSES")).database(4).build();
    client.execute("FLUSHDB");
  }

  @AfterEach
  void close() {
    client.close();
  }

  @Test
  void stringsConditionsAndCounters() {
    assertEquals(Optional.empty(), client.get("k"));
    assertFalse(client.set("k", "v", SetCondition.IF_PRESENT));
    assertTrue(
        client.set("k", "é", SetCondition.IF_ABSENT, Expiry.after(Duration.ofSeconds(1000))));
    assertEquals(Optional.of("é"), client.swap("k", "w", Expiry.KEEP));
    var left = client.ttl("k").orElseThrow().toSeconds();
    assertTrue(left >= 800 && left <= 1000, () -> "left: " + left);
    assertEquals(Long.MIN_VALUE, client.increment("n", Long.MIN_VALUE));
    assertEquals(2, client.exists("k", "n", "none"));
    assertEquals(1, client.delete("k", "none"));
    client.set("text", "a");
    assertEquals("WRONG_TYPE", wrongTypeOf("text"));
  }

  private String wrongTypeOf(String key) {
    client.execute("SADD", "set", key);
    return assertThrows(RequestException.class, () -> client.get("set")).reason();
  }

  @Test
  void customValueTypesAndBinaryKeys() {
    var bytes = client.values(Codec.BYTES);
    var all = new byte[256];
    for (var at = 0; at < 256; at++) {
      all[at] = (byte) at;
    }
    bytes.set("raw", all);
    assertArrayEquals(all, bytes.get("raw").orElseThrow());
    var name = client.get("raw").orElseThrow(); // bytes that are no text survive as a name, too
    client.set(name, "found");
    assertTrue(client.scan("").stream().anyMatch(name::equals));
    assertEquals(Optional.of("found"), client.get(name));
    assertEquals(Optional.empty(), client.database(5).get("raw"));
    assertEquals(2, client.reading(ReadMode.STALE).exists("raw", name));
  }

  @Test
  void keyExpiry() {
    client.set("k", "", Expiry.at(Instant.now().plusSeconds(3600)));
    assertFalse(client.expire("k", Expiry.after(Duration.ofHours(2)), ExpireCondition.IF_NONE));
    assertTrue(client.persist("k"));
    assertEquals(Optional.of(Expiry.NEVER), client.ttl("k"));
    assertTrue(client.expire("k", Duration.ofMinutes(1)));
    assertTrue(
        client.expire("k", Expiry.at(Instant.now().minusSeconds(3600)), ExpireCondition.ALWAYS));
    assertEquals(Optional.empty(), client.get("k"));
    assertEquals(Optional.empty(), client.ttl("k"));
  }

  @Test
  void manyKeysAndScans() {
    var entries = new TreeMap<String, String>();
    for (var number = 0; number < 300; number++) {
      entries.put("key:" + number, Integer.toString(number));
    }
    client.setMany(entries);
    assertFalse(client.setManyIfAbsent(Map.of("key:1", "", "other", "")));
    assertEquals(Map.of("key:7", "7"), client.getMany("key:7", "none"));
    var found = new TreeMap<String, String>();
    for (var entry : client.scanWithValues("key:*")) {
      found.put(entry.key(), entry.value().orElseThrow());
    }
    assertEquals(entries, found);
    assertEquals(entries.keySet(), new TreeMap<>(found).keySet());
    assertEquals(300, client.scan("key:*").stream().distinct().count());
    assertEquals(300, client.scanStream("key:*").distinct().count());
    try (var streamed = client.scanStreamWithValues("key:*")) {
      var first = streamed.findFirst().orElseThrow();
      assertEquals(Optional.of(client.get(first.key()).orElseThrow()), first.value());
    }
  }

  @Test
  void rawCommandsAndPipelines() {
    client.set("k", "1");
    assertEquals("[1, null]", client.execute("MGET", "k", "none").toString());
    var replies =
        client
            .pipeline()
            .set("p", "v", Expiry.after(Duration.ofMinutes(1)), SetCondition.IF_ABSENT)
            .get("p")
            .get("none")
            .expire("p", Duration.ofMinutes(1))
            .delete("p", "none")
            .command("HSET", "h", "a", 1.5)
            .command("HGETALL", "h")
            .increment("h", 1)
            .executeEach();
    assertEquals("[OK, v, null, 1, 1, 1, {a=1.5}]", replies.subList(0, 7).toString());
    assertTrue(replies.get(2).isNull());
    assertTrue(replies.get(3).truth());
    assertEquals("1.5", replies.get(6).map().get("a").text());
    assertThrows(RequestException.class, () -> replies.get(7).integer());
    assertThrows(IllegalStateException.class, () -> replies.get(1).integer());
    assertThrows(RequestException.class, () -> client.pipeline().increment("h", 1).execute());
    assertEquals(
        List.of("1", "1"),
        client.execute("MGET", "k", "k").list().stream().map(Reply::text).toList());
    assertFalse(client.status().getLeader().isEmpty());
  }

  @Test
  void hashFieldExpiry() {
    var hour = Duration.ofHours(1);
    var fields = Map.of("a", "1", "b", "2", "c", "3");
    assertTrue(client.hashSetWithExpiry("e", fields, Expiry.after(hour)));
    assertFalse(client.hashSetWithExpiry("e", fields, Expiry.KEEP, SetCondition.IF_ABSENT));
    assertEquals(List.of(true, false), client.hashPersist("e", "b", "none"));
    assertEquals(List.of(true), client.hashExpire("e", hour.multipliedBy(5), "a"));
    assertEquals(Map.of("c", "3"), client.hashGetAndExpire("e", Expiry.NEVER, "c", "none"));
    assertTrue(client.hashTtl("e", "a").get("a").compareTo(hour) > 0);
    assertEquals(
        Map.of("b", Expiry.NEVER, "c", Expiry.NEVER), client.hashTtl("e", "b", "c", "none"));
    var past = Expiry.at(Instant.ofEpochSecond(1));
    assertEquals(
        List.of(true, false), client.hashExpire("e", past, ExpireCondition.IF_SOME, "a", "b"));
    assertEquals(Map.of("b", "2"), client.hashGetAndDelete("e", "a", "b"));
  }

  @Test
  void hashes() {
    assertEquals(2, client.hashSet("h", Map.of("a", "1", "b", "x")));
    assertFalse(client.hashSet("h", "b", "y"));
    assertFalse(client.hashSetIfAbsent("h", "a", "2"));
    assertEquals(5, client.hashIncrement("h", "a", 4));
    assertEquals(
        List.of(Optional.of("5"), Optional.empty()),
        List.of(client.hashGet("h", "a"), client.hashGet("h", "n")));
    assertEquals(Map.of("b", "y"), client.hashGetMany("h", "b", "none"));
    assertEquals(Map.of("a", "5", "b", "y"), client.hashGetAll("h"));
    assertEquals(
        client.hashGetAll("h").entrySet(), client.hashScan("h", "").stream().collect(toSet()));
    assertEquals(1, client.hashDelete("h", "a", "none"));
  }

  @Test
  void lists() {
    assertEquals(0, client.listPushIfPresent("l", ListEnd.HEAD, List.of("0")));
    assertEquals(1, client.listPush("l", "1"));
    assertEquals(3, client.listPush("l", ListEnd.TAIL, List.of("2", "3")));
    assertEquals(Optional.of("1"), client.listMove("l", "m"));
    assertEquals(Optional.of("3"), client.listMove("l", ListEnd.TAIL, "l", ListEnd.HEAD));
    assertEquals(List.of("3", "2"), client.listRange("l", 0, -1));
    client.listTrim("l", -1, -1);
    assertEquals(List.of("2"), client.listPop("l", ListEnd.HEAD, 5));
    assertEquals(1, client.listLength("m"));
    assertEquals(
        Optional.of(new Taken<>("m", "1")), client.listWait(Duration.ofMinutes(1), "l", "m"));
    assertEquals(Optional.empty(), client.listWait(Duration.ofMillis(10), ListEnd.TAIL, "l", "m"));
    client.listPush("l", "4");
    var moved = client.listMoveWait(Duration.ofMinutes(1), "l", ListEnd.HEAD, "m", ListEnd.TAIL);
    assertEquals(
        List.of(moved, Optional.empty()), List.of(client.listPop("m"), client.listPop("m")));
  }

  @Test
  void sets() {
    assertEquals(2, client.setAdd("s", "a", "b"));
    client.setAdd("t", "b", "c");
    assertEquals(Set.of("a"), client.setContains("s", "a", "none"));
    assertEquals(Set.of("a"), client.setCombine(SetOperation.DIFFERENCE, "s", "t"));
    assertEquals(3, client.setStore("u", SetOperation.UNION, "s", "t"));
    assertEquals(2, client.setRemove("u", "a", "c", "none"));
    assertEquals(client.setMembers("u"), client.setScan("u", "").stream().collect(toSet()));
    assertEquals(Set.of("b"), client.setPop("u", 3));
  }

  @Test
  void sortedSets() {
    assertEquals(
        3, client.sortedSetAdd("z", Map.of("a", 1.0, "b", 2.5, "c", 4.0), ScoreCondition.ALWAYS));
    assertEquals(0, client.sortedSetAdd("z", Map.of("a", 0.0), ScoreCondition.IF_GREATER));
    assertFalse(client.sortedSetAdd("z", "a", 1));
    assertEquals(2, client.sortedSetIncrement("z", "a", 1));
    assertEquals(Map.of("a", 2.0), client.sortedSetScore("z", "a", "none"));
    assertEquals(OptionalLong.of(2), client.sortedSetRank("z", "a", true));
    assertEquals(OptionalLong.empty(), client.sortedSetRank("z", "none", true));
    var above = Members.byScore(2, Double.POSITIVE_INFINITY).withoutLowest();
    assertEquals(
        List.of(2L, 3L),
        List.of(client.sortedSetCount("z", above), client.sortedSetCount("z", Members.ALL)));
    assertEquals(
        List.of(new Scored("c", 4)), client.sortedSetRange("z", above.reversed().limit(1)));
    assertEquals(
        List.of(new Scored("b", 2.5)),
        client.sortedSetRange("z", above.reversed().skip(1).limit(5)));
    assertEquals(1, client.sortedSetRemove("z", Members.byRank(-1, -1)));
    assertEquals(List.of(new Scored("a", 2)), client.sortedSetPop("z", false, 1));
    var taken = client.sortedSetWait(Duration.ofMinutes(1), true, "none", "z");
    assertEquals(Optional.of(new Taken<>("z", new Scored("b", 2.5))), taken);
    assertEquals(0, client.sortedSetRemove("z", "b"));
    client.sortedSetAdd("texts", Map.of("a", 0.0, "b", 0.0, "c", 0.0), ScoreCondition.IF_ABSENT);
    assertEquals(
        1,
        client.sortedSetCount("texts", Members.byText("b", null).withoutHighest().withoutLowest()));
  }

  @Test
  void rangesAndCompareAndSwap() {
    client.setMany(Map.of("a", "0", "k:1", "1", "k:2", "2", "k:3", ""));
    client.setAdd("k:4", "member");
    assertEquals(List.of("k:1=1", "k:2=2", "k:3=", "k:4"), list(KeyRange.prefix("k:")));
    assertEquals(List.of("k:1", "a"), list(KeyRange.between("a", "k:2").reversed().keysOnly()));
    assertEquals(List.of("a=0", "k:1=1"), list(KeyRange.ALL.limit(2)));
    assertEquals("set", client.range(KeyRange.from("k:4")).iterator().next().type());
    assertEquals(1, client.deleteRange(KeyRange.from("k:2").limit(1)));

    assertEquals(new Swap<>(false, Optional.of("0")), client.compareAndSwap("a", "1", "2"));
    assertTrue(
        client.compareAndSwap("a", "0", "2", Expiry.after(Duration.ofMinutes(1))).isSwapped());
    assertTrue(client.ttl("a").orElseThrow().toMinutes() < 2);
    assertTrue(client.compareAndSwap("a", "2", null).isSwapped());
    assertTrue(client.compareAndSwap("a", null, "3").isSwapped());
    assertEquals(new Swap<>(false, Optional.empty()), client.compareAndSwap("none", "1", "2"));
  }

  private List<String> list(KeyRange keys) {
    return client.range(keys).stream()
        .map(entry -> entry.key() + entry.value().map("="::concat).orElse(""))
        .toList();
  }

  @Test
  void transactions() {
    client.set("from", "5");
    var move =
        client.transaction().expectExists("to", false).expectValue("from", Comparison.GREATER, "4");
    move.success("SET", "to", "x").success("INCRBY", "from", -5).failure("GET", "from");
    var moved = move.execute();
    assertEquals("true [OK, 0]", moved.isSuccess() + " " + moved.replies());
    var again = move.execute();
    assertEquals("false [0]", again.isSuccess() + " " + again.replies());
    assertTrue(client.transaction().expectValue("to", "x").execute().isSuccess());
    var wrong = client.transaction().success("SADD", "to", "x").success("GET", "to");
    assertThrows(RequestException.class, wrong::execute);
    assertEquals("x", wrong.executeEach().replies().get(1).text());
  }

  @Test
  void versions() {
    assertEquals(
        new Versioned<>(0, "none", Optional.empty(), Optional.empty()), client.getVersioned("k"));
    var create = client.transaction().expectVersion("k", 0).success("SET", "k", "v");
    assertTrue(create.execute().isSuccess());
    assertFalse(create.execute().isSuccess());
    var version = client.version("k");
    assertEquals(
        new Versioned<>(version, "string", Optional.of("v"), Optional.empty()),
        client.getVersioned("k"));
    assertFalse(client.transaction().expectOtherVersion("k", version).execute().isSuccess());
    var replace = client.transaction().expectVersion("k", version).success("SET", "k", "v");
    assertTrue(replace.execute().isSuccess());
    assertFalse(replace.execute().isSuccess());
    client.execute("RPUSH", "list", "a");
    var list = client.getVersioned("list");
    assertTrue(list.version() > version);
    assertEquals("list [a]", list.type() + " " + list.collection().orElseThrow());
  }

  @Test
  void watches() {
    client.set("k:1", "before");
    Position began;
    Position changed;
    try (var watch = client.watch(KeyRange.prefix("k:"), WatchDetail.PREVIOUS)) {
      began = watch.position();
      client.set("k:1", "after");
      client.set("other", "");
      client.delete("k:1");
      var changes = watch.iterator();
      var first = changes.next();
      changed = first.position();
      assertEquals(
          new Change<>(
              ChangeKind.STORED,
              "set",
              "k:1",
              "string",
              Optional.of("after"),
              "string",
              Optional.of("before"),
              changed),
          first);
      assertEquals(ChangeKind.REMOVED, changes.next().kind());
    }
    for (var keys : List.of(KeyRange.key("k:1"), KeyRange.from("k"))) {
      try (var watch = client.watch(keys, began)) {
        assertEquals(changed, watch.iterator().next().position());
      }
    }
  }

  @Test
  void leasesAndLocks() {
    long token;
    long id;
    try (var lease = client.lease(Duration.ofMinutes(1))) {
      id = lease.id();
      client.set("session", "x", Expiry.with(lease));
      token = lease.lock("java lock");
      var found = client.getLease(id);
      assertEquals(
          List.of(Duration.ofMinutes(1), List.of("session"), List.of("java lock")),
          List.of(found.ttl(), found.keys(), found.locks()));
      assertEquals(new LockInfo(id, token, 0), client.getLock("java lock"));
      assertTrue(client.listLeases().stream().anyMatch(other -> other == id));
      var none = Duration.ZERO;
      assertThrows(
          LockHeldException.class, () -> client.lock("java lock", Duration.ofMinutes(1), none));
      assertTrue(lease.unlock("java lock"));
      assertFalse(lease.unlock("java lock"));
    }
    assertEquals(Optional.empty(), client.get("session"));
    assertThrows(LeaseLostException.class, () -> client.getLease(id));

    var lock = client.lock("java lock", Duration.ofSeconds(2), Duration.ofMinutes(1));
    assertTrue(lock.token() > token);
    assertTrue(client.transaction().expectLock("java lock", lock.token()).execute().isSuccess());
    var next = client.async().lock("java lock", Duration.ofMinutes(1)); // waits
    assertFalse(lock.isLost());
    lock.close();
    assertTrue(next.join().token() > lock.token());
    next.join().close();
    assertFalse(client.transaction().expectLock("java lock", lock.token()).execute().isSuccess());
  }
}
