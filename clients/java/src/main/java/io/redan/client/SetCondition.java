package io.redan.client;

/** The condition for storing a string. */
public enum SetCondition implements SetOption {
  /** The key does not exist. */
  IF_ABSENT(io.redan.kv.v1.SetCondition.SET_CONDITION_IF_ABSENT, "NX"),
  /** The key exists. */
  IF_PRESENT(io.redan.kv.v1.SetCondition.SET_CONDITION_IF_PRESENT, "XX");

  final io.redan.kv.v1.SetCondition sent;
  final String word;

  SetCondition(io.redan.kv.v1.SetCondition sent, String word) {
    this.sent = sent;
    this.word = word;
  }
}
