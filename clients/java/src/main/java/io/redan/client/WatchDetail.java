package io.redan.client;

/** Extra information that a watch reports with each change. */
public enum WatchDetail implements WatchOption {
  /** The key's previous type and value. */
  PREVIOUS
}
