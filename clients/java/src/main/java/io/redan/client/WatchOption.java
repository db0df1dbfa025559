package io.redan.client;

/**
 * The options of a watch: from which {@link Position} on, and whether to report previous values.
 */
public sealed interface WatchOption permits Position, WatchDetail {}
