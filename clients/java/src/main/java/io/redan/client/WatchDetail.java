package io.redan.client;

/** What a watch reports of a change, beside the new value. */
public enum WatchDetail implements WatchOption {
  /** What the key held before. */
  PREVIOUS
}
