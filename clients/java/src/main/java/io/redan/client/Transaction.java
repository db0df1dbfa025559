package io.redan.client;

import io.redan.kv.v1.Command;
import io.redan.kv.v1.Compare;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.TxnRequest;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * Atomically checks conditions on keys, then runs the {@link #success} commands if all hold, and
 * the {@link #failure} commands otherwise. It is not thread-safe.
 */
public final class Transaction<V> {
  /**
   * The result of a transaction.
   *
   * @param isSuccess whether all conditions held, so that the commands of {@link
   *     Transaction#success} ran
   * @param replies one for each command that ran, in order
   */
  public record Result(boolean isSuccess, List<Reply> replies) {}

  private final AsyncCalls<V> calls;
  private final TxnRequest.Builder request = TxnRequest.newBuilder();

  Transaction(AsyncCalls<V> calls) {
    this.calls = calls;
  }

  /** Adds the condition that the string at a key equals {@code value}. */
  public Transaction<V> expectValue(String key, V value) {
    return expectValue(key, Comparison.EQUAL, value);
  }

  /** Adds a condition that compares the string at a key with {@code value}. */
  public Transaction<V> expectValue(String key, Comparison comparison, V value) {
    return expect(
        key, Compare.newBuilder().setValue(calls.encoded(value)).setResult(comparison.sent));
  }

  /** Adds the condition that a key of any type exists, or that it does not. */
  public Transaction<V> expectExists(String key, boolean exists) {
    return expect(key, Compare.newBuilder().setExists(exists));
  }

  /** Adds the condition that a key still has the given version. */
  public Transaction<V> expectVersion(String key, long version) {
    return expect(key, Compare.newBuilder().setVersion(version));
  }

  /** Adds the condition that a key's version differs from the given one. */
  public Transaction<V> expectOtherVersion(String key, long version) {
    return expect(
        key, Compare.newBuilder().setVersion(version).setResult(Comparison.NOT_EQUAL.sent));
  }

  /** Adds the condition that a lock is still held with this fencing token. */
  public Transaction<V> expectLock(String name, long token) {
    return expect(name, Compare.newBuilder().setLockToken(token));
  }

  private Transaction<V> expect(String key, Compare.Builder what) {
    request.addCompare(what.setKey(Text.encoded(key)));
    return this;
  }

  /**
   * Adds a command to run if all conditions hold; it takes the same arguments as
   * {@link RedanClient#execute}.
   */
  public Transaction<V> success(Object... words) {
    request.addSuccess(Command.newBuilder().addAllArgs(Commands.encoded(words)));
    return this;
  }

  /** Adds a command to run if any condition fails. */
  public Transaction<V> failure(Object... words) {
    request.addFailure(Command.newBuilder().addAllArgs(Commands.encoded(words)));
    return this;
  }

  /**
   * Runs the transaction.
   *
   * @throws RedanException the error of the first command that failed, if one did; the others still
   *     ran
   */
  public Result execute() {
    var result = executeEach();
    result.replies().forEach(Reply::unlessFailed);
    return result;
  }

  /** Like {@link #execute}, but a failed command throws its error only when its reply is read. */
  public Result executeEach() {
    return Waiting.on(executeAsync());
  }

  /** Like {@link #executeEach}, but does not block. */
  public CompletableFuture<Result> executeAsync() {
    return calls.write(
        KVServiceGrpc.getTxnMethod(),
        request.clone(),
        response ->
            new Result(
                response.getSucceeded(),
                response.getValuesList().stream().map(Reply::new).toList()));
  }
}
