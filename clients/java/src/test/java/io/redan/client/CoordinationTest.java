package io.redan.client;

import static io.redan.client.RetriesTest.BROKEN;
import static io.redan.client.RetriesTest.NO_LEADER;
import static io.redan.client.RetriesTest.client;
import static io.redan.client.StandIn.refusal;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.redan.kv.v1.KeyChange;
import io.redan.kv.v1.WatchPosition;
import io.redan.kv.v1.WatchResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class CoordinationTest {
  private static final StatusRuntimeException COMPACTED =
      refusal(Status.Code.OUT_OF_RANGE, "COMPACTED", "rejected");

  private final StandIn node = new StandIn();
  private final StandIn other = new StandIn();
  private final RedanClient<String> client = client(node.address, other.address).build();

  @AfterEach
  void close() {
    client.close();
    node.close();
    other.close();
  }

  /** Returns a response with changes of entries of the log, each with one change. */
  private static WatchResponse changes(long... indexes) {
    var response = WatchResponse.newBuilder().setNext(WatchPosition.newBuilder().setIndex(1));
    for (var index : indexes) {
      response.addChanges(KeyChange.newBuilder().setIndex(index));
      response.setNext(WatchPosition.newBuilder().setIndex(index).setPlace(1));
    }
    return response.build();
  }

  private static List<Long> told(Watch<String> watch, int count) {
    var indexes = new ArrayList<Long>();
    var changes = watch.iterator();
    while (indexes.size() < count) {
      indexes.add(changes.next().position().index());
    }
    return indexes;
  }

  @Test
  void scanStreamResumesAfterItsLastResponse() {
    node.scanned.addAll(List.of("a", "b", "c"));
    node.failures.add(BROKEN);
    try (var alone = client(node.address).build()) {
      assertEquals(List.of("a", "b", "c"), alone.scanStream("").toList());
    }
    assertEquals(List.of("", "a", "b"), node.ids);
  }

  @Test
  void scanStreamFailsOnAPermanentError() {
    node.scanned.addAll(List.of("a", "b"));
    node.failures.add(refusal(Status.Code.PERMISSION_DENIED, "PERMISSION_DENIED", "rejected"));
    try (var alone = client(node.address).build()) {
      assertThrows(RequestException.class, () -> alone.scanStream("").toList());
    }
  }

  @Test
  void watchResumesAtItsPositionOnAnotherNode() {
    node.changes = List.of(changes(), changes(3, 4));
    node.watchEnds = BROKEN;
    other.changes = List.of(changes(5), changes(6));
    try (var watch = client.watch(KeyRange.prefix("k"))) {
      assertEquals(List.of(3L, 4L), told(watch, 2));
      assertEquals(new Position(4, 1), watch.position());
      assertEquals(List.of(5L, 6L), told(watch, 2));
    }
    var resumed = other.watches.get(0);
    assertEquals(
        List.of(4L, "k"),
        List.of(resumed.getStart().getIndex(), resumed.getPrefix().toStringUtf8()));
  }

  @Test
  void watchIsRedirectedToTheShardThatOwnsItsKeys() {
    var metadata = Map.of("outcome", "not_applied", "nodes", node.address + "," + other.address);
    node.watchEnds = refusal(Status.Code.UNAVAILABLE, "SHARD_UNREACHABLE", "not_applied");
    other.changes = List.of(changes(3));
    try (var asked = new StandIn();
        var alone = client(asked.address).build()) {
      asked.watchEnds = refusal(Status.Code.FAILED_PRECONDITION, "WRONG_SHARD", metadata);
      try (var watch = alone.watch(KeyRange.key("k"))) {
        assertEquals(List.of(3L), told(watch, 1));
      }
    }
  }

  @Test
  void watchTriesEachOtherNodeOnceAfterACompactionError() {
    node.watchEnds = COMPACTED;
    other.changes = List.of(changes(3));
    other.watchEnds = COMPACTED;
    try (var watch = client.watch(KeyRange.key("k"), new Position(2, 0))) {
      assertEquals(List.of(3L), told(watch, 1));
      assertThrows(CompactedException.class, () -> told(watch, 1));
    }
  }

  @Test
  void closingAWatchEndsItsIteration() {
    node.changes = List.of(changes());
    var watch = client.watch(KeyRange.ALL);
    CompletableFuture.runAsync(watch::close);
    for (var change : watch) {
      throw new AssertionError(change);
    }
  }

  @Test
  void revokedLeaseIsReportedAsRevoked() {
    node.failures.addAll(
        List.of(
            Status.OK.asRuntimeException(),
            refusal(Status.Code.NOT_FOUND, "LEASE_NOT_FOUND", "rejected")));
    isLost("it was revoked");
  }

  @Test
  void leaseIsLostIfRenewalsFailUntilItExpires() {
    node.failures.add(Status.OK.asRuntimeException());
    node.failures.addAll(Collections.nCopies(100_000, NO_LEADER));
    other.failures.addAll(Collections.nCopies(100_000, NO_LEADER));
    isLost("it was not kept alive in time");
  }

  private void isLost(String why) {
    var lease = client.lease(Duration.ofSeconds(3));
    lease.lost().join();
    assertTrue(lease.isLost());
    var message = assertThrows(LeaseLostException.class, lease::close).getMessage();
    assertTrue(message.endsWith(why), message);
  }

  @Test
  void cancellingTheWaitForALockRevokesItsLease() {
    var lock = client.async().lock("name", Duration.ofMinutes(1));
    node.isAwaited.join();
    lock.cancel(true);
    node.isRevoked.join();
  }

  @Test
  void interruptingTheWaitForALockRevokesItsLease() {
    var waiting = Thread.currentThread();
    node.isAwaited.thenRun(waiting::interrupt);
    assertThrows(OutcomeUnknownException.class, () -> client.lock("name", Duration.ofMinutes(1)));
    assertTrue(Thread.interrupted());
    node.isRevoked.join();
  }

  @Test
  void watchStartsOnAnotherNodeIfTheFirstIsDown() {
    node.close();
    other.changes = List.of(changes(), changes(3));
    try (var watch = client.watch(KeyRange.ALL)) {
      assertEquals(List.of(3L), told(watch, 1));
    }
  }

  @Test
  void aLeaseThatIsClosedIsNotLost() {
    var lease = client.lease(Duration.ofMinutes(1));
    lease.close();
    lease.close();
    assertFalse(lease.isLost());
  }

  @Test
  void optionsThatACallDoesNotSupportAreRejected() {
    assertThrows(
        IllegalArgumentException.class, () -> client.range(KeyRange.key("k")).iterator().next());
    assertThrows(IllegalArgumentException.class, () -> client.deleteRange(KeyRange.ALL.reversed()));
    assertThrows(
        IllegalArgumentException.class,
        () -> client.sortedSetRemove("z", Members.byRank(0, 1).limit(1)));
    assertThrows(
        IllegalArgumentException.class,
        () -> client.expire("k", Expiry.KEEP, ExpireCondition.ALWAYS));
  }

  @Test
  void closingTheClientClosesItsLeasesAndWatches() {
    node.changes = List.of(changes());
    var lease = client.lease(Duration.ofMinutes(1));
    var watch = client.watch(KeyRange.ALL);
    client.close();
    node.isRevoked.join();
    assertFalse(watch.iterator().hasNext());
    assertFalse(lease.isLost());
  }
}
