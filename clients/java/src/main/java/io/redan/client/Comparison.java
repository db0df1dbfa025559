package io.redan.client;

import io.redan.kv.v1.CompareResult;

/** How the string at a key must compare with another one. */
public enum Comparison {
  /** Both are the same. */
  EQUAL(CompareResult.COMPARE_RESULT_UNSPECIFIED),
  /** The string at the key is another one, or there is none. */
  NOT_EQUAL(CompareResult.COMPARE_RESULT_NOT_EQUAL),
  /** The string at the key comes later in byte order. */
  GREATER(CompareResult.COMPARE_RESULT_GREATER),
  /** The string at the key comes earlier in byte order. */
  LESS(CompareResult.COMPARE_RESULT_LESS);

  final CompareResult sent;

  Comparison(CompareResult sent) {
    this.sent = sent;
  }
}
