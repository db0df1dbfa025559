package io.redan.client;

import java.util.List;

/**
 * One page of a paginated result.
 *
 * @param items the items of this page; it may be empty even if more pages follow
 * @param next the token for requesting the next page; empty on the last page
 */
public record Page<T>(List<T> items, String next) {
  /** The token for requesting the first page. */
  public static final String FIRST = "";

  /** Returns whether no page follows. */
  public boolean isLast() {
    return next.isEmpty();
  }
}
