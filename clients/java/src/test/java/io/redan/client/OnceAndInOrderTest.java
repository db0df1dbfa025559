package io.redan.client;

import static io.redan.client.RetriesTest.BROKEN;
import static io.redan.client.RetriesTest.LOST;
import static io.redan.client.RetriesTest.NO_LEADER;
import static io.redan.client.RetriesTest.client;
import static io.redan.client.StandIn.OK;
import static io.redan.client.StandIn.failed;
import static io.redan.client.StandIn.refusal;
import static io.redan.kv.v1.Outcome.OUTCOME_NOT_APPLIED;
import static io.redan.kv.v1.Outcome.OUTCOME_REJECTED;
import static io.redan.kv.v1.Outcome.OUTCOME_UNKNOWN;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.Status;
import io.redan.kv.v1.Value;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Retries apply a write at most once, and keep the order of a pipeline. */
@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class OnceAndInOrderTest {
  private static final Value NOT_RUN = failed("NO_LEADER", OUTCOME_NOT_APPLIED);
  private static final Value MAY_HAVE_RUN = failed("LEADERSHIP_LOST", OUTCOME_UNKNOWN);
  private static final Value NOT_REACHED = failed("EARLIER_COMMAND_FAILED", OUTCOME_NOT_APPLIED);

  private final StandIn node = new StandIn();
  private final RedanClient<String> client = client(node.address).build();

  @AfterEach
  void close() {
    client.close();
    node.close();
  }

  /** Executes a pipeline, and returns the class and reason of each command's error, or "ok". */
  private static List<String> outcomes(Pipeline<String> pipeline) {
    return pipeline.executeEach().stream()
        .map(reply -> reply.error().map(CallEachLine::wordFor).orElse("ok"))
        .toList();
  }

  private Pipeline<String> longerThanAStream() {
    var pipeline = client.pipeline();
    while (pipeline.size() <= Batches.COMMANDS_PER_MESSAGE * Batches.MESSAGES_PER_STREAM) {
      pipeline.increment("n", 1);
    }
    return pipeline;
  }

  @Test
  void onlyRetriesAfterAnUnknownOutcomeHaveAnAge() {
    node.failures.addAll(List.of(NO_LEADER, LOST, NO_LEADER));
    client.increment("n");
    assertEquals(List.of(false, false, true, true), node.aged);
  }

  @Test
  void writeWhoseIdWasForgottenIsNotRetried() {
    node.failures.add(refusal(Status.Code.FAILED_PRECONDITION, "REQUEST_ID_EXPIRED", "unknown"));
    assertThrows(OutcomeUnknownException.class, () -> client.increment("n"));
    assertEquals(1, node.ids.size());
  }

  @Test
  void userWithoutStatusRetriesAWriteOfUnknownOutcome() {
    node.statusFailure = refusal(Status.Code.PERMISSION_DENIED, "PERMISSION_DENIED", "rejected");
    node.failures.add(LOST);
    client.increment("n");
    assertEquals(List.of(false, true), node.aged);
  }

  @Test
  void pipelineResendsTheWholeRestOnAnOrderedStream() {
    node.values.add(
        List.of(failed("WRONG_TYPE", OUTCOME_REJECTED), NOT_RUN, NOT_REACHED, NOT_REACHED));
    node.values.add(List.of(OK, MAY_HAVE_RUN, NOT_REACHED));
    assertEquals(
        List.of("rejected:WRONG_TYPE", "ok", "ok", "ok"),
        outcomes(client.pipeline().set("a", "").set("b", "").set("c", "").get("d")));
    assertEquals(
        List.of(List.of("a", "b", "c", "d"), List.of("b", "c", "d"), List.of("c", "d")),
        node.batches);
    assertEquals(3, Collections.frequency(node.ids, node.ids.get(2)));
    assertEquals(List.of(true, true, true), node.ordered);
    assertEquals(List.of(false, false, true), node.aged);
  }

  @Test
  void laterReadThatHasRunIsSentAgainWithTheRest() {
    node.values.add(List.of(NOT_RUN, OK));
    assertEquals(List.of("ok", "ok"), outcomes(client.pipeline().set("a", "").get("b")));
    assertEquals(List.of(List.of("a", "b"), List.of("a", "b")), node.batches);
  }

  @Test
  void commandsThatWereNeverSentHaveNoAge() {
    var last = Batches.MESSAGES_PER_STREAM - 1;
    node.failures.addAll(Collections.nCopies(last, Status.OK.asRuntimeException()));
    node.failures.add(BROKEN);
    longerThanAStream().execute();
    assertEquals(List.of(false, true, false), node.aged.subList(last, node.aged.size()));
  }

  @Test
  void pipelineFailsIfALaterWriteHasRun() {
    node.values.add(List.of(OK, NOT_RUN, NOT_RUN, OK));
    assertEquals(
        List.of("ok", "unknown:OUT_OF_ORDER", "unknown:OUT_OF_ORDER", "ok"),
        outcomes(client.pipeline().set("a", "").set("b", "").get("c").set("d", "")));
    assertEquals(1, node.batches.size());
  }

  @Test
  void pipelineFailsIfACommandOfALaterMessageHasRun() {
    node.values.add(Collections.nCopies(Batches.COMMANDS_PER_MESSAGE, NOT_RUN));
    assertEquals(
        List.of("unknown:OUT_OF_ORDER", "ok", "not_applied:EARLIER_COMMAND_FAILED"),
        outcomes(longerThanAStream()).stream().distinct().toList());
    assertEquals(Batches.MESSAGES_PER_STREAM, node.batches.size());
  }

  @Test
  void noFurtherStreamFollowsAForgottenId() {
    var expired = failed("REQUEST_ID_EXPIRED", OUTCOME_UNKNOWN);
    var message = Collections.nCopies(Batches.COMMANDS_PER_MESSAGE, expired);
    node.values.addAll(Collections.nCopies(Batches.MESSAGES_PER_STREAM, message));
    assertEquals(
        List.of("unknown:REQUEST_ID_EXPIRED", "not_applied:EARLIER_COMMAND_FAILED"),
        outcomes(longerThanAStream()).stream().distinct().toList());
  }

  @Test
  void readThatWouldSeeALaterWriteIsNotRetried() {
    node.values.add(List.of(failed("OUT_OF_ORDER", OUTCOME_UNKNOWN), OK));
    assertEquals(
        List.of("unknown:OUT_OF_ORDER", "ok"), outcomes(client.pipeline().get("a").set("a", "")));
  }

  @Test
  void nothingIsSentAfterACommandWithoutAnIdThatMayStillRun() {
    node.values.add(List.of(MAY_HAVE_RUN, NOT_REACHED));
    assertEquals(
        List.of("unknown:LEADERSHIP_LOST", "not_applied:EARLIER_COMMAND_FAILED"),
        outcomes(client.pipeline().command("CONFIG", "RESETSTAT").set("a", "")));
  }
}
