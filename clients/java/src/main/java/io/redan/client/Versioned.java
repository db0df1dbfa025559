package io.redan.client;

import java.util.Optional;

/**
 * A key's version, type and content, read atomically.
 *
 * @param version the key's version, for {@link Transaction#expectVersion}; 0 if the key does not
 *     exist
 * @param type string, hash, list, set, zset, stream, ReJSON-RL, or none
 * @param value the string, if the key holds one
 * @param collection the whole content of a key that is not a string, as HGETALL, LRANGE and similar
 *     commands return it
 */
public record Versioned<V>(
    long version, String type, Optional<V> value, Optional<Reply> collection) {}
