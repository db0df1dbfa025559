package main

// Late reads: a client keeps sending reads while the reply to its write is late, as libraries do whose threads share a
// connection. A node that was paused or cut off must not answer them from the state in which that write was applied.
//
// The workload also runs alone, because any other write that waits at such a node makes it ask the majority, which
// hides the bug. Then only the client of a node that takes itself for the leader writes.

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const lateAfter = 150 * time.Millisecond

// A highWaterMark is the greatest number that was acknowledged so far.
type highWaterMark struct {
	lock  sync.Mutex
	value int64
}

func (m *highWaterMark) raise(value int64) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.value = max(m.value, value)
}

func (m *highWaterMark) get() int64 {
	m.lock.Lock()
	defer m.lock.Unlock()
	return m.value
}

func lateReads() (int, string) {
	var acknowledged highWaterMark
	var increments, reads, overtaken atomic.Int64
	// Every node has a client, so one is at the leader that is replaced, and the others go on counting meanwhile.
	runClients("late reads", len(respAddresses), func(c *client) {
		c.fixedNode, c.pause = c.id, 100*time.Microsecond
		if !onlyLateReads {
			c.pause = usualPause
		}
		mayWrite := !onlyLateReads
		for c.next() {
			c.usesGRPC = c.oneIn(4) // for the next connection
			if onlyLateReads && (!mayWrite || c.oneIn(50)) {
				info, _ := c.call("INFO", "raft").value.(string)
				if mayWrite = strings.Contains(info, "raft_role:leader"); !mayWrite {
					time.Sleep(usualPause)
					continue
				}
			}
			before := acknowledged.get()
			c.send(command{"INCR", "counter"})
			var floors []int64 // what was acknowledged when each read was sent
			write, came := c.receiveWithin(lateAfter)
			for ; !came && len(floors) < unansweredMax/2; write, came = c.receiveWithin(lateAfter) {
				floors = append(floors, acknowledged.get())
				c.send(pick(c, command{"GET", "counter"}, command{"GETRANGE", "counter", "0", "-1"}))
			}
			replies := c.receiveAll()
			if !came {
				write, replies = replies[0], replies[1:]
			}
			if write.ok() {
				increments.Add(1)
				acknowledged.raise(number(write.value))
				if number(write.value) <= before {
					violation("lost write", "INCR answered %v after %d was acknowledged", write.value, before)
				}
			}
			for i, read := range replies {
				if !read.ok() {
					continue
				}
				if reads.Add(1); write.ok() && floors[i] > number(write.value) {
					overtaken.Add(1)
				}
				if number(read.value) < floors[i] {
					violation("stale read behind a late reply", "node %d answered %v to a read sent at %v, after %d was acknowledged",
						c.node, read.value, read.sent, floors[i])
				}
			}
		}
	})
	return int(increments.Load() + reads.Load()), fmt.Sprintf("%d reads behind a late reply, %d of them after a newer write",
		reads.Load(), overtaken.Load())
}
