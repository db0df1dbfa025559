package io.redan.client;

/** How a key has changed. */
public enum ChangeKind {
  /** The key was created or changed. */
  STORED,
  /** The key was deleted. */
  REMOVED,
  /** All keys of the database were deleted (FLUSHDB, FLUSHALL). */
  FLUSHED,
  /** The database was swapped with another one (SWAPDB), so read its keys again. */
  SWAPPED;

  static ChangeKind of(io.redan.kv.v1.ChangeKind told) {
    return switch (told) {
      case CHANGE_KIND_REMOVED -> REMOVED;
      case CHANGE_KIND_FLUSHED -> FLUSHED;
      case CHANGE_KIND_SWAPPED -> SWAPPED;
      default -> STORED;
    };
  }
}
