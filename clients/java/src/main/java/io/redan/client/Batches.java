package io.redan.client;

import io.grpc.Status;
import io.redan.kv.v1.Command;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.PipelineResponse;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;

/**
 * Commands that are sent together, and their results over several attempts.
 *
 * <p>To keep their order, only the whole rest is ever sent again, with the same request ids. A
 * write that once had an unknown outcome is never reported as "not applied", even if a retry is
 * refused.
 *
 * <p>Leaves to the caller: streams, clock. It is not thread-safe.
 */
final class Batches {
  /** Where the server's own cost of a message no longer shows; it takes 10,000. */
  static final int COMMANDS_PER_MESSAGE = 500;

  /**
   * Messages of up to 4 MiB pass everywhere by default; one command longer than this has a message
   * of its own.
   */
  private static final int BYTES_PER_MESSAGE = 512 << 10;

  /**
   * As much as fits into one attempt's timeout even on a slow machine. The rest uses further
   * streams.
   */
  static final int MESSAGES_PER_STREAM = 20;

  /** A command that waits to be sent. */
  record Queued(Command command, boolean onlyReads) {}

  private final List<Queued> queued;
  private final PipelineRequest common;
  private final List<Reply> replies;

  /** The position of the first command whose result is not final. */
  private int next;

  /** The position of the first command that was never sent. */
  private int sentUpTo;

  /** Whether a write after {@link #next} has run, as in another shard. */
  private boolean isOvertaken;

  /** The commands of each message of this attempt that has no answer, in order. */
  private final Queue<Span> unanswered = new ArrayDeque<>();

  private record Span(int begin, int end) {}

  /** The last unknown outcome of each write that had one, until its result is final. */
  private final Map<Integer, OutcomeUnknownException> unknown = new HashMap<>();

  /** No later than when any of those writes was first sent. */
  private long sent;

  /** Whether this attempt began with such a write. */
  private boolean hasAge;

  private RedanException firstError;

  /** Takes commands, and what their messages have in common. */
  Batches(List<Queued> queued, PipelineRequest common) {
    this.queued = queued;
    this.common = common.toBuilder().setOrdered(true).build();
    this.replies = new ArrayList<>(Collections.nCopies(queued.size(), null));
  }

  /** Returns how many commands have to be sent. */
  int left() {
    return queued.size() - next;
  }

  /** Returns whether the rest has a write that may have been applied. */
  private boolean isRepeat() {
    return !unknown.isEmpty();
  }

  /** Returns whether the rest would run in order, and each of its writes once. */
  boolean mayResend() {
    return !isOvertaken
        && unknown.keySet().stream()
            .noneMatch(at -> queued.get(at).command().getRequestId().isEmpty());
  }

  /** Returns the error of the command at which the stream stopped; null if there is none. */
  RedanException firstError() {
    return firstError;
  }

  /** Begins an attempt; returns its messages. */
  List<PipelineRequest> begin(long now) {
    firstError = null;
    unanswered.clear();
    hasAge = isRepeat();
    if (!hasAge) {
      sent = now;
    }
    var messages = new ArrayList<PipelineRequest>();
    var at = next;
    var end = hasAge ? sentUpTo : queued.size(); // new writes could be refused for the age
    while (at < end && messages.size() < MESSAGES_PER_STREAM) {
      var span = new Span(at, endOfMessage(at, end));
      var message = common.toBuilder().setBatchId(messages.size() + 1);
      queued.subList(span.begin(), span.end()).forEach(one -> message.addCommands(one.command()));
      messages.add(message.build());
      unanswered.add(span);
      at = span.end();
    }
    sentUpTo = Math.max(sentUpTo, at);
    return messages;
  }

  private int endOfMessage(int begin, int end) {
    var most = Math.min(end, begin + COMMANDS_PER_MESSAGE);
    var bytes = 0L;
    for (var at = begin; at < most; at++) {
      bytes += queued.get(at).command().getSerializedSize();
      if (at > begin && bytes > BYTES_PER_MESSAGE) {
        return at;
      }
    }
    return most;
  }

  /** Returns a message of this attempt as it is sent now. */
  PipelineRequest withAge(PipelineRequest message, long now) {
    return hasAge ? message.toBuilder().setRequestAge(Attempts.age(sent, now)).build() : message;
  }

  /**
   * Takes the results of the next message.
   *
   * @throws OutcomeUnknownException if they cannot be those of that message
   */
  void answered(PipelineResponse response) {
    var span = unanswered.peek();
    var count = span == null ? 0 : span.end() - span.begin();
    if (span == null || count != response.getValuesCount()) {
      throw lost(response.getValuesCount() + " results came for " + count + " commands");
    }
    unanswered.remove();
    for (var place = 0; place < count; place++) {
      answered(span.begin() + place, new Reply(response.getValues(place)));
    }
  }

  private void answered(int at, Reply reply) {
    var error = reply.error().orElse(null);
    if (error == null) {
      replies.set(at, reply);
    } else {
      failed(at, error);
      if (Attempts.isSafe(error, true) || error.reason().equals("REQUEST_ID_EXPIRED")) {
        firstError = firstError == null ? error : firstError;
        return;
      }
    }
    if (at == next) {
      unknown.remove(at);
      next++;
    } else if (!queued.get(at).onlyReads() && !(error instanceof NotAppliedException)) {
      isOvertaken = true;
    }
  }

  /** Notes what a command that was sent failed with. */
  private void failed(int at, RedanException error) {
    replies.set(at, new Reply(Attempts.afterUnknown(unknown.get(at), error)));
    if (error instanceof OutcomeUnknownException lost && !queued.get(at).onlyReads()) {
      unknown.put(at, lost);
    }
  }

  /**
   * Notes that a stream ended in order.
   *
   * @throws OutcomeUnknownException unless all of its messages were answered
   */
  void ended() {
    if (!unanswered.isEmpty()) {
      throw lost("the stream ended before all of its messages were answered");
    }
  }

  private static OutcomeUnknownException lost(String text) {
    return new OutcomeUnknownException(text, Status.Code.UNKNOWN, "", Map.of(), null);
  }

  /** Notes that a stream ended before all of its messages were answered. */
  void broke(RedanException error) {
    for (var span : unanswered) {
      for (var at = span.begin(); at < span.end(); at++) {
        failed(at, error);
      }
    }
  }

  /** Gives up after an error, and completes the results of the rest. */
  void gaveUp(RedanException error) {
    for (var at = next; isOvertaken && at < sentUpTo; at++) {
      var failure = replies.get(at).error().orElse(null);
      if (failure != null && Attempts.isSafe(failure, true)) {
        replies.set(at, new Reply(outOfOrder(failure)));
      }
    }
    var unsent = new Reply(next < sentUpTo ? earlierCommandFailed() : error);
    Collections.fill(replies.subList(sentUpTo, replies.size()), unsent);
  }

  private static RedanException outOfOrder(RedanException error) {
    var text = error.getMessage() + "; it was not retried, because a later write has run";
    return new OutcomeUnknownException(text, Status.Code.ABORTED, "OUT_OF_ORDER", Map.of(), error);
  }

  private static RedanException earlierCommandFailed() {
    var text = "an earlier command of the pipeline failed";
    return new NotAppliedException(
        text, Status.Code.ABORTED, "EARLIER_COMMAND_FAILED", Map.of(), null);
  }

  /** Returns one reply a command, in order. */
  List<Reply> replies() {
    for (var at = 0; at < replies.size(); at++) {
      var error = replies.get(at).error();
      if (error.isPresent() && queued.get(at).onlyReads()) {
        replies.set(at, new Reply(Attempts.ofRead(error.get())));
      }
    }
    return Collections.unmodifiableList(replies);
  }
}
