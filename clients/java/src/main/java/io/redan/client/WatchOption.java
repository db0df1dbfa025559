package io.redan.client;

/**
 * The options of a watch: the {@link Position} to start from, and whether to report previous
 * values.
 */
public sealed interface WatchOption permits Position, WatchDetail {}
