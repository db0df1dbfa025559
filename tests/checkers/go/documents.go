package main

// Documents: each write increments a number in all documents and hashes at once. A query for the highest number that
// any client has been told, or more, must find all keys of its index, with equal numbers. Shards have no indexes, so
// there the documents are only read by key.

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

var (
	documentKeys = []string{"{indexed}json:0", "{indexed}json:1", "{indexed}json:2"}
	hashKeys     = []string{"{indexed}hash:0", "{indexed}hash:1", "{indexed}hash:2"}
)

// With pcall, this is safe to repeat.
const createIndexesInLua = `
redis.pcall('FT.CREATE', 'json', 'ON', 'JSON', 'PREFIX', 1, '{indexed}json', 'SCHEMA', '$.n', 'AS', 'n', 'NUMERIC')
redis.pcall('FT.CREATE', 'hash', 'ON', 'HASH', 'PREFIX', 1, '{indexed}hash', 'SCHEMA', 'n', 'NUMERIC')`

const replaceAllInLua = `local n = redis.call('JSON.GET', KEYS[1], 'n') + 1
for i = 1, 3 do
  redis.call('JSON.SET', KEYS[i], '$', cjson.encode({n = n}))
  redis.call('HSET', KEYS[i + 3], 'n', n)
end
return {n}`

func documents() (int, string) {
	var setup, increments []command
	for i, key := range documentKeys {
		setup = append(setup, command{"JSON.SET", key, "$", `{"n":0}`, "NX"}, command{"HSETNX", hashKeys[i], "n", "0"})
		increments = append(increments, command{"JSON.NUMINCRBY", key, "n", "1"}, command{"HINCRBY", hashKeys[i], "n", "1"})
	}
	if !sharded {
		setup = append(setup, command{"EVAL", createIndexesInLua, "0"})
	}
	replace := []command{slices.Concat(command{"EVAL", replaceAllInLua, "6"}, documentKeys, hashKeys)}
	var lock sync.Mutex
	var highest, writes, reads atomic.Int64
	runClients("documents", 4, func(c *client) {
		c.insist(setup...)
		for c.next() {
			least, counter := highest.Load(), &reads
			var r reply
			var found []any
			count := len(documentKeys)
			if c.oneIn(3) {
				r = last(c.exchange(pick(c, replace, transaction(increments...))...))
				found = elements(r.value)
				least, counter, count = least+1, &writes, max(1, len(found))
			} else if sharded || c.oneIn(5) {
				r = c.call(slices.Concat(command{"JSON.MGET"}, documentKeys, command{"n"})...)
				found = elements(r.value)
			} else {
				r = c.call("FT.SEARCH", pick(c, "json", "hash"), fmt.Sprintf("@n:[%d +inf]", least), "RETURN", "1", "n")
				for i := 2; i < len(elements(r.value)); i += 2 {
					found = append(found, last(elements(elements(r.value)[i])))
				}
			}
			if !r.ok() {
				continue
			}
			counter.Add(1)
			if len(found) != count || slices.ContainsFunc(found, func(n any) bool { return number(n) != max(least, number(found[0])) }) {
				violation("stale or partial documents", "%v at %v, expected at least %d", r.value, r.received, least)
				continue
			}
			lock.Lock()
			highest.Store(max(highest.Load(), number(found[0])))
			lock.Unlock()
		}
	})
	return int(writes.Load() + reads.Load()), fmt.Sprintf("%d writes", writes.Load())
}
