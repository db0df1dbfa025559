package redan

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// dataCommands read, or a request id makes them run once. Others wait, as BLPOP does, or are about one node, such as
// SHUTDOWN: they are never repeated when it is not known whether they were done.
var dataCommands = wordsOf(`
	APPEND BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS COPY DBSIZE DECR DECRBY DEL DELEX DELIFEQ DIGEST DUMP ECHO EVAL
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
	ZUNION ZUNIONSTORE`)

// readCommands are those among them that change nothing, whatever the outcome of the call.
var readCommands = wordsOf(`
	BITCOUNT BITFIELD_RO BITPOS DBSIZE DIGEST DUMP ECHO EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO FT.AGGREGATE
	FT.INFO FT.SEARCH FT.TAGVALS FT._LIST GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT
	GETRANGE HEXISTS HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS
	JSON.ARRINDEX JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.STRLEN JSON.TYPE
	KEYS LCS LINDEX LLEN LPOS LRANGE MGET OBJECT PEXPIRETIME PFCOUNT PFSELFTEST PING PTTL PUBSUB RANDOMKEY SCAN SCARD
	SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUBSTR SUNION TIME TOUCH TTL
	TYPE XINFO XLEN XPENDING XRANGE XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE
	ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION`)

func wordsOf(names string) map[string]bool {
	found := map[string]bool{}
	for name := range strings.FieldsSeq(names) {
		found[name] = true
	}
	return found
}

func isDataCommand(name []byte) bool { return dataCommands[strings.ToUpper(string(name))] }
func onlyReads(name []byte) bool     { return readCommands[strings.ToUpper(string(name))] }

// Pair is one entry of a map reply.
type Pair struct{ Key, Value any }

// arguments returns the bytes of the arguments of a command.
func arguments(args []any) ([][]byte, error) {
	words := make([][]byte, len(args))
	for position, arg := range args {
		switch arg := arg.(type) {
		case string:
			words[position] = []byte(arg)
		case []byte:
			words[position] = arg
		case int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64:
			words[position] = fmt.Append(nil, arg)
		case float32:
			words[position] = strconv.AppendFloat(nil, float64(arg), 'g', -1, 32)
		case float64:
			words[position] = strconv.AppendFloat(nil, arg, 'g', -1, 64)
		default:
			return nil, fmt.Errorf("redan: argument %d is %T, and neither string, []byte nor a number", position, arg)
		}
	}
	return words, nil
}

// valueOf returns a reply as Go has it; an error is a *Error.
func valueOf(value *kvv1.Value) any {
	switch kind := value.GetKind().(type) {
	case *kvv1.Value_Status:
		return kind.Status
	case *kvv1.Value_Bulk:
		return kind.Bulk
	case *kvv1.Value_Integer:
		return kind.Integer
	case *kvv1.Value_Double:
		return kind.Double
	case *kvv1.Value_Boolean:
		return kind.Boolean
	case *kvv1.Value_Array:
		return valuesOf(kind.Array.GetValues())
	case *kvv1.Value_Set:
		return valuesOf(kind.Set.GetValues())
	case *kvv1.Value_Map:
		pairs := make([]Pair, len(kind.Map.GetEntries()))
		for position, entry := range kind.Map.GetEntries() {
			pairs[position] = Pair{valueOf(entry.GetKey()), valueOf(entry.GetValue())}
		}
		return pairs
	case *kvv1.Value_Error:
		return errorOfCommand(kind.Error)
	case *kvv1.Value_Verbatim:
		return kind.Verbatim.GetText()
	}
	return nil
}

func valuesOf(values []*kvv1.Value) []any {
	all := make([]any, len(values))
	for position, value := range values {
		all[position] = valueOf(value)
	}
	return all
}
