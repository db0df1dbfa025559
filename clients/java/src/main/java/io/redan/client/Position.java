package io.redan.client;

/**
 * A position in the history of changes, valid on every node. As a watch option, it sets where the
 * watch starts.
 *
 * @param index the index of an entry in the replicated log
 * @param place the offset of the change within that log entry, counted from 0
 */
public record Position(long index, int place) implements WatchOption {}
