package io.redan.client;

import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannelBuilder;
import io.grpc.TlsChannelCredentials;

/** Plain text or TLS. An empty server name stands for the host of each address. */
record Transport(ChannelCredentials credentials, String serverName) {
  static final Transport PLAIN = new Transport(InsecureChannelCredentials.create(), "");

  /** Returns TLS, or throws IllegalArgumentException for settings that cannot be used. */
  static Transport tls(ChannelCredentials credentials, String serverName) {
    if (!(credentials instanceof TlsChannelCredentials)) {
      throw new IllegalArgumentException("tls takes TlsChannelCredentials");
    }
    var transport = new Transport(credentials, serverName);
    try {
      transport.builderFor("localhost"); // parses the certificates, and connects nothing
    } catch (RuntimeException unusable) {
      throw new IllegalArgumentException(
          "the TLS settings cannot be used (files must be PEM, keys PKCS #8): "
              + unusable.getMessage(),
          unusable);
    }
    return transport;
  }

  ManagedChannelBuilder<?> builderFor(String address) {
    var builder = Grpc.newChannelBuilder("dns:///" + address, credentials);
    return serverName.isEmpty() ? builder : builder.overrideAuthority(serverName);
  }
}
