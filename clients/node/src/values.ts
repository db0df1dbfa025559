// Commands and replies as JavaScript has them.

import { randomUUID } from 'node:crypto';

import { errorOfCommand, RedanError } from './errors.js';
import type { Value__Output } from './generated/redan/kv/v1/Value.js';

/** A key or a string; a JavaScript string is sent as UTF-8. */
export type Text = string | Uint8Array;
/** An argument of a command; numbers are sent as decimal text. */
export type Argument = Text | number | bigint;
/** A reply of a command. Integers are bigint, since they have 64 bits; a status such as OK is a string, other text a Buffer. */
export type Reply = null | string | Buffer | bigint | number | boolean | Reply[] | Map<Reply, Reply> | RedanError;

/** Commands that read, or that a request id makes run once. Others wait, as BLPOP does, or are about one node, such
 * as SHUTDOWN: they are never repeated when it is not known whether they were done. */
const DATA_COMMANDS = new Set(
  `APPEND BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COPY DBSIZE DECR DECRBY DEL DELEX DELIFEQ DIGEST DUMP ECHO EVAL
  EVALSHA EVALSHA_RO EVAL_RO EXISTS EXPIRE EXPIREAT EXPIRETIME FCALL FCALL_RO FLUSHALL FLUSHDB FT.AGGREGATE
  FT.ALIASADD FT.ALIASDEL FT.ALIASUPDATE FT.ALTER FT.CREATE FT.DROPINDEX FT.INFO FT.SEARCH FT.TAGVALS FT._LIST
  FUNCTION GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH
  GEOSEARCHSTORE GET GETBIT GETDEL GETEX GETRANGE GETSET HDEL HEXISTS HEXPIRE HEXPIREAT HEXPIRETIME HGET HGETALL
  HGETDEL HGETEX HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL
  HRANDFIELD HSCAN HSET HSETEX HSETNX HSTRLEN HTTL HVALS INCR INCRBY INCRBYFLOAT INCREX JSON.ARRAPPEND JSON.ARRINDEX
  JSON.ARRINSERT JSON.ARRLEN JSON.ARRPOP JSON.ARRTRIM JSON.CLEAR JSON.DEBUG JSON.DEL JSON.FORGET JSON.GET JSON.MERGE
  JSON.MGET JSON.MSET JSON.NUMINCRBY JSON.NUMMULTBY JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.SET JSON.STRAPPEND
  JSON.STRLEN JSON.TOGGLE JSON.TYPE KEYS LCS LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET
  LTRIM MGET MOVE MSET MSETEX MSETNX OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PFADD PFCOUNT PFDEBUG PFMERGE
  PFSELFTEST PING PSETEX PTTL PUBLISH PUBSUB RANDOMKEY RENAME RENAMENX RESTORE RPOP RPOPLPUSH RPUSH RPUSHX SADD SCAN
  SCARD SCRIPT SDIFF SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTER SINTERCARD SINTERSTORE SISMEMBER SMEMBERS
  SMISMEMBER SMOVE SORT SORT_RO SPOP SPUBLISH SRANDMEMBER SREM SSCAN STRLEN SUBSTR SUNION SUNIONSTORE SWAPDB TIME
  TOUCH TTL TYPE UNLINK XACK XACKDEL XADD XAUTOCLAIM XCFGSET XCLAIM XDEL XDELEX XGROUP XIDMPRECORD XINFO XLEN XNACK
  XPENDING XRANGE XREVRANGE XSETID XTRIM ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE
  ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM
  ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE
  ZUNION ZUNIONSTORE`.split(/\s+/),
);

/** Return whether sending a command twice, with its request id, is the same as once. */
export function isDataCommand(words: readonly Buffer[]): boolean {
  return words[0] !== undefined && DATA_COMMANDS.has(words[0].toString('latin1').toUpperCase());
}

/** Those among them that change nothing, whatever the outcome of the call. */
const READ_COMMANDS = new Set(
  `BITCOUNT BITFIELD_RO BITPOS DBSIZE DIGEST DUMP ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO FT.AGGREGATE
  FT.INFO FT.SEARCH FT.TAGVALS FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET
  GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL
  HVALS JSON.ARRINDEX JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.STRLEN
  JSON.TYPE KEYS LCS LINDEX LLEN LPOS LRANGE MGET OBJECT PEXPIRETIME PFCOUNT PFSELFTEST PING PTTL PUBSUB RANDOMKEY
  SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUBSTR SUNION
  TIME TOUCH TTL TYPE XINFO XLEN XPENDING XRANGE XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE
  ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE
  ZUNION`.split(/\s+/),
);

/** Return whether a command changes nothing. */
export function onlyReads(words: readonly Buffer[]): boolean {
  return words[0] !== undefined && READ_COMMANDS.has(words[0].toString('latin1').toUpperCase());
}

/** Return a new identity of a write. */
export function newId(): string {
  return randomUUID();
}

/** Return the bytes of an argument. A string is always text: protobufjs would take it for base64. */
export function encoded(argument: Argument): Buffer {
  if (typeof argument === 'string') return Buffer.from(argument, 'utf8');
  if (argument instanceof Uint8Array) return Buffer.from(argument.buffer, argument.byteOffset, argument.byteLength);
  if (typeof argument === 'bigint' || (typeof argument === 'number' && Number.isFinite(argument))) {
    return Buffer.from(String(argument), 'utf8');
  }
  throw new TypeError(`${String(argument)} is neither text nor a finite number`);
}

/** Return a reply; an error is returned and not thrown. */
export function replyOf(value: Value__Output | null): Reply {
  switch (value?.kind) {
    case 'status':
      return value.status ?? '';
    case 'bulk':
      return value.bulk ?? Buffer.alloc(0);
    case 'integer':
      return BigInt(value.integer ?? 0);
    case 'double':
      return value.double ?? 0;
    case 'boolean':
      return value.boolean ?? false;
    case 'array':
      return (value.array?.values ?? []).map(replyOf);
    case 'set':
      return (value.set?.values ?? []).map(replyOf);
    case 'map':
      return new Map((value.map?.entries ?? []).map((entry) => [replyOf(entry.key), replyOf(entry.value)]));
    case 'error':
      return value.error ? errorOfCommand(value.error) : null;
    case 'verbatim':
      return value.verbatim?.text ?? Buffer.alloc(0);
    default:
      return null;
  }
}

/** Return a time to live, in ms, as a Duration. */
export function duration(milliseconds: number): { seconds: string; nanos: number } {
  const whole = Math.ceil(milliseconds);
  if (!(whole > 0) || !Number.isSafeInteger(whole)) {
    throw new RangeError(`a time to live of ${milliseconds} ms is not possible`);
  }
  return { seconds: String(Math.floor(whole / 1000)), nanos: (whole % 1000) * 1_000_000 };
}

/** Return a time as a Timestamp. */
export function timestamp(at: Date): { seconds: string; nanos: number } {
  const whole = at.getTime();
  if (Number.isNaN(whole)) throw new RangeError('the time is not valid');
  const seconds = Math.floor(whole / 1000);
  return { seconds: String(seconds), nanos: (whole - seconds * 1000) * 1_000_000 };
}

/** Return a Duration in ms. */
export function milliseconds(time: { seconds: string; nanos: number } | null): number {
  return time === null ? 0 : Number(time.seconds) * 1000 + time.nanos / 1e6;
}
