package io.redan.client;

/** How sets are combined. */
public enum SetOperation {
  /** The members of any of them. */
  UNION(io.redan.kv.v1.SetOperation.SET_OPERATION_UNSPECIFIED),
  /** The members that all of them have. */
  INTERSECTION(io.redan.kv.v1.SetOperation.SET_OPERATION_INTERSECTION),
  /** The members of the first that none of the others has. */
  DIFFERENCE(io.redan.kv.v1.SetOperation.SET_OPERATION_DIFFERENCE);

  final io.redan.kv.v1.SetOperation sent;

  SetOperation(io.redan.kv.v1.SetOperation sent) {
    this.sent = sent;
  }
}
