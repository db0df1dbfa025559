package io.redan.client;

import io.redan.kv.v1.Command;
import io.redan.kv.v1.PipelineRequest;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * Commands that are sent together, which is by far the fastest way to send many. It is not atomic.
 * Its commands run in order, also if some are retried. If a retry would break that order, the
 * pipeline fails instead. It is not thread-safe.
 */
public final class Pipeline<V> {
  private final Caller caller;
  private final View<V> view;
  private final PipelineRequest common;
  private List<Batches.Queued> queued = new ArrayList<>();

  Pipeline(Caller caller, View<V> view, PipelineRequest common) {
    this.caller = caller;
    this.view = view;
    this.common = common;
  }

  /** Returns the number of queued commands. */
  public int size() {
    return queued.size();
  }

  /** Reads a string. */
  public Pipeline<V> get(String key) {
    return command("GET", key);
  }

  /** Stores a string; the reply is null if a condition did not hold. */
  public Pipeline<V> set(String key, V value, SetOption... options) {
    return command(Commands.set(key, view.values().encode(value), options));
  }

  /** Removes keys; the reply is how many were removed. */
  public Pipeline<V> delete(String... keys) {
    return command(Commands.with("DEL", keys));
  }

  /** Increments the integer at a key; the reply is the new value. */
  public Pipeline<V> increment(String key, long delta) {
    return command("INCRBY", key, delta);
  }

  /** Sets the TTL of a key; the reply is whether it was set. */
  public Pipeline<V> expire(String key, Duration ttl) {
    return command("PEXPIRE", key, Times.millis(ttl));
  }

  /**
   * Adds any command of the Redis API; it takes the same arguments as {@link RedanClient#execute}.
   */
  public Pipeline<V> command(Object... words) {
    var encoded = Commands.encoded(words);
    var onlyReads = Commands.onlyReads(encoded);
    var id = !onlyReads && Commands.isData(encoded) ? caller.newId() : "";
    var command = Command.newBuilder().addAllArgs(encoded).setRequestId(id).build();
    queued.add(new Batches.Queued(command, onlyReads));
    return this;
  }

  /**
   * Sends all commands and returns one reply for each, in order. The pipeline is empty afterwards.
   *
   * @throws RedanException the error of the first command that failed, if one did
   */
  public List<Reply> execute() {
    var replies = executeEach();
    replies.forEach(Reply::unlessFailed);
    return replies;
  }

  /** Like {@link #execute}, but a failed command throws its error only when its reply is read. */
  public List<Reply> executeEach() {
    return Waiting.on(executeAsync());
  }

  /** Like {@link #executeEach}, but does not block. */
  public CompletableFuture<List<Reply>> executeAsync() {
    var sending = new Sending(caller, new Batches(queued, common));
    queued = new ArrayList<>();
    sending.attempt();
    return sending.result;
  }
}
