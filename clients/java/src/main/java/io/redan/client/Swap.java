package io.redan.client;

import java.util.Optional;

/**
 * The result of a compare-and-swap.
 *
 * @param isSwapped whether the key was as expected, so that it was changed
 * @param current the key's current value if the swap failed; empty if there is none, or if the swap
 *     succeeded
 */
public record Swap<V>(boolean isSwapped, Optional<V> current) {}
