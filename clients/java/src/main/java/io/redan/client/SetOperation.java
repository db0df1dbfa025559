package io.redan.client;

/** How sets are combined. */
public enum SetOperation {
  /** The members that are in any of the sets, like SUNION. */
  UNION(io.redan.kv.v1.SetOperation.SET_OPERATION_UNSPECIFIED),
  /** The members that are in all of the sets, like SINTER. */
  INTERSECTION(io.redan.kv.v1.SetOperation.SET_OPERATION_INTERSECTION),
  /** The members of the first set that are in none of the others, like SDIFF. */
  DIFFERENCE(io.redan.kv.v1.SetOperation.SET_OPERATION_DIFFERENCE);

  final io.redan.kv.v1.SetOperation sent;

  SetOperation(io.redan.kv.v1.SetOperation sent) {
    this.sent = sent;
  }
}
