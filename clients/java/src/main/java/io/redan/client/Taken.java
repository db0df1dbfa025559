package io.redan.client;

/**
 * An element that was popped from the first non-empty one of several lists or sorted sets.
 *
 * @param key the key of that collection
 * @param value the popped element
 */
public record Taken<T>(String key, T value) {}
