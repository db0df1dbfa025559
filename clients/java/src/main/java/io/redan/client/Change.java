package io.redan.client;

import java.util.Optional;

/**
 * One change of a key.
 *
 * @param kind how the key has changed
 * @param event the name of the equivalent Redis keyspace event, such as {@code set}, {@code hset}
 *     or {@code expired}
 * @param key the changed key; empty if the database was flushed or swapped
 * @param type the key's new type, such as {@code string}; empty if the key was deleted
 * @param value the new value of a string key; empty for other types, and for values over 1 MiB:
 *     read those with {@code get}
 * @param previousType the key's previous type, if requested; empty if the key did not exist
 * @param previous the key's previous value, if requested; empty in the same cases as {@code value}
 * @param position the position of this change in the change history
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
