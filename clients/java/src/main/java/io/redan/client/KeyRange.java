package io.redan.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.Message;

/**
 * Selects keys, in byte order.
 *
 * <pre>{@code
 * KeyRange.prefix("user:").reversed().limit(3)
 * }</pre>
 *
 * @param field the request field that holds the selection
 */
public record KeyRange(
    String field, Object value, boolean isReversed, boolean isOfKeysOnly, int limit) {
  /** All keys. */
  public static final KeyRange ALL = prefix("");

  /** One key; for {@link RedanClient#watch} only. */
  public static KeyRange key(String key) {
    return new KeyRange("key", Text.encoded(key), false, false, 0);
  }

  /** All keys that start with the prefix. */
  public static KeyRange prefix(String prefix) {
    return new KeyRange("prefix", Text.encoded(prefix), false, false, 0);
  }

  /** The keys from {@code first}, inclusive, to {@code end}, exclusive. */
  public static KeyRange between(String first, String end) {
    return range(Text.encoded(first), Text.encoded(end));
  }

  /** The keys from {@code first}, inclusive, with no upper bound. */
  public static KeyRange from(String first) {
    return range(Text.encoded(first), ByteString.EMPTY);
  }

  private static KeyRange range(ByteString first, ByteString end) {
    var range = io.redan.kv.v1.KeyRange.newBuilder().setFirst(first).setEnd(end).build();
    return new KeyRange("range", range, false, false, 0);
  }

  /** Returns the keys in descending order. */
  public KeyRange reversed() {
    return new KeyRange(field, value, true, isOfKeysOnly, limit);
  }

  /** Returns the keys without their values. */
  public KeyRange keysOnly() {
    return new KeyRange(field, value, isReversed, true, limit);
  }

  /** Sets the maximum number of results. */
  public KeyRange limit(int count) {
    return new KeyRange(field, value, isReversed, isOfKeysOnly, count);
  }

  /** Sets the fields of a request, which may not have all of them. */
  void applyTo(Message.Builder request) {
    Fields.set(request, field, value);
    if (isReversed) {
      Fields.set(request, "reverse", true);
    }
    if (isOfKeysOnly) {
      Fields.set(request, "keys_only", true);
    }
    if (limit != 0) {
      Fields.set(request, "limit", limit);
    }
  }
}
