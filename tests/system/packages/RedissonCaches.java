import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.redisson.Redisson;
import org.redisson.api.RMapCacheNative;
import org.redisson.api.listener.MapExpiredListener;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.RedisException;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/**
 * Redisson's RMapCacheNative, a map whose entries are hash fields that expire.
 *
 * <p>Started with the host and the port of a node. Prints {@code round} after each round and works until its standard
 * input ends. Entries with a short TTL must expire, and not early. All others must stay, with the TTL that they were given.
 */
public final class RedissonCaches {
  private static final Duration SHORT = Duration.ofMillis(500);
  private static final Duration LONG = Duration.ofHours(1);
  private static final long WAIT_MS = 60_000;

  /** The entries that must stay, and whether each has a TTL. */
  private static final Map<String, Boolean> kept = new HashMap<>();

  public static void main(String[] arguments) throws Exception {
    // Redisson's threads would keep the program alive.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    var config = new Config();
    config.useSingleServer()
        .setAddress("redis://" + arguments[0] + ":" + arguments[1])
        .setConnectionMinimumIdleSize(2)
        .setTimeout((int) WAIT_MS)
        .setRetryAttempts(0);
    var client = Redisson.create(config);
    client.getRedisNodes(RedisNodes.SINGLE).getInstance().setConfig("notify-keyspace-events", "Eh");
    RMapCacheNative<String, String> cache = client.getMapCacheNative("cache", StringCodec.INSTANCE);
    Set<String> notified = ConcurrentHashMap.newKeySet();
    cache.addListener((MapExpiredListener) (name, field) -> notified.add(name));

    var isOver = new AtomicBoolean();
    var waiting = new Thread(() -> {
      try {
        while (System.in.read() >= 0) { }
      } catch (java.io.IOException ended) {
        // The same as its end.
      }
      isOver.set(true);
    });
    waiting.setDaemon(true);
    waiting.start();

    int rounds = 0;
    int unknown = 0;
    while (!isOver.get()) {
      try {
        notified.clear();
        round(cache, "round" + rounds++);
        await(() -> notified.contains("cache"), "the listener was not called");
        System.out.println("round");
      } catch (RedisException error) {
        if (!String.valueOf(error).contains("UNKNOWN")) {
          throw error;
        }
        unknown++;
      }
    }
    kept.forEach((name, hasTtl) -> {
      check(name.equals(cache.get(name)), name + " is lost");
      long left = cache.remainTimeToLive(name);
      check(hasTtl ? left > 0 && left <= LONG.toMillis() : left == -1, name + " has a TTL of " + left);
    });
    System.out.println("Redisson: " + rounds + " rounds, " + unknown + " with an unknown outcome");
    System.exit(0);
  }

  private static void round(RMapCacheNative<String, String> cache, String prefix) throws InterruptedException {
    String longLived = prefix + " long", persisted = prefix + " persisted", shortLived = prefix + " short";
    check(cache.put(longLived, longLived, LONG) == null, "a new entry has a previous value");
    kept.put(longLived, true);
    check(longLived.equals(cache.putIfAbsent(longLived, "other", SHORT)), "putIfAbsent replaces an entry");
    cache.fastPut(persisted, persisted, LONG);
    check(Boolean.TRUE.equals(cache.clearExpire(persisted)), "an entry had no TTL to clear");
    kept.put(persisted, false);

    // Wall-clock time, which the nodes' deadlines are in.
    long began = System.currentTimeMillis();
    cache.put(shortLived, "a", SHORT);
    cache.fastPut(prefix + " shortened", "b", LONG);
    check(cache.expireEntry(prefix + " shortened", SHORT), "an entry takes no TTL");
    await(() -> !cache.containsKey(shortLived), "an entry does not expire");
    check(System.currentTimeMillis() >= began + SHORT.toMillis(), "an entry expired early");
    await(() -> !cache.readAllKeySet().contains(prefix + " shortened"), "a shortened entry does not expire");
  }

  private static void await(BooleanSupplier holds, String complaint) throws InterruptedException {
    long deadline = System.currentTimeMillis() + WAIT_MS;
    while (!holds.getAsBoolean()) {
      check(System.currentTimeMillis() < deadline, complaint);
      Thread.sleep(20);
    }
  }

  private static void check(boolean holds, String complaint) {
    if (!holds) {
      System.err.println(complaint);
      System.exit(1);
    }
  }
}
