package io.redan.client;

/** An end of a list. For a queue, push onto the tail and pop from the head. */
public enum ListEnd {
  /** The left end, as in LPUSH and LPOP. */
  HEAD(io.redan.kv.v1.ListEnd.LIST_END_HEAD),
  /** The right end, as in RPUSH and RPOP. */
  TAIL(io.redan.kv.v1.ListEnd.LIST_END_TAIL);

  final io.redan.kv.v1.ListEnd sent;

  ListEnd(io.redan.kv.v1.ListEnd sent) {
    this.sent = sent;
  }
}
