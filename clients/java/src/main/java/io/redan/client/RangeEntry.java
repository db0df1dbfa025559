package io.redan.client;

import java.util.Optional;

/**
 * A key returned by a range read, with its type and value.
 *
 * @param key the key
 * @param type the key's type, such as {@code string} or {@code hash}
 * @param value the string at the key; empty if the key holds another type, or if only keys were
 *     asked for
 * @param isOmitted whether the value was left out because the response would be too large; use
 *     {@code get} to read it
 */
public record RangeEntry<V>(String key, String type, Optional<V> value, boolean isOmitted) {}
