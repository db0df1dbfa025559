package io.redan.client;

import static io.redan.client.RetriesTest.BROKEN;
import static io.redan.client.RetriesTest.client;
import static io.redan.client.StandIn.OK;
import static io.redan.client.StandIn.failed;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import io.redan.kv.v1.Outcome;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(value = 120, unit = TimeUnit.SECONDS, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class PipelinesTest {
  private final StandIn node = new StandIn();
  private final RedanClient<String> client = client(node.address).build();

  @AfterEach
  void close() {
    client.close();
    node.close();
  }

  private static Object kind(Reply reply) {
    return reply.error().<Object>map(Object::getClass).orElseGet(reply::text);
  }

  @Test
  void pipelineRetriesOnlyCommandsWithTransientErrors() {
    node.values.add(
        List.of(
            OK,
            failed("NO_LEADER", Outcome.OUTCOME_NOT_APPLIED),
            failed("WRONG_TYPE", Outcome.OUTCOME_REJECTED),
            failed("LEADERSHIP_LOST", Outcome.OUTCOME_UNKNOWN)));
    var pipeline = client.pipeline();
    List.of("a", "b", "c", "d").forEach(key -> pipeline.set(key, ""));
    var replies = pipeline.executeEach();
    assertEquals(
        List.of("OK", "OK", RequestException.class, "OK"),
        replies.stream().map(PipelinesTest::kind).toList());
    assertThrows(RequestException.class, () -> replies.get(2).text());
    assertEquals(List.of("b", "d"), node.batches.get(1));
    assertEquals(List.of(node.ids.get(1), node.ids.get(3)), node.ids.subList(4, 6));
  }

  @Test
  void pipelineResendsUnansweredCommandsInOrder() {
    node.failures.addAll(List.of(Status.OK.asRuntimeException(), BROKEN));
    var pipeline = client.pipeline();
    var keys = new ArrayList<String>();
    for (var number = 0; number < 12_345; number++) { // more than one stream carries
      keys.add("k" + number);
      pipeline.set(keys.get(number), "");
    }
    assertEquals(keys.size(), pipeline.execute().size());
    assertEquals(0, pipeline.size());
    var sent = new ArrayList<String>();
    for (var at = 0; at < node.batches.size(); at++) {
      if (at != 1) { // the message that was lost
        sent.addAll(node.batches.get(at));
      }
    }
    assertEquals(keys, sent);
    assertEquals(node.batches.get(1), node.batches.get(2));
  }

  @Test
  void withoutRequestIdsABrokenStreamFailsEachUnansweredCommand() {
    node.failures.add(BROKEN);
    try (var bare = client(node.address).withoutRequestIds().build()) {
      for (var reply : bare.pipeline().increment("a", 1).increment("b", 1).executeEach()) {
        assertInstanceOf(OutcomeUnknownException.class, reply.error().orElseThrow());
      }
    }
    assertEquals(1, node.batches.size());
  }

  @Test
  void pipelinedCommandOutcomeStaysUnknownIfTheRetryIsRejected() {
    var lost = failed("LEADERSHIP_LOST", Outcome.OUTCOME_UNKNOWN);
    var refused = failed("OUT_OF_MEMORY", Outcome.OUTCOME_NOT_APPLIED);
    node.values.add(List.of(failed("NO_LEADER", Outcome.OUTCOME_NOT_APPLIED), lost, lost));
    node.values.add(List.of(refused, refused, failed("WRONG_TYPE", Outcome.OUTCOME_REJECTED)));
    var replies =
        client.pipeline().increment("a", 1).increment("b", 1).increment("c", 1).executeEach();
    assertEquals(
        List.of(NotAppliedException.class, OutcomeUnknownException.class, RequestException.class),
        replies.stream().map(PipelinesTest::kind).toList());
    assertTrue(replies.get(1).error().orElseThrow().getMessage().contains("OUT_OF_MEMORY"));
  }

  @Test
  void unsentCommandsFailWithTheErrorThatEndedThePipeline() {
    var lost = failed("LEADERSHIP_LOST", Outcome.OUTCOME_UNKNOWN);
    var pipeline = client.pipeline();
    for (var message = 0; message < Batches.MESSAGES_PER_STREAM; message++) {
      node.values.add(Collections.nCopies(Batches.COMMANDS_PER_MESSAGE, lost));
      for (var at = 0; at < Batches.COMMANDS_PER_MESSAGE; at++) {
        pipeline.increment("n", 1);
      }
    }
    var replies =
        pipeline.command("CONFIG", "RESETSTAT").executeEach(); // never sent, and not repeatable
    assertTrue(
        replies.stream()
            .allMatch(reply -> reply.error().orElse(null) instanceof OutcomeUnknownException));
    assertEquals(Batches.MESSAGES_PER_STREAM, node.batches.size());
  }

  @Test
  void unsupportedArgumentTypeIsRejectedBeforeSending() {
    assertThrows(IllegalArgumentException.class, () -> client.execute("SET", "k", true));
    assertThrows(IllegalArgumentException.class, () -> client.pipeline().command("SET", "k", null));
    assertThrows(IllegalArgumentException.class, () -> client.pipeline().command());
    assertEquals(List.of(), node.ids);
  }

  @Test
  void anEmptyPipelineHasNoReplies() {
    assertEquals(List.of(), client.pipeline().execute());
  }
}
