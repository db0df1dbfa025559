package main

// Expiry: a key that somebody found expired never comes back, whatever the clocks do. While the clocks are right, a key
// also lives as long as it was told to and no longer, which is what a lock by SET NX PX rests on. The same holds for a field.

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The nodes count whole milliseconds.
	expiryTolerance = 5 * time.Millisecond
	recentKeys      = 12
)

type expiringKey struct {
	name        string
	isField     bool // whether the time to live is that of a hash's only field
	timeToLive  time.Duration
	set         reply
	seenExpired atomic.Bool
}

func expiry() (int, string) {
	var lock sync.Mutex
	var keys []*expiringKey
	var serial, reads, expired atomic.Int64
	runClients("expiry", 4, func(c *client) {
		for c.next() {
			lock.Lock()
			recent := keys[max(0, len(keys)-recentKeys):]
			lock.Unlock()
			if len(recent) > 0 && !c.oneIn(8) {
				if r := readExpiring(c, pick(c, recent...)); r.ok() {
					if reads.Add(1); r.value == nil {
						expired.Add(1)
					}
				}
				continue
			}
			key := &expiringKey{name: "expiring:" + decimal(serial.Add(1))}
			key.timeToLive = pick[time.Duration](c, 50, 150, 500, 1500) * time.Millisecond
			key.isField = hasRedis8 && c.oneIn(3)
			if key.set = setExpiring(c, key); key.set.ok() {
				lock.Lock()
				keys = append(keys, key)
				lock.Unlock()
			}
		}
	})
	return int(reads.Load()), fmt.Sprintf("%d keys, %d reads found one expired", len(keys), expired.Load())
}

func setExpiring(c *client, key *expiringKey) reply {
	ms := decimal(key.timeToLive.Milliseconds())
	switch {
	case !key.isField:
		return c.call("SET", key.name, "alive", "NX", "PX", ms)
	case c.oneIn(2):
		return c.call("HSETEX", key.name, "FNX", "PX", ms, "FIELDS", "1", "field", "alive")
	}
	expire := command{"HPEXPIRE", key.name, ms, "FIELDS", "1", "field"}
	return last(c.exchange(transaction(command{"HSET", key.name, "field", "alive"}, expire)...))
}

func readExpiring(c *client, key *expiringKey) reply {
	wasExpired := key.seenExpired.Load()
	read := command{"GET", key.name}
	if key.isField {
		read = command{"HGET", key.name, "field"}
	}
	r := c.call(read...)
	if !r.ok() {
		return r
	}
	kind := ""
	if r.value == nil {
		key.seenExpired.Store(true)
		if clocksAreRight && r.received < key.set.sent+key.timeToLive-expiryTolerance {
			kind = "key expired early"
		}
	} else if wasExpired {
		kind = "expired key came back"
	} else if clocksAreRight && r.sent > key.set.received+key.timeToLive+expiryTolerance {
		kind = "key expired late"
	}
	if kind != "" {
		violation(kind, "%s was set between %v and %v; node %d answered %v between %v and %v",
			key.name, key.set.sent, key.set.received, c.node, r.value, r.sent, r.received)
	}
	return r
}
