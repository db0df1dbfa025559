package io.redan.client;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.StreamObserver;
import io.redan.kv.v1.Command;
import io.redan.kv.v1.IncrementRequest;
import io.redan.kv.v1.KVServiceGrpc;
import io.redan.kv.v1.KVServiceGrpc.KVServiceBlockingStub;
import io.redan.kv.v1.PipelineRequest;
import io.redan.kv.v1.PipelineResponse;
import io.redan.kv.v1.SetRequest;
import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.BiFunction;

/**
 * Writes for some time and prints what was acknowledged, for tests that break nodes meanwhile.
 *
 * <p>Usage: Soak [--bare] HOST:PORT,HOST:PORT,… SECONDS NAME. The password is in REDAN_PASSWORD, if
 * there is one. With --bare it uses the generated stubs alone, and repeats by itself. What it
 * prints is said in clients/tests/soaks.py.
 */
public final class Soak {
  private static final int PIPED = 5;
  private static final Duration PATIENCE = Duration.ofSeconds(100);

  private Soak() {}

  /** What is tried out. */
  private interface Writer {
    void set(String key, String value);

    long increment(String key);

    List<Long> pipeline(String key);
  }

  public static void main(String... args) throws IOException {
    var isBare = args[0].equals("--bare");
    var rest = isBare ? Arrays.copyOfRange(args, 1, args.length) : args;
    var password = System.getenv().getOrDefault("REDAN_PASSWORD", "");
    var using = isBare ? new Bare(rest[0], password) : new Thin(rest[0]);
    var ends = System.nanoTime() + (long) (Double.parseDouble(rest[1]) * 1e9);
    for (var number = 1; System.nanoTime() - ends < 0; number++) {
      try {
        once(using, rest[2], number);
      } catch (RuntimeException failure) {
        say("failed", failure.toString().replace('\n', ' '));
      }
    }
    System.exit(0);
  }

  private static void once(Writer using, String name, int number) {
    var key = name + ":" + number;
    using.set(key, Integer.toString(number));
    say("set", key);
    say("incr", name + ":counter", using.increment(name + ":counter"));
    for (var value : using.pipeline(name + ":piped")) {
      say("pipe", name + ":piped", value);
    }
  }

  private static void say(Object... words) {
    System.out.println(String.join(" ", Arrays.stream(words).map(Object::toString).toList()));
  }

  /** The client. */
  private static final class Thin implements Writer {
    private final RedanClient<String> client;

    Thin(String addresses) throws IOException {
      client = Environment.clientAt(addresses);
    }

    @Override
    public void set(String key, String value) {
      client.set(key, value);
    }

    @Override
    public long increment(String key) {
      return client.increment(key);
    }

    @Override
    public List<Long> pipeline(String key) {
      var pipeline = client.pipeline();
      for (var at = 0; at < PIPED; at++) {
        pipeline.increment(key, 1);
      }
      return pipeline.execute().stream().map(Reply::integer).toList();
    }
  }

  /**
   * The generated stubs, one of a node; a write goes to the next node until one takes it, with the
   * same request id.
   */
  private static final class Bare implements Writer {
    private final List<KVServiceBlockingStub> stubs;
    private int at;

    Bare(String addresses, String password) {
      var headers = new Metadata();
      if (!password.isEmpty()) {
        headers.put(
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER),
            "Bearer " + password);
      }
      stubs =
          Arrays.stream(addresses.split(","))
              .map(address -> ManagedChannelBuilder.forTarget(address).usePlaintext())
              .map(
                  builder ->
                      builder.intercept(MetadataUtils.newAttachHeadersInterceptor(headers)).build())
              .map(KVServiceGrpc::newBlockingStub)
              .toList();
    }

    private <T> T repeat(BiFunction<KVServiceBlockingStub, String, T> call) {
      var id = UUID.randomUUID().toString();
      var ends = System.nanoTime() + PATIENCE.toNanos();
      while (true) {
        try {
          return call.apply(stubs.get(at).withDeadlineAfter(2, TimeUnit.SECONDS), id);
        } catch (RuntimeException failure) {
          if (System.nanoTime() - ends > 0) {
            throw failure;
          }
          at = (at + 1) % stubs.size();
          CompletableFuture.runAsync(
                  () -> {}, CompletableFuture.delayedExecutor(20, TimeUnit.MILLISECONDS))
              .join();
        }
      }
    }

    @Override
    public void set(String key, String value) {
      var request =
          SetRequest.newBuilder()
              .setKey(ByteString.copyFromUtf8(key))
              .setValue(ByteString.copyFromUtf8(value));
      repeat((stub, id) -> stub.set(request.setRequestId(id).build()));
    }

    @Override
    public long increment(String key) {
      var request = IncrementRequest.newBuilder().setKey(ByteString.copyFromUtf8(key));
      return repeat((stub, id) -> stub.increment(request.setRequestId(id).build())).getValue();
    }

    @Override
    public List<Long> pipeline(String key) {
      return repeat(
          (stub, id) -> {
            var request = PipelineRequest.newBuilder();
            for (var number = 0; number < PIPED; number++) {
              request.addCommands(
                  Command.newBuilder()
                      .addArgs(ByteString.copyFromUtf8("INCR"))
                      .addArgs(ByteString.copyFromUtf8(key))
                      .setRequestId(id + "-" + number));
            }
            var answer = new CompletableFuture<PipelineResponse>();
            var requests =
                KVServiceGrpc.newStub(stub.getChannel())
                    .withDeadlineAfter(2, TimeUnit.SECONDS)
                    .pipeline(new First(answer));
            requests.onNext(request.build());
            requests.onCompleted();
            return answer.join().getValuesList().stream()
                .map(value -> new Reply(value).integer())
                .toList();
          });
    }
  }

  /** Passes the first response on. */
  private record First(CompletableFuture<PipelineResponse> to)
      implements StreamObserver<PipelineResponse> {
    @Override
    public void onNext(PipelineResponse response) {
      to.complete(response);
    }

    @Override
    public void onError(Throwable failure) {
      to.completeExceptionally(failure);
    }

    @Override
    public void onCompleted() {
      to.completeExceptionally(new IllegalStateException("there was no response"));
    }
  }
}
