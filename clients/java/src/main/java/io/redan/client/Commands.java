package io.redan.client;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.stream.Stream;

/** Commands of the Redis API as they are sent, and which of them may be retried. */
final class Commands {
  /**
   * Commands that read, or that a request id makes run once. Others wait, as BLPOP does, or are
   * about one node, such as SHUTDOWN: never repeated when it is not known whether they were done.
   */
  private static final Set<String> DATA_COMMANDS =
      words(
          """
          APPEND BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COPY DBSIZE DECR DECRBY DEL DELEX DELIFEQ DIGEST DUMP
          ECHO EVAL EVALSHA EVALSHA_RO EVAL_RO EXISTS EXPIRE EXPIREAT EXPIRETIME FCALL FCALL_RO FLUSHALL FLUSHDB
          FT.AGGREGATE FT.ALIASADD FT.ALIASDEL FT.ALIASUPDATE FT.ALTER FT.CREATE FT.DROPINDEX FT.INFO FT.SEARCH
          FT.TAGVALS FT._LIST FUNCTION GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER
          GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GEOSEARCHSTORE GET GETBIT GETDEL GETEX GETRANGE GETSET HDEL
          HEXISTS HEXPIRE HEXPIREAT HEXPIRETIME HGET HGETALL HGETDEL HGETEX HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET
          HMSET HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSET HSETEX HSETNX HSTRLEN HTTL
          HVALS INCR INCRBY INCRBYFLOAT INCREX JSON.ARRAPPEND JSON.ARRINDEX JSON.ARRINSERT JSON.ARRLEN JSON.ARRPOP
          JSON.ARRTRIM JSON.CLEAR JSON.DEBUG JSON.DEL JSON.FORGET JSON.GET JSON.MERGE JSON.MGET JSON.MSET
          JSON.NUMINCRBY JSON.NUMMULTBY JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.SET JSON.STRAPPEND JSON.STRLEN
          JSON.TOGGLE JSON.TYPE KEYS LCS LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET
          LTRIM MGET MOVE MSET MSETEX MSETNX OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PFADD PFCOUNT PFDEBUG
          PFMERGE PFSELFTEST PING PSETEX PTTL PUBLISH PUBSUB RANDOMKEY RENAME RENAMENX RESTORE RPOP RPOPLPUSH RPUSH
          RPUSHX SADD SCAN SCARD SCRIPT SDIFF SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTER SINTERCARD
          SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE SORT SORT_RO SPOP SPUBLISH SRANDMEMBER SREM SSCAN STRLEN
          SUBSTR SUNION SUNIONSTORE SWAPDB TIME TOUCH TTL TYPE UNLINK XACK XACKDEL XADD XAUTOCLAIM XCFGSET XCLAIM
          XDEL XDELEX XGROUP XIDMPRECORD XINFO XLEN XNACK XPENDING XRANGE XREVRANGE XSETID XTRIM ZADD ZCARD ZCOUNT
          ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER
          ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE
          ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE
          """);

  /** Those among them that change nothing, whatever the outcome of the call. */
  private static final Set<String> READ_COMMANDS =
      words(
          """
          BITCOUNT BITFIELD_RO BITPOS DBSIZE DIGEST DUMP ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO
          FT.AGGREGATE FT.INFO FT.SEARCH FT.TAGVALS FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO
          GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME
          HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS JSON.ARRINDEX JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET
          JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.STRLEN JSON.TYPE KEYS LCS LINDEX LLEN LPOS LRANGE MGET OBJECT
          PEXPIRETIME PFCOUNT PFSELFTEST PING PTTL PUBSUB RANDOMKEY SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER
          SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUBSTR SUNION TIME TOUCH TTL TYPE XINFO XLEN XPENDING
          XRANGE XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX
          ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
          """);

  private Commands() {}

  private static Set<String> words(String text) {
    return Set.of(text.strip().split("\\s+"));
  }

  static boolean isData(List<ByteString> command) {
    return DATA_COMMANDS.contains(name(command));
  }

  static boolean onlyReads(List<ByteString> command) {
    return READ_COMMANDS.contains(name(command));
  }

  private static String name(List<ByteString> command) {
    return command.get(0).toStringUtf8().toUpperCase(Locale.ROOT);
  }

  /** Returns the name of a command and its arguments as bytes. */
  static List<ByteString> encoded(Object... words) {
    if (words.length == 0) {
      throw new IllegalArgumentException("a command has at least a name");
    }
    return Arrays.stream(words).map(Commands::encoded).toList();
  }

  /** Returns the command that stores a string. */
  static Object[] set(String key, ByteString value, SetOption... options) {
    var words = new ArrayList<Object>(List.of("SET", key, value));
    for (var option : options) {
      if (option instanceof Expiry expiry) {
        words.addAll(expiry.words());
      } else if (option instanceof SetCondition condition) {
        words.add(condition.word);
      }
    }
    return words.toArray();
  }

  /** Returns a command that has only names as its arguments. */
  static Object[] with(String name, String... names) {
    return Stream.concat(Stream.of(name), Arrays.stream(names)).toArray();
  }

  private static ByteString encoded(Object word) {
    if (word instanceof String text) {
      return Text.encoded(text);
    }
    if (word instanceof byte[] bytes) {
      return ByteString.copyFrom(bytes);
    }
    if (word instanceof ByteString bytes) {
      return bytes;
    }
    if (word instanceof Number number) {
      return ByteString.copyFromUtf8(number.toString());
    }
    var type = word == null ? "null" : word.getClass().getName();
    throw new IllegalArgumentException(
        type + " is neither String, byte[], ByteString nor a number");
  }
}
