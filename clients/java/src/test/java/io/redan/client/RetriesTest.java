package io.redan.client;

import static io.redan.client.StandIn.refusal;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.redan.kv.v1.GetRequest;
import io.redan.kv.v1.KVServiceGrpc;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class RetriesTest {
  static final StatusRuntimeException NO_LEADER =
      refusal(Status.Code.UNAVAILABLE, "NO_LEADER", "not_applied");
  static final StatusRuntimeException LOST =
      refusal(Status.Code.ABORTED, "LEADERSHIP_LOST", "unknown");
  static final StatusRuntimeException BROKEN =
      Status.UNAVAILABLE.withDescription("reset").asRuntimeException();

  private final StandIn node = new StandIn();
  private final StandIn other = new StandIn();
  private RedanClient<String> client = client(node.address).build();

  static RedanClient.Builder client(String... addresses) {
    return RedanClient.builder(addresses)
        .timeout(Duration.ofSeconds(90), Duration.ofSeconds(30))
        .pauses(Duration.ofMillis(1), Duration.ofMillis(10));
  }

  private void use(RedanClient.Builder builder) {
    client.close();
    client = builder.build();
  }

  @AfterEach
  void close() {
    client.close();
    node.close();
    other.close();
  }

  @Test
  void writeIsRetriedWithTheSameRequestId() {
    var overloaded = refusal(Status.Code.RESOURCE_EXHAUSTED, "OVERLOADED", "not_applied");
    node.failures.addAll(List.of(NO_LEADER, overloaded, LOST, BROKEN));
    assertEquals(7, client.increment("n"));
    assertEquals(Collections.nCopies(5, node.ids.get(0)), node.ids);
    assertNotEquals("", node.ids.get(0));
  }

  @Test
  void eachWriteGetsItsOwnRequestId() {
    client.increment("n");
    client.increment("n");
    assertNotEquals(node.ids.get(0), node.ids.get(1));
  }

  @Test
  void withoutRequestIdsOnlyUnappliedWritesAreRetried() {
    use(client(node.address).withoutRequestIds());
    node.failures.addAll(List.of(NO_LEADER, LOST));
    assertThrows(OutcomeUnknownException.class, () -> client.increment("n"));
    assertEquals(List.of("", ""), node.ids);
  }

  @Test
  void readIsRetriedAfterAnUnknownOutcome() {
    use(client(node.address).withoutRequestIds());
    node.failures.addAll(List.of(LOST, BROKEN));
    assertEquals(Optional.of("v"), client.get("k"));
    assertEquals(3, node.ids.size());
  }

  @ParameterizedTest
  @CsvSource({
    "FAILED_PRECONDITION, WRONG_TYPE, rejected, RequestException",
    "UNAUTHENTICATED, WRONG_PASSWORD, rejected, AuthenticationException",
    "RESOURCE_EXHAUSTED, OUT_OF_MEMORY, not_applied, NotAppliedException",
    "RESOURCE_EXHAUSTED, REPLY_NOT_KEPT, unknown, OutcomeUnknownException",
    "INVALID_ARGUMENT, SCRIPT_FAILED_AFTER_WRITES, unknown, OutcomeUnknownException",
    "OUT_OF_RANGE, COMPACTED, rejected, CompactedException",
  })
  void permanentErrorIsNotRetried(Status.Code code, String reason, String outcome, String kind) {
    node.failures.add(refusal(code, reason, outcome));
    var error = assertThrows(RedanException.class, () -> client.increment("n"));
    assertEquals(
        List.of(kind, code, reason),
        List.of(error.getClass().getSimpleName(), error.code(), error.reason()));
    assertEquals(1, node.ids.size());
  }

  @ParameterizedTest
  @CsvSource({
    "RESOURCE_EXHAUSTED, OUT_OF_MEMORY, not_applied, OutcomeUnknownException",
    "INVALID_ARGUMENT, INVALID_REQUEST, rejected, OutcomeUnknownException",
    "UNAUTHENTICATED, WRONG_PASSWORD, rejected, OutcomeUnknownException",
    "FAILED_PRECONDITION, WRONG_TYPE, rejected, RequestException",
  })
  void writeOutcomeStaysUnknownIfTheRetryIsRejected(
      Status.Code code, String reason, String outcome, String kind) {
    node.failures.addAll(List.of(LOST, NO_LEADER, refusal(code, reason, outcome)));
    var error = assertThrows(RedanException.class, () -> client.increment("n"));
    assertEquals(kind, error.getClass().getSimpleName());
    assertTrue(error.getMessage().contains(reason), error.getMessage());
  }

  @Test
  void writeOutcomeStaysUnknownIfTheRetriesTimeOut() {
    use(client(node.address).timeout(Duration.ofSeconds(2), Duration.ofSeconds(1)));
    node.failures.add(LOST);
    node.failures.addAll(Collections.nCopies(10_000, NO_LEADER));
    assertThrows(OutcomeUnknownException.class, () -> client.increment("n"));
  }

  @ParameterizedTest
  @CsvSource({"GET, 2", "incr, 2", "SHUTDOWN, 1", "CONFIG, 1"})
  void nodeLocalCommandIsNotRetriedAfterAnUnknownOutcome(String command, int calls) {
    node.failures.add(BROKEN);
    if (calls == 2) {
      assertEquals("OK", client.execute(command, "x").text());
    } else {
      assertThrows(OutcomeUnknownException.class, () -> client.execute(command, "x"));
    }
    assertEquals(calls, node.ids.size());
  }

  @Test
  void connectionFailureIsReportedAsNotApplied() {
    try (var connections = new Connections(Set.of(), Transport.PLAIN, "", "")) {
      var stub = KVServiceGrpc.newBlockingStub(connections.checkout("127.0.0.1:1", false).channel);
      var refused =
          assertThrows(
              StatusRuntimeException.class, () -> stub.get(GetRequest.getDefaultInstance()));
      assertInstanceOf(NotAppliedException.class, Errors.ofCall(refused));
    }
  }

  @Test
  void cancellingAFutureCancelsItsCall() {
    node.failures.addAll(Collections.nCopies(1_000_000, NO_LEADER));
    var sum = client.async().increment("n");
    sum.cancel(true);
    assertThrows(CancellationException.class, sum::join);
  }

  @Test
  void asyncCallsFailWithTheSameExceptionsAsBlockingCalls() {
    node.failures.add(refusal(Status.Code.FAILED_PRECONDITION, "WRONG_TYPE", "rejected"));
    var sum = client.async().increment("n");
    assertInstanceOf(
        RequestException.class, assertThrows(CompletionException.class, sum::join).getCause());
  }

  @Test
  void requestsGoToTheLeaderThatAFollowerReports() {
    node.status = () -> node.leading(other);
    client.increment("n");
    assertEquals(List.of(0, 1), List.of(node.ids.size(), other.ids.size()));
  }

  @Test
  void nodeWithoutLeaderIsUsedOnlyIfNoOtherHasOne() {
    node.status = () -> node.leading(node).toBuilder().clearLeader().clearMembers().build();
    for (var calls : List.of(0, 1)) {
      use(client(node.address, other.address));
      client.increment("n");
      assertEquals(calls, node.ids.size());
      other.status = node.status;
    }
  }

  @Test
  void newTermTriggersANewLeaderLookup() {
    node.term = 2;
    client.increment("n");
    node.status = () -> node.leading(other);
    client.increment("n");
    assertEquals(1, other.ids.size());
  }

  @Test
  void clientSwitchesToAnotherNodeAfterAFailure() {
    use(client("127.0.0.1:1", node.address, other.address));
    node.failures.add(refusal(Status.Code.UNAVAILABLE, "SHUTTING_DOWN", "not_applied"));
    other.status = () -> other.leading(node);
    client.increment("n");
    assertEquals(1, other.ids.size());
  }

  @Test
  void passwordIsSentWithEveryCall() {
    use(client(node.address).password("secret"));
    client.increment("n");
    assertEquals("Bearer secret", node.token);
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "nowhere:0", "a:b:c", ":7400", "::1", "h:65536", "h 1:1"})
  void invalidAddressIsRejected(String address) {
    assertThrows(IllegalArgumentException.class, () -> RedanClient.connect(address));
  }

  @ParameterizedTest
  @ValueSource(strings = {"grün", "se\ncret", "se\u0001cret"})
  void invalidPasswordIsRejectedWithoutBeingShown(String password) {
    var error =
        assertThrows(IllegalArgumentException.class, () -> client("h").password(password).build());
    assertTrue(!error.getMessage().contains(password), error.getMessage());
  }

  @Test
  void callOnAClosedClientFails() {
    client.close();
    assertThrows(RequestException.class, () -> client.get("k"));
  }
}
