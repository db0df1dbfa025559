package io.redan.client;

/** The condition for setting a key's expiry time. */
public enum ExpireCondition {
  /** No condition. */
  ALWAYS(io.redan.kv.v1.ExpireCondition.EXPIRE_CONDITION_UNSPECIFIED),
  /** The key has no expiry time. */
  IF_NONE(io.redan.kv.v1.ExpireCondition.EXPIRE_CONDITION_IF_NONE),
  /** The key has an expiry time. */
  IF_SOME(io.redan.kv.v1.ExpireCondition.EXPIRE_CONDITION_IF_SOME),
  /** The new expiry time is later; having none counts as infinitely late. */
  IF_LATER(io.redan.kv.v1.ExpireCondition.EXPIRE_CONDITION_IF_LATER),
  /** The new expiry time is sooner; having none counts as infinitely late. */
  IF_SOONER(io.redan.kv.v1.ExpireCondition.EXPIRE_CONDITION_IF_SOONER);

  final io.redan.kv.v1.ExpireCondition sent;

  ExpireCondition(io.redan.kv.v1.ExpireCondition sent) {
    this.sent = sent;
  }
}
