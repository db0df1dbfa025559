package io.redan.client;

import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.InsecureChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import org.junit.jupiter.api.Test;

/** Settings that cannot be used. clients/tests/test_tls.py has the tests against real nodes. */
class TlsTest {
  private final RedanClient.Builder builder = RedanClient.builder("127.0.0.1");

  @Test
  void plaintextCredentialsAreRejectedAsTlsSettings() {
    var plain = InsecureChannelCredentials.create();
    assertThrows(IllegalArgumentException.class, () -> builder.tls(plain));
  }

  @Test
  void invalidCaCertificateIsRejectedWhenTheClientIsBuilt() throws IOException {
    var damaged = new ByteArrayInputStream(new byte[] {1, 2, 3});
    var tls = TlsChannelCredentials.newBuilder().trustManager(damaged).build();
    assertThrows(IllegalArgumentException.class, () -> builder.tls(tls));
  }
}
