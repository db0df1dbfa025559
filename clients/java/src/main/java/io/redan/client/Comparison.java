package io.redan.client;

import io.redan.kv.v1.CompareResult;

/** The operator of a transaction's condition on a string. */
public enum Comparison {
  /** The key's value equals the given one. */
  EQUAL(CompareResult.COMPARE_RESULT_UNSPECIFIED),
  /** The key's value differs from the given one, or the key holds no string. */
  NOT_EQUAL(CompareResult.COMPARE_RESULT_NOT_EQUAL),
  /** The key's value sorts after the given one in byte order. */
  GREATER(CompareResult.COMPARE_RESULT_GREATER),
  /** The key's value sorts before the given one in byte order. */
  LESS(CompareResult.COMPARE_RESULT_LESS);

  final CompareResult sent;

  Comparison(CompareResult sent) {
    this.sent = sent;
  }
}
