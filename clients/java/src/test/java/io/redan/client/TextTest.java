package io.redan.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.google.protobuf.ByteString;
import java.util.Random;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class TextTest {
  @Test
  void arbitraryBytesSurviveARoundTrip() {
    var chance = new Random(7);
    for (var round = 0; round < 2000; round++) {
      var bytes = new byte[chance.nextInt(20)];
      chance.nextBytes(bytes);
      var sent =
          ByteString.copyFrom(bytes)
              .concat(ByteString.copyFromUtf8("é€😀"))
              .substring(chance.nextInt(3));
      assertEquals(sent, Text.encoded(Text.decoded(sent)));
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "greeting", "é€😀", "😀x"})
  void textIsUtf8(String text) {
    assertEquals(ByteString.copyFromUtf8(text), Text.encoded(text));
    assertEquals(text, Text.decoded(ByteString.copyFromUtf8(text)));
  }

  @Test
  void unpairedSurrogateIsRejected() {
    assertThrows(IllegalArgumentException.class, () -> Text.encoded("x\uD83D"));
    assertThrows(IllegalArgumentException.class, () -> Text.encoded("\uDE00x"));
  }
}
