package io.redan.client;

import java.util.List;

/**
 * Some of what was asked for.
 *
 * @param items what was found; a page may be empty, and another one follow
 * @param next what to ask the next page with, empty after the last one
 */
public record Page<T>(List<T> items, String next) {
  /** Where the first page begins. */
  public static final String FIRST = "";

  /** Returns whether no page follows. */
  public boolean isLast() {
    return next.isEmpty();
  }
}
