package io.redan.client;

import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.time.Duration;

/** Reads the variables that tell test programs how to connect: see clients/tests/soaks.py. */
final class Environment {
  private Environment() {}

  static RedanClient<String> clientAt(String addresses) throws IOException {
    var given = System.getenv();
    var timeout = Duration.ofSeconds(Long.parseLong(given.getOrDefault("REDAN_TIMEOUT", "100")));
    var attemptSeconds = Long.parseLong(given.getOrDefault("REDAN_ATTEMPT_TIMEOUT", "2"));
    var builder =
        RedanClient.builder(addresses)
            .user(given.getOrDefault("REDAN_USER", ""))
            .password(given.getOrDefault("REDAN_PASSWORD", ""))
            .timeout(timeout, Duration.ofSeconds(attemptSeconds));
    if (given.containsKey("REDAN_CACERT")) {
      var tls = TlsChannelCredentials.newBuilder();
      tls.trustManager(new File(given.get("REDAN_CACERT")));
      if (given.containsKey("REDAN_CERT")) {
        tls.keyManager(new File(given.get("REDAN_CERT")), new File(given.get("REDAN_KEY")));
      }
      builder.tls(tls.build(), given.getOrDefault("REDAN_SERVER_NAME", ""));
    }
    return builder.build();
  }
}
