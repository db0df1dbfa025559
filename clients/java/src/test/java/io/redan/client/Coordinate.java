package io.redan.client;

import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;

/**
 * Watches, and takes a lock again and again, for tests that break nodes meanwhile.
 *
 * <p>Usage: Coordinate HOST:PORT,HOST:PORT,… SECONDS NAME. The password is in REDAN_PASSWORD, if
 * there is one. What it prints is said in clients/tests/soaks.py.
 */
public final class Coordinate {
  private Coordinate() {}

  public static void main(String... args) throws IOException {
    var name = args[2];
    var client = Environment.clientAt(args[0]);
    new Thread(() -> watch(client, name)).start();
    var ends = System.nanoTime() + (long) (Double.parseDouble(args[1]) * 1e9);
    while (System.nanoTime() - ends < 0) {
      try (var lock = client.lock("soak", Duration.ofSeconds(20))) {
        var result =
            client
                .transaction()
                .expectLock("soak", lock.token())
                .success("RPUSH", "soak:tokens", lock.token())
                .success("INCRBY", name + ":counter", 1)
                .execute();
        say("lock", lock.token(), result.isSuccess() ? result.replies().get(1) : "lost");
      } catch (RedanException failure) {
        say("failed", failure.toString().replace('\n', ' '));
      }
    }
    System.exit(0);
  }

  /** Tells of all changes of the keys of this program. */
  private static void watch(RedanClient<String> client, String name) {
    try (var changes = client.watch(KeyRange.prefix(name + ":"))) {
      say("watching");
      for (var change : changes) {
        say("event", change.key(), change.value().orElse(""));
      }
    } catch (RedanException failure) {
      say("failed", failure.toString().replace('\n', ' '));
    }
  }

  private static void say(Object... words) {
    System.out.println(String.join(" ", Arrays.stream(words).map(Object::toString).toList()));
  }
}
