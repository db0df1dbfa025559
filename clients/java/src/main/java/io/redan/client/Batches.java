package io.redan.client;

import io.grpc.Status;
import io.redan.kv.v1.Command;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.PipelineResponse;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;

/**
 * Commands that are sent together, and their results over several attempts.
 *
 * <p>Each command that was answered has its result; what is sent again carries the same request id.
 * One that once had an unknown outcome is never reported as "not applied", even if a retry is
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
  record Queued(Command command, boolean runsOnce, boolean onlyReads) {}

  private final List<Queued> queued;
  private final PipelineRequest common;
  private final List<Reply> replies;

  /** Positions of the commands to send. */
  private final TreeSet<Integer> waiting = new TreeSet<>();

  /**
   * Positions of the commands of each message of this attempt that has no answer, by the message's
   * id.
   */
  private final Map<Long, List<Integer>> unanswered = new LinkedHashMap<>();

  /** The last unknown outcome of each command that had one. */
  private final Map<Integer, OutcomeUnknownException> unknown = new HashMap<>();

  private RedanException lastError;

  /** Takes commands, and what their messages have in common. */
  Batches(List<Queued> queued, PipelineRequest common) {
    this.queued = queued;
    this.common = common;
    this.replies = new ArrayList<>(Collections.nCopies(queued.size(), null));
    for (var at = 0; at < queued.size(); at++) {
      waiting.add(at);
    }
  }

  /** Returns how many commands have to be sent. */
  int left() {
    return waiting.size();
  }

  /** Returns whether all that has no result may be sent again. */
  boolean runsOnce() {
    return waiting.stream().allMatch(at -> queued.get(at).runsOnce());
  }

  /** Returns why a command has to be sent again; null if none has, but for a stream that broke. */
  RedanException lastError() {
    return lastError;
  }

  /** Begins an attempt; returns its messages. */
  List<PipelineRequest> begin() {
    lastError = null;
    unanswered.clear();
    var messages = new ArrayList<PipelineRequest>();
    var message = common.toBuilder();
    var positions = new ArrayList<Integer>();
    var bytes = 0;
    for (var at : waiting) {
      var command = queued.get(at).command();
      var length = command.getSerializedSize();
      if (!positions.isEmpty()
          && (positions.size() >= COMMANDS_PER_MESSAGE || bytes + length > BYTES_PER_MESSAGE)) {
        messages.add(finished(message, positions));
        if (messages.size() == MESSAGES_PER_STREAM) {
          return messages;
        }
        message = common.toBuilder();
        positions = new ArrayList<>();
        bytes = 0;
      }
      message.addCommands(command);
      positions.add(at);
      bytes += length;
    }
    messages.add(finished(message, positions));
    return messages;
  }

  private PipelineRequest finished(PipelineRequest.Builder message, List<Integer> positions) {
    var id = unanswered.size() + 1L;
    unanswered.put(id, positions);
    return message.setBatchId(id).build();
  }

  /**
   * Takes the results of one message.
   *
   * @throws OutcomeUnknownException if they are not those of one that was sent
   */
  void answered(PipelineResponse response) {
    var positions = unanswered.getOrDefault(response.getBatchId(), List.of());
    if (positions.isEmpty() || positions.size() != response.getValuesCount()) {
      throw lost(response.getValuesCount() + " results came for " + positions.size() + " commands");
    }
    unanswered.remove(response.getBatchId());
    for (var place = 0; place < positions.size(); place++) {
      var at = positions.get(place);
      var reply = new Reply(response.getValues(place));
      if (reply.error().isPresent()) {
        var error = reply.error().get();
        failed(at, error);
        if (Attempts.isSafe(error, queued.get(at).runsOnce())) {
          lastError = error;
          continue;
        }
      } else {
        replies.set(at, reply);
      }
      waiting.remove(at);
    }
  }

  /** Notes what a command that was sent failed with. */
  private void failed(int at, RedanException error) {
    replies.set(at, new Reply(Attempts.afterUnknown(unknown.get(at), error)));
    if (error instanceof OutcomeUnknownException lost) {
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
    unanswered.values().forEach(positions -> positions.forEach(at -> failed(at, error)));
  }

  /**
   * Gives up, and fails each command that was never sent with this
   * error.
   */
  void gaveUp(RedanException error) {
    for (var at : waiting) {
      if (replies.get(at) == null) {
        replies.set(at, new Reply(error));
      }
    }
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
