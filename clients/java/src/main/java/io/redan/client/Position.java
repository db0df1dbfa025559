package io.redan.client;

/**
 * A place in the history of all changes, the same on every node. For a watch, where to begin.
 *
 * @param index index of an entry of the log
 * @param place the number of earlier changes in this entry
 */
public record Position(long index, int place) implements WatchOption {}
