import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import redis.clients.jedis.DefaultJedisClientConfig;

/**
 * The Java clients of docs/guides/connect.md. tests/system/test_connect.py describes the arguments, input and output.
 *
 * <p>Each library has a class of its own, so that Lettuce also runs without the jars of the others.
 */
public final class Clients {
  interface Counter {
    long increment(String key);
  }

  private static final Map<String, Counter> CONNECTED = new ConcurrentHashMap<>();
  private static String password;
  private static String host;
  private static int port;
  private static List<URI> nodes;

  /** A pipeline increments eight keys of different slots, and its result is their common value. */
  private static List<String> keysOf(String key) {
    return IntStream.range(0, 8).mapToObj(number -> key + ":" + number).toList();
  }

  private static long common(List<Long> values) {
    if (values.stream().distinct().count() != 1) {
      throw new IllegalStateException(values.toString());
    }
    return values.get(0);
  }

  static final class WithJedis {
    static Counter connect() {
      // begin snippet
      var config = DefaultJedisClientConfig.builder()
          .password(password)
          .connectionTimeoutMillis(2000)
          .socketTimeoutMillis(5000)
          .build();
      var client = redis.clients.jedis.RedisClient.builder().hostAndPort(host, port).clientConfig(config).build();
      // end snippet
      return client::incr;
    }

    /** Like the other "shards" clients, it has the defaults but for timeouts: tests/system/test_shard_clients.py. */
    static Counter shards() {
      var config = DefaultJedisClientConfig.builder().timeoutMillis(60_000).build();
      var seeds = java.util.Set.of(new redis.clients.jedis.HostAndPort(host, port));
      return redis.clients.jedis.RedisClusterClient.builder().nodes(seeds).clientConfig(config).build()::incr;
    }
  }

  static final class WithLettuce {
    static SocketOptions socketOptions() {
      // begin snippet
      var socketOptions = SocketOptions.builder()
          .connectTimeout(Duration.ofSeconds(2))
          .tcpUserTimeout(SocketOptions.TcpUserTimeoutOptions.builder()
              .enable().tcpUserTimeout(Duration.ofSeconds(5)).build())
          .build();
      // end snippet
      return socketOptions;
    }

    static Counter connect(RedisURI uri) {
      var socketOptions = socketOptions();
      // begin snippet
      var client = RedisClient.create(uri);
      client.setOptions(ClientOptions.builder()
          .socketOptions(socketOptions)
          .disconnectedBehavior(ClientOptions.DisconnectedBehavior.REJECT_COMMANDS)
          .build());
      var commands = client.connect().sync();
      // end snippet
      return commands::incr;
    }

    static Counter standalone() {
      // begin snippet
      var uri = RedisURI.Builder.redis(host, port).withPassword(password).withTimeout(Duration.ofSeconds(5)).build();
      // end snippet
      return connect(uri);
    }

    /** With the default timeout of a minute, so that the command is still pending when the leader dies. */
    static Counter patient() {
      return connect(RedisURI.Builder.redis(host, port).withPassword(password).build());
    }

    static Counter defaults() {
      var uri = RedisURI.Builder.redis(host, port).withPassword(password).build();
      return RedisClient.create(uri).connect().sync()::incr;
    }

    static Counter shards() {
      return RedisClusterClient.create(RedisURI.create(host, port)).connect().sync()::incr;
    }

    static Counter pipelines() {
      var commands = RedisClusterClient.create(RedisURI.create(host, port)).connect().async();
      return key -> {
        var replies = keysOf(key).stream().map(commands::incr).toList();
        return common(replies.stream().map(reply -> reply.toCompletableFuture().join()).toList());
      };
    }

    static Counter sentinel() {
      // begin snippet
      var builder = RedisURI.builder().withSentinelMasterId("mymaster");
      for (var node : nodes) {
        builder.withSentinel(RedisURI.Builder.redis(node.getHost(), node.getPort()).withPassword(password).build());
      }
      var uri = builder.withPassword(password).withTimeout(Duration.ofSeconds(5)).build();
      // end snippet
      return connect(uri);
    }

    static Counter cluster() {
      var socketOptions = socketOptions();
      // begin snippet
      var client = RedisClusterClient.create(nodes.stream()
          .map(node -> RedisURI.Builder.redis(node.getHost(), node.getPort())
              .withPassword(password).withTimeout(Duration.ofSeconds(5)).build())
          .toList());
      client.setOptions(ClusterClientOptions.builder()
          .socketOptions(socketOptions)
          .disconnectedBehavior(ClientOptions.DisconnectedBehavior.REJECT_COMMANDS)
          .nodeFilter(node -> !node.is(RedisClusterNode.NodeFlag.FAIL))
          .topologyRefreshOptions(ClusterTopologyRefreshOptions.builder()
              .enablePeriodicRefresh(Duration.ofSeconds(2)).build())
          .build());
      var commands = client.connect().sync();
      // end snippet
      return commands::incr;
    }
  }

  static final class WithRedisson {
    static Counter shards() {
      var config = new Config();
      config.useClusterServers().addNodeAddress("redis://" + host + ":" + port).setConnectTimeout(60_000).setTimeout(60_000);
      return byScript(Redisson.create(config));
    }

    /** Redisson never repeats a plain INCR, but most of its objects are written by scripts. */
    static Counter byScript(RedissonClient client) {
      var source = "return redis.call('INCR', KEYS[1])";
      return key -> client.getScript()
          .<Long>eval(RScript.Mode.READ_WRITE, source, RScript.ReturnType.LONG, List.<Object>of(key));
    }

    static Counter connect() {
      // begin snippet
      var config = new Config().setPassword(password);
      config.useSingleServer()
          .setAddress("redis://" + host + ":" + port)
          .setConnectTimeout(2000)
          .setTimeout(5000)
          .setPingConnectionInterval(2000)
          .setRetryAttempts(0);
      var client = Redisson.create(config);
      // end snippet
      return byScript(client);
    }

    static Counter defaults() {
      var config = new Config().setPassword(password);
      config.useSingleServer().setAddress("redis://" + host + ":" + port);
      var client = Redisson.create(config);
      return byScript(client);
    }
  }

  private static Counter connect(String name) {
    return switch (name) {
      case "Jedis" -> WithJedis.connect();
      case "Jedis/shards" -> WithJedis.shards();
      case "Lettuce/shards" -> WithLettuce.shards();
      case "Lettuce/pipelines" -> WithLettuce.pipelines();
      case "Redisson/shards" -> WithRedisson.shards();
      case "Lettuce" -> WithLettuce.standalone();
      case "Lettuce-6" -> WithLettuce.patient();
      case "Lettuce/defaults" -> WithLettuce.defaults();
      case "Lettuce/sentinel" -> WithLettuce.sentinel();
      case "Lettuce/cluster", "Lettuce-6/cluster" -> WithLettuce.cluster();
      case "Redisson" -> WithRedisson.connect();
      case "Redisson/defaults" -> WithRedisson.defaults();
      default -> throw new IllegalArgumentException(name);
    };
  }

  private static void increment(String name, String key) {
    String result;
    try {
      if (!CONNECTED.containsKey(name)) {
        CONNECTED.put(name, connect(name));
      }
      result = Long.toString(CONNECTED.get(name).increment(key));
    } catch (RuntimeException error) {
      result = error.getClass().getSimpleName() + ": " + error.getMessage();
    }
    System.out.println(key + " " + result.replace('\n', ' '));
  }

  public static void main(String[] arguments) {
    password = arguments[0];
    var addresses = Arrays.stream(arguments).skip(1).map(address -> URI.create("redis://" + address)).toList();
    host = addresses.get(0).getHost();
    port = addresses.get(0).getPort();
    nodes = addresses.subList(1, addresses.size());
    new BufferedReader(new InputStreamReader(System.in)).lines()
        .map(line -> line.split(" "))
        .forEach(words -> new Thread(() -> increment(words[0], words[1])).start());
    System.exit(0);
  }
}
