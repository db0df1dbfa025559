package io.redan.client;

import io.redan.kv.v1.Command;
import io.redan.kv.v1.Compare;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.TxnRequest;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * Conditions on keys, and the commands to run if they hold or fail. They run atomically. It is used
 * by one thread at a time.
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

  /** Expects that this is the string at a key. */
  public Transaction<V> expectValue(String key, V value) {
    return expectValue(key, Comparison.EQUAL, value);
  }

  /** Expects that the string at a key compares with this one in the given way. */
  public Transaction<V> expectValue(String key, Comparison comparison, V value) {
    return expect(
        key, Compare.newBuilder().setValue(calls.encoded(value)).setResult(comparison.sent));
  }

  /** Expects that a key exists, of any type, or that it does not. */
  public Transaction<V> expectExists(String key, boolean exists) {
    return expect(key, Compare.newBuilder().setExists(exists));
  }

  /** Expects that a key has not changed since this version was read. */
  public Transaction<V> expectVersion(String key, long version) {
    return expect(key, Compare.newBuilder().setVersion(version));
  }

  /** Expects that a key has another version than this one. */
  public Transaction<V> expectOtherVersion(String key, long version) {
    return expect(
        key, Compare.newBuilder().setVersion(version).setResult(Comparison.NOT_EQUAL.sent));
  }

  /** Expects that a lock is still held with this fencing token. */
  public Transaction<V> expectLock(String name, long token) {
    return expect(name, Compare.newBuilder().setLockToken(token));
  }

  private Transaction<V> expect(String key, Compare.Builder what) {
    request.addCompare(what.setKey(Text.encoded(key)));
    return this;
  }

  /**
   * Adds a command to run if all conditions hold; arguments are those of {@link
   * RedanClient#execute}.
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

  /** Does the same, but a reply throws the error of its command only when it is read. */
  public Result executeEach() {
    return Waiting.on(executeAsync());
  }

  /** Does the same as {@link #executeEach} without waiting. */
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
