package io.redan.client;

import java.util.Optional;

/**
 * One change of a key.
 *
 * @param kind how the key has changed
 * @param event what was done, by the names of Redis's keyspace events, such as {@code set}, {@code
 *     hset} or {@code expired}
 * @param key the key; empty if all keys changed
 * @param type type of what the key holds now, such as {@code string}; empty if it is gone
 * @param value the string that the key holds now; empty for other types, and for more than 1 MiB,
 *     which {@code get} reads
 * @param previousType type of what it held before, if asked for; empty if there was no key
 * @param previous the string that it held before, if asked for; empty as {@code value} is
 * @param position where in the history it stands
 */
public record Change<V>(
    ChangeKind kind,
    String event,
    String key,
    String type,
    Optional<V> value,
    String previousType,
    Optional<V> previous,
    Position position) {}
