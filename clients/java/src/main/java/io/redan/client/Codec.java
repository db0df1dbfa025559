package io.redan.client;

import com.google.protobuf.ByteString;
import java.util.function.Function;

/**
 * Converts values to and from the bytes that are stored. Implement it to store your own types.
 *
 * @param <V> type of the values
 */
public interface Codec<V> {
  /**
   * Text in UTF-8. Bytes that are not valid UTF-8 are preserved when a value is read and written
   * back.
   */
  Codec<String> TEXT = of(Text::encoded, Text::decoded);

  /** Raw bytes, without conversion. */
  Codec<byte[]> BYTES = of(ByteString::copyFrom, ByteString::toByteArray);

  /** Returns the bytes of a value. */
  ByteString encode(V value);

  /** Decodes a value from its bytes. */
  V decode(ByteString bytes);

  /** Creates a codec from an encoding function and a decoding function. */
  static <V> Codec<V> of(Function<V, ByteString> encode, Function<ByteString, V> decode) {
    return new Codec<>() {
      @Override
      public ByteString encode(V value) {
        return encode.apply(value);
      }

      @Override
      public V decode(ByteString bytes) {
        return decode.apply(bytes);
      }
    };
  }
}
