package io.redan.client;

import static io.redan.client.RetriesTest.NO_LEADER;
import static io.redan.client.RetriesTest.client;
import static io.redan.client.StandIn.STREAMS_MAX;
import static io.redan.client.StandIn.refusal;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.redan.cluster.v1.Member;
import io.redan.kv.v1.WatchResponse;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.Timeout;

/** Which addresses and connections the client uses. */
@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ConnectionsTest {
  private static final StatusRuntimeException WRONG_PASSWORD =
      refusal(Status.Code.UNAUTHENTICATED, "WRONG_PASSWORD", "rejected");
  private static final Duration HOUR = Duration.ofHours(1);

  /** The ways in which a request is sent. */
  private static final Map<String, Consumer<RedanClient<String>>> CALLS =
      Map.of(
          "short call", client -> client.increment("n"),
          "blocking command", client -> client.execute("BLPOP", "jobs", 0),
          "pipeline", client -> client.pipeline().command("GET", "k").execute(),
          "scan", client -> client.scanStream("").toList(),
          "watch", client -> client.watch(KeyRange.key("k")).close());

  private final StandIn node = new StandIn();

  /** A node of another cluster. */
  private final StandIn other = new StandIn();

  @BeforeEach
  void prepare() {
    other.clusterId = "theirs";
    node.changes = other.changes = List.of(WatchResponse.getDefaultInstance());
  }

  @AfterEach
  void close() {
    node.close();
    other.close();
  }

  private void assertReceived(int own, int foreign) {
    assertEquals(
        List.of(own, foreign), List.of(node.received.getAndSet(0), other.received.getAndSet(0)));
  }

  private Stream<DynamicTest> eachCallStaysAtTheGivenAddress() {
    node.status = () -> node.leading(other);
    return DynamicTest.stream(
        CALLS.keySet().stream(),
        name -> name,
        name -> {
          List.of(node, other).forEach(one -> one.scanned.clear());
          List.of(node, other).forEach(one -> one.scanned.add("k"));
          try (var client = client(node.address).build()) {
            CALLS.get(name).accept(client);
          }
          assertReceived(1, 0);
        });
  }

  @TestFactory
  Stream<DynamicTest> clientStaysAtTheGivenAddressIfTheLeadersLeadsToAnotherCluster() {
    return eachCallStaysAtTheGivenAddress();
  }

  @TestFactory
  Stream<DynamicTest> clientStaysAtTheGivenAddressIfTheLeadersRejectsThePassword() {
    other.statusFailure = WRONG_PASSWORD;
    return eachCallStaysAtTheGivenAddress();
  }

  @Test
  void clientDoesNotFailOverToAMembersAddressThatLeadsElsewhere() {
    var member = Member.newBuilder().setGrpcAddress(other.address);
    node.status = () -> node.leading(node).toBuilder().addMembers(member).build();
    node.changes = List.of();
    node.watchEnds = refusal(Status.Code.OUT_OF_RANGE, "COMPACTED", "rejected");
    for (var failure : new StatusRuntimeException[] {null, WRONG_PASSWORD}) {
      other.statusFailure = failure;
      node.failures.add(NO_LEADER);
      try (var client = client(node.address).build()) {
        client.increment("n");
        assertEquals("ours", client.status().getClusterId());
        assertThrows(CompactedException.class, () -> client.watch(KeyRange.key("k")));
      }
      assertReceived(3, 0);
    }
  }

  @Test
  void watchGoesOnlyToAShardOfItsOwnCluster() {
    node.clusterId = "shard 1";
    for (var isGiven : List.of(false, true)) {
      try (var home = new StandIn();
          var client = client(home.address + (isGiven ? "," + node.address : "")).build()) {
        var nodes = other.address + (isGiven ? "" : "," + node.address);
        var metadata = Map.of("outcome", "not_applied", "nodes", nodes);
        home.watchEnds = refusal(Status.Code.FAILED_PRECONDITION, "WRONG_SHARD", metadata);
        home.shardIds = List.of("ours", "shard 1");
        CALLS.get("watch").accept(client);
      }
      assertReceived(1, 0);
    }
  }

  @Test
  void discoveredLeaderIsAskedForItsClusterOnceOnEachConnection() {
    other.clusterId = "ours";
    node.status = () -> node.leading(other);
    try (var client = client(node.address).build()) {
      client.increment("n");
      client.increment("n");
      // A call that kept its place after its end would lead to a further connection.
      for (var count = 0; count < STREAMS_MAX; count++) {
        CALLS.get("blocking command").accept(client);
      }
    }
    assertEquals(List.of(1, 2), List.of(node.statusCalls.get(), other.statusCalls.get()));
  }

  @Test
  void clusterIsCheckedAgainAfterACallWasRefused() {
    other.clusterId = "ours";
    node.status = () -> node.leading(other);
    try (var client = client(node.address).build()) {
      CALLS.get("blocking command").accept(client);
      node.statusFailure = NO_LEADER;
      other.failures.add(refusal(Status.Code.FAILED_PRECONDITION, "WRONG_CLUSTER", "not_applied"));
      CALLS.get("blocking command").accept(client);
    }
    // Once for each of the two connections for waiting calls, and once to find the leader.
    assertEquals(3, other.statusCalls.get());
    assertReceived(0, 3);
  }

  @Test
  void newClusterIdAtAGivenAddressIsAdopted() {
    try (var client = client(node.address).build()) {
      client.increment("n");
      node.clusterId = "theirs";
      node.status = () -> node.leading(other);
      node.failures.add(NO_LEADER);
      client.increment("n");
    }
    assertReceived(2, 1);
  }

  @Test
  void eachCallToADiscoveredAddressNamesItsCluster() {
    other.clusterId = "ours";
    other.scanned.add("k");
    node.status = () -> node.leading(other);
    try (var client = client(node.address).build()) {
      CALLS.values().forEach(call -> call.accept(client));
    }
    assertEquals(Collections.nCopies(CALLS.size(), "ours"), other.named);
  }

  @Test
  void callThatAnotherClusterRefusesGoesToAGivenAddress() {
    other.clusterId = "ours";
    other.failures.add(refusal(Status.Code.FAILED_PRECONDITION, "WRONG_CLUSTER", "not_applied"));
    node.status = () -> node.leading(other);
    try (var client = client(node.address).build()) {
      client.increment("n");
    }
    assertReceived(1, 1);
    assertEquals(List.of(), node.named);
  }

  @Test
  void waitingCallsHoldUpNeitherShortCallsNorEachOther() throws InterruptedException {
    List<Consumer<RedanClient<String>>> waiting =
        List.of(
            client -> client.listWait(HOUR, "jobs"),
            CALLS.get("blocking command"),
            CALLS.get("pipeline"),
            CALLS.get("scan"),
            CALLS.get("watch"));
    var threads = Executors.newCachedThreadPool();
    try {
      for (var call : waiting) {
        node.received.set(0);
        node.held.set(STREAMS_MAX + 1);
        try (var client = client(node.address).timeout(HOUR, HOUR).build()) {
          for (var count = 0; count <= STREAMS_MAX; count++) {
            threads.submit(() -> call.accept(client));
          }
          while (node.received.get() <= STREAMS_MAX) {
            Thread.sleep(10);
          }
          assertEquals(7, client.increment("n"));
        }
      }
    } finally {
      threads.shutdownNow();
    }
  }
}
