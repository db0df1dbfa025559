package io.redan.client;

/** The condition for setting a member's score. */
public enum ScoreCondition {
  /** No condition. */
  ALWAYS(io.redan.kv.v1.ScoreCondition.SCORE_CONDITION_UNSPECIFIED),
  /** The member does not exist. */
  IF_ABSENT(io.redan.kv.v1.ScoreCondition.SCORE_CONDITION_IF_ABSENT),
  /** The member exists. */
  IF_PRESENT(io.redan.kv.v1.ScoreCondition.SCORE_CONDITION_IF_PRESENT),
  /** The member does not exist, or has a lower score. */
  IF_GREATER(io.redan.kv.v1.ScoreCondition.SCORE_CONDITION_IF_GREATER),
  /** The member does not exist, or has a higher score. */
  IF_LESS(io.redan.kv.v1.ScoreCondition.SCORE_CONDITION_IF_LESS);

  final io.redan.kv.v1.ScoreCondition sent;

  ScoreCondition(io.redan.kv.v1.ScoreCondition sent) {
    this.sent = sent;
  }
}
