package io.redan.client;

import com.google.protobuf.ByteString;
import java.util.function.Function;

/**
 * Turns values into bytes and back: text, bytes, or a program's own objects.
 *
 * @param <V> type of the values
 */
public interface Codec<V> {
  /**
   * Text in UTF-8. Bytes that are not valid UTF-8 are preserved when a value is read and written
   * back.
   */
  Codec<String> TEXT = of(Text::encoded, Text::decoded);

  /** Bytes as they are. */
  Codec<byte[]> BYTES = of(ByteString::copyFrom, ByteString::toByteArray);

  /** Returns the bytes of a value. */
  ByteString encode(V value);

  /** Returns the value that some bytes stand for. */
  V decode(ByteString bytes);

  /** Returns the codec of two functions. */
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
