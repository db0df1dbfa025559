package io.redan.client;

/** How a key has changed. */
public enum ChangeKind {
  /** The key was created or changed. */
  STORED,
  /** The key is gone. */
  REMOVED,
  /** All keys of the database are gone. */
  FLUSHED,
  /** The database has the keys of another one, which have to be read again. */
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
