package io.redan.client;

import static io.redan.client.RetriesTest.BROKEN;
import static io.redan.client.RetriesTest.client;
import static io.redan.client.StandIn.failed;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Status;
import io.redan.kv.v1.Outcome;
import java.util.ArrayList;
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
