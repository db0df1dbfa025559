package io.redan.client;

import java.util.Optional;

/**
 * The result of a compare-and-swap.
 *
 * @param isSwapped whether the key was as expected, so that it was changed
 * @param current the string that is there instead of the expected one; empty if there is none, or
 *     if it was swapped
 */
public record Swap<V>(boolean isSwapped, Optional<V> current) {}
