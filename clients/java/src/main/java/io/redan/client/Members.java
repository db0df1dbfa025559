package io.redan.client;

import com.google.protobuf.Message;
import io.redan.kv.v1.RankRange;
import io.redan.kv.v1.ScoreRange;
import io.redan.kv.v1.TextRange;

/**
 * Selects members of a sorted set: all, or some by rank, by score or
 * lexicographically; and in which order.
 *
 * <pre>{@code
 * Members.byScore(10, 20).withoutLowest().reversed().limit(3)
 * }</pre>
 *
 * @param field the field of the request, empty for all members
 */
public record Members(String field, Message range, boolean isReversed, long offset, int limit) {
  /** All members. */
  public static final Members ALL = new Members("", null, false, 0, 0);

  /** The members between two ranks, inclusive. Ranks start at 0, and -1 is the last. */
  public static Members byRank(long first, long last) {
    return new Members(
        "rank", RankRange.newBuilder().setStart(first).setStop(last).build(), false, 0, 0);
  }

  /** The members between two scores, inclusive; pass an infinity to leave a side unbounded. */
  public static Members byScore(double lowest, double highest) {
    return new Members(
        "score", ScoreRange.newBuilder().setMin(lowest).setMax(highest).build(), false, 0, 0);
  }

  /**
   * The members in a lexicographic range, inclusive; pass null to leave a side unbounded. As with
   * ZRANGEBYLEX, all members must have the same score.
   */
  public static Members byText(String first, String last) {
    var range = TextRange.newBuilder();
    if (first != null) {
      range.setMin(Text.encoded(first));
    }
    if (last != null) {
      range.setMax(Text.encoded(last));
    }
    return new Members("text", range.build(), false, 0, 0);
  }

  /** Makes the lower bound of a score range or lexicographic range exclusive. */
  public Members withoutLowest() {
    return with("min_excluded");
  }

  /** Makes the upper bound of a score range or lexicographic range exclusive. */
  public Members withoutHighest() {
    return with("max_excluded");
  }

  private Members with(String flag) {
    var known = range == null ? null : range.getDescriptorForType().findFieldByName(flag);
    if (known == null) {
      throw new IllegalStateException(
          "only a range by score or text has bounds that can be left out");
    }
    return new Members(
        field, range.toBuilder().setField(known, true).build(), isReversed, offset, limit);
  }

  /** Returns the highest scores first. Rank 0 is then the highest score. */
  public Members reversed() {
    return new Members(field, range, true, offset, limit);
  }

  /** Skips the first {@code count} members. Not allowed with a range of ranks. */
  public Members skip(long count) {
    return new Members(field, range, isReversed, count, limit);
  }

  /** Sets the maximum number of results. Not allowed with a range of ranks. */
  public Members limit(int count) {
    return new Members(field, range, isReversed, offset, count);
  }

  /** Sets the fields of a request, which may not have all of them. */
  void applyTo(Message.Builder request) {
    if (range != null) {
      Fields.set(request, field, range);
    }
    if (isReversed) {
      Fields.set(request, "reverse", true);
    }
    if (offset != 0) {
      Fields.set(request, "offset", offset);
    }
    if (limit != 0) {
      Fields.set(request, "limit", limit);
    }
  }
}
