package io.redan.client;

/** An end of a list. For a queue, push onto the tail and pop from the head. */
public enum ListEnd {
  /** Where the first value is. */
  HEAD(io.redan.kv.v1.ListEnd.LIST_END_HEAD),
  /** Where the last value is. */
  TAIL(io.redan.kv.v1.ListEnd.LIST_END_TAIL);

  final io.redan.kv.v1.ListEnd sent;

  ListEnd(io.redan.kv.v1.ListEnd sent) {
    this.sent = sent;
  }
}
