//! Commands of the Redis API, and what they reply.

use std::{collections::HashSet, sync::LazyLock};

use bytes::Bytes;

use crate::{
    error::Error,
    policy::Repetition,
    stubs::kv::{self, value::Kind},
};

/// Commands that read, or that a request id makes run once. Others wait, as BLPOP does, or are about one node, such as
/// SHUTDOWN: they are never repeated when it is not known whether they were done.
const DATA_COMMANDS: &str = "
    APPEND BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COPY DBSIZE DECR DECRBY DEL DELEX DELIFEQ DIGEST DUMP ECHO
    EVAL EVALSHA EVALSHA_RO EVAL_RO EXISTS EXPIRE EXPIREAT EXPIRETIME FCALL FCALL_RO FLUSHALL FLUSHDB FT.AGGREGATE
    FT.ALIASADD FT.ALIASDEL FT.ALIASUPDATE FT.ALTER FT.CREATE FT.DROPINDEX FT.INFO FT.SEARCH FT.TAGVALS FT._LIST
    FUNCTION GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH
    GEOSEARCHSTORE GET GETBIT GETDEL GETEX GETRANGE GETSET HDEL HEXISTS HEXPIRE HEXPIREAT HEXPIRETIME HGET HGETALL
    HGETDEL HGETEX HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL
    HRANDFIELD HSCAN HSET HSETEX HSETNX HSTRLEN HTTL HVALS INCR INCRBY INCRBYFLOAT INCREX JSON.ARRAPPEND
    JSON.ARRINDEX JSON.ARRINSERT JSON.ARRLEN JSON.ARRPOP JSON.ARRTRIM JSON.CLEAR JSON.DEBUG JSON.DEL JSON.FORGET
    JSON.GET JSON.MERGE JSON.MGET JSON.MSET JSON.NUMINCRBY JSON.NUMMULTBY JSON.OBJKEYS JSON.OBJLEN JSON.RESP
    JSON.SET JSON.STRAPPEND JSON.STRLEN JSON.TOGGLE JSON.TYPE KEYS LCS LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS
    LPUSH LPUSHX LRANGE LREM LSET LTRIM MGET MOVE MSET MSETEX MSETNX OBJECT PERSIST PEXPIRE PEXPIREAT PEXPIRETIME
    PFADD PFCOUNT PFDEBUG PFMERGE PFSELFTEST PING PSETEX PTTL PUBLISH PUBSUB RANDOMKEY RENAME RENAMENX RESTORE RPOP
    RPOPLPUSH RPUSH RPUSHX SADD SCAN SCARD SCRIPT SDIFF SDIFFSTORE SET SETBIT SETEX SETNX SETRANGE SINTER SINTERCARD
    SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE SORT SORT_RO SPOP SPUBLISH SRANDMEMBER SREM SSCAN STRLEN SUBSTR
    SUNION SUNIONSTORE SWAPDB TIME TOUCH TTL TYPE UNLINK XACK XACKDEL XADD XAUTOCLAIM XCFGSET XCLAIM XDEL XDELEX
    XGROUP XIDMPRECORD XINFO XLEN XNACK XPENDING XRANGE XREVRANGE XSETID XTRIM ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE
    ZINCRBY ZINTER ZINTERCARD ZINTERSTORE ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX
    ZRANGEBYSCORE ZRANGESTORE ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX
    ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE
";

/// Those among them that change nothing, whatever the outcome of the call.
const READ_COMMANDS: &str = "
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DIGEST DUMP ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO FT.AGGREGATE
    FT.INFO FT.SEARCH FT.TAGVALS FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET
    GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN
    HTTL HVALS JSON.ARRINDEX JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP
    JSON.STRLEN JSON.TYPE KEYS LCS LINDEX LLEN LPOS LRANGE MGET OBJECT PEXPIRETIME PFCOUNT PFSELFTEST PING PTTL
    PUBSUB RANDOMKEY SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN
    STRLEN SUBSTR SUNION TIME TOUCH TTL TYPE XINFO XLEN XPENDING XRANGE XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER
    ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX
    ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
";

static DATA: LazyLock<HashSet<&str>> = LazyLock::new(|| DATA_COMMANDS.split_whitespace().collect());
static READS: LazyLock<HashSet<&str>> = LazyLock::new(|| READ_COMMANDS.split_whitespace().collect());

/// A command: its name, then its arguments.
///
/// An array whose elements have the same type converts into a command: `client.execute(["APPEND", "greeting", "!"])`.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    pub(crate) args: Vec<Bytes>,
}

impl Command {
    /// Begins a command with its name.
    pub fn new(name: &str) -> Self {
        Self::from([name])
    }

    /// Adds an argument.
    pub fn arg(mut self, value: impl Into<Vec<u8>>) -> Self {
        self.args.push(encoded(value));
        self
    }

    /// Adds an argument that is formatted with `to_string`, such as a number.
    pub fn text(self, value: impl ToString) -> Self {
        self.arg(value.to_string())
    }

    /// Adds several arguments.
    pub fn args(mut self, values: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Self {
        self.args.extend(values.into_iter().map(encoded));
        self
    }

    /// Tells what it means to run the command again.
    pub(crate) fn repetition(&self) -> Repetition {
        let name = self.args.first().map(|name| String::from_utf8_lossy(name).to_ascii_uppercase()).unwrap_or_default();
        match name.as_str() {
            name if READS.contains(name) => Repetition::Reads,
            name if DATA.contains(name) => Repetition::Identified,
            _ => Repetition::Doubles,
        }
    }
}

impl<I: IntoIterator<Item: Into<Vec<u8>>>> From<I> for Command {
    fn from(words: I) -> Self {
        Self { args: encoded_all(words) }
    }
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// A null reply, such as for a key or member that does not exist.
    Null,
    /// A status reply (simple string), such as `OK`.
    Status(String),
    /// A bulk string.
    Bytes(Bytes),
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Double(f64),
    /// A boolean.
    Boolean(bool),
    /// An array.
    Array(Vec<Value>),
    /// An unordered set.
    Set(Vec<Value>),
    /// A map, as key-value pairs.
    Map(Vec<(Value, Value)>),
    /// An error nested in a reply, such as one element of an array.
    Error(Error),
}

impl Value {
    /// Returns the number, if the reply is an integer.
    pub fn integer(&self) -> Option<i64> {
        if let Self::Integer(number) = self { Some(*number) } else { None }
    }

    /// Returns the bytes, if the reply is a bulk string.
    pub fn bytes(&self) -> Option<&Bytes> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns the reply of one command, which may have failed.
    pub(crate) fn result(value: kv::Value) -> Result<Self, Error> {
        match Self::from(value) {
            Self::Error(error) => Err(error),
            reply => Ok(reply),
        }
    }
}

impl From<kv::Value> for Value {
    fn from(value: kv::Value) -> Self {
        let all = |values: kv::ArrayValue| values.values.into_iter().map(Self::from).collect();
        match value.kind {
            None | Some(Kind::Null(_)) => Self::Null,
            Some(Kind::Status(word)) => Self::Status(word),
            Some(Kind::Bulk(bytes)) => Self::Bytes(bytes),
            Some(Kind::Integer(number)) => Self::Integer(number),
            Some(Kind::Double(number)) => Self::Double(number),
            Some(Kind::Boolean(is)) => Self::Boolean(is),
            Some(Kind::Array(values)) => Self::Array(all(values)),
            Some(Kind::Set(values)) => Self::Set(all(values)),
            Some(Kind::Map(map)) => Self::Map(map.entries.into_iter().map(pair).collect()),
            Some(Kind::Error(error)) => Self::Error(Error::of_command(error)),
            Some(Kind::Verbatim(verbatim)) => Self::Bytes(verbatim.text),
        }
    }
}

fn pair(entry: kv::MapEntry) -> (Value, Value) {
    (entry.key.unwrap_or_default().into(), entry.value.unwrap_or_default().into())
}

/// Returns what is sent of a key, a value or an argument.
pub(crate) fn encoded(value: impl Into<Vec<u8>>) -> Bytes {
    Bytes::from(value.into())
}

/// Returns what is sent of several.
pub(crate) fn encoded_all(values: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Vec<Bytes> {
    values.into_iter().map(encoded).collect()
}
