package io.redan.client;

import java.util.Optional;

/**
 * A key returned by a scan, with its value.
 *
 * @param key the key
 * @param value the string at the key; empty if the key holds another type, or has just been removed
 * @param isOmitted whether the value was left out because the response would be too large; use
 *     {@code get} to read it
 */
public record Entry<V>(String key, Optional<V> value, boolean isOmitted) {}
