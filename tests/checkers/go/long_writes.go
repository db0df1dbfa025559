package main

// Long writes: commands with so many elements that they run in slices, or ahead of their log entry. Each gives all its
// elements the number of its round. Nobody may see one half done, and a short write beside one must survive it.

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	longElements = 11000
	// A long write costs every node as much as thousands of the other operations.
	longPause = 4 * time.Second
)

func longName(i int) string { return "{long}:" + decimal(i) }

type longWorkload struct {
	acknowledged  highWaterMark // the round of the strings
	unknownRounds sync.Map      // these may be applied after a later round
	writes, reads atomic.Int64
}

func longWrites() (int, string) {
	var w longWorkload
	runClients("long writes", 4, func(c *client) {
		for round := int64(1); c.next(); round++ {
			switch {
			case c.id == 0:
				w.writeStrings(c, round)
			case c.id == 1:
				w.writeCollections(c, round)
			case c.oneIn(30):
				w.writeBeside(c, round)
			default:
				w.read(c)
			}
			if c.id <= 1 {
				c.rest(longPause)
			}
		}
	})
	return int(w.writes.Load() + w.reads.Load()), fmt.Sprintf("%d long writes", w.writes.Load())
}

// rest pauses for up to so long, or until the run stops.
func (c *client) rest(longest time.Duration) {
	for end := now() + time.Duration(c.random.Int63n(int64(longest))); now() < end && !stopping.Load(); {
		time.Sleep(50 * time.Millisecond)
	}
}

func (w *longWorkload) writeStrings(c *client, round int64) {
	mset := command{"MSET"}
	for i := range longElements {
		mset = append(mset, longName(i), decimal(round))
	}
	first, others := command{"SET", longName(0), decimal(round)}, slices.Concat(command{"MSET"}, mset[3:])
	switch last(c.exchange(pick(c, []command{mset}, transaction(first, others))...)).outcome() {
	case applied:
		w.writes.Add(1)
		w.acknowledged.raise(round)
	case unknown:
		w.unknownRounds.Store(round, true)
	}
}

func (w *longWorkload) writeCollections(c *client, round int64) {
	hset, zadd := command{"HSET", "{long}:hash"}, command{"ZADD", "{long}:zset"}
	for i := range longElements {
		hset, zadd = append(hset, longName(i), decimal(round)), append(zadd, decimal(round), longName(i))
	}
	for _, r := range c.exchange(pick(c, []command{hset}, []command{zadd, {"ZUNIONSTORE", "{long}:copy", "1", "{long}:zset"}})...) {
		if r.ok() {
			w.writes.Add(1)
		}
	}
}

func (w *longWorkload) writeBeside(c *client, round int64) {
	member := fmt.Sprint(c.id, "/", round)
	if !allOK(c.exchange(command{"ZADD", "{long}:zset", "0", member}, command{"HSET", "{long}:hash", member, "x"})) {
		return
	}
	time.Sleep(200 * time.Millisecond)
	for _, r := range c.exchange(command{"ZREM", "{long}:zset", member}, command{"HDEL", "{long}:hash", member}) {
		if r.value == int64(0) {
			violation("lost write", "member %s, added beside a long write, is gone at %v", member, r.received)
		}
	}
}

func (w *longWorkload) read(c *client) {
	first, final := longName(0), longName(longElements-1)
	floor, commands := w.acknowledged.get(), pick(c,
		[]command{{"MGET", first, final}},
		[]command{{"EVAL", readAllInLua, "2", first, final}},
		transaction(command{"GET", first}, command{"GET", final}))
	if c.oneIn(3) {
		floor, commands = 0, []command{pick(c, command{"HMGET", "{long}:hash", first, final}, command{"ZMSCORE", "{long}:copy", first, final})}
	}
	r := last(c.exchange(commands...))
	if !r.ok() {
		return
	}
	w.reads.Add(1)
	rounds := texts(r.value)
	if rounds[0] != rounds[1] {
		violation("long write half done", "%v answered %v at %v", commands, rounds, r.received)
	}
	round := number(rounds[0])
	if _, mayBeLate := w.unknownRounds.Load(round); round < floor && !mayBeLate {
		violation("stale read", "%v answered %v at %v, after round %d was acknowledged", commands, rounds, r.received, floor)
	}
}
