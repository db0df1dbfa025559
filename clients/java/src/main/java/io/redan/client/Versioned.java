package io.redan.client;

import java.util.Optional;

/**
 * A key of any type at one moment.
 *
 * @param version 0 if the key does not exist; {@link Transaction#expectVersion} compares it
 * @param type string, hash, list, set, zset, stream, or none
 * @param value the string, if the key holds one
 * @param collection all that a key of another type holds, as HGETALL, LRANGE and similar commands
 *     return it
 */
public record Versioned<V>(
    long version, String type, Optional<V> value, Optional<Reply> collection) {}
