package main

// Streams: every acknowledged entry is in the stream once, until XACKDEL. The group gives it to one consumer, or has
// it pending, or has not reached it yet.

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
)

const (
	stream = "stream"
	group  = "workers"
)

func streams() (int, string) {
	stored, delivered := newDeliveries("stream"), newDeliveries("consumer group")
	var jobs atomic.Int64
	runClients("streams", 5, func(c *client) {
		c.insist(command{"EVAL", "redis.pcall('XGROUP', 'CREATE', KEYS[1], ARGV[1], '0', 'MKSTREAM')", "1", stream, group})
		if hasRedis8 {
			// An XADD of unknown outcome may run much later than its repetition.
			c.insist(command{"XCFGSET", stream, "IDMP-DURATION", "86400", "IDMP-MAXSIZE", "10000"})
		}
		for c.next() {
			if c.id%3 != 0 {
				consume(c, stored, delivered)
				continue
			}
			job := decimal(jobs.Add(1))
			add := command{"XADD", stream, "*", "job", job}
			inLua := command{"EVAL", "return redis.call('XADD', KEYS[1], '*', 'job', ARGV[1])", "1", stream, job}
			var r reply
			if hasRedis8 && c.oneIn(4) {
				r = addTwice(c, job)
			} else {
				r = c.call(pick(c, add, add, inLua)...)
			}
			stored.notePut(job, r)
			delivered.notePut(job, r)
		}
	})
	noteFinalStream(stored, delivered)
	storedCount, storedSummary := stored.check()
	deliveredCount, deliveredSummary := delivered.check()
	return storedCount + deliveredCount, storedSummary + "; " + deliveredSummary
}

// addTwice repeats an idempotent XADD, whatever became of the first. It returns the more certain reply.
func addTwice(c *client, job string) reply {
	add := command{"XADD", stream, "IDMP", "producer" + decimal(c.id), job, "*", "job", job}
	first := c.call(add...)
	if !c.connect() {
		return first
	}
	second := c.call(add...)
	if first.ok() && second.ok() && first.value != second.value {
		violation("stream repeats elements", "job %s got the ids %v and %v", job, first.value, second.value)
	}
	if second.ok() || first.outcome() == notApplied {
		return second
	}
	return first
}

func idAndJob(entry any) (string, string) {
	return texts(entry)[0], texts(elements(entry)[1])[1]
}

func partsOfID(id string) []int64 {
	ms, sequence, _ := strings.Cut(id, "-")
	return []int64{number(ms), number(sequence)}
}

func consume(c *client, stored, delivered *deliveries) {
	read := slices.Concat(
		command{"XREADGROUP", "GROUP", group, "consumer" + decimal(c.id), "COUNT", "3"},
		pick(c, nil, command{"BLOCK", "200"}, command{"BLOCK", "200"}),
		command{"STREAMS", stream, ">"})
	found := elements(c.call(read...).value)
	if found == nil {
		return
	}
	var ids, jobs []string
	for _, entry := range elements(elements(found[0])[1]) {
		id, job := idAndJob(entry)
		ids, jobs = append(ids, id), append(jobs, job)
		delivered.noteDelivery(job, fmt.Sprintf("read at node %d", c.node), false)
	}
	if hasRedis8 && c.oneIn(3) {
		acknowledgeAndDelete(c, ids, jobs, stored)
	} else if r := c.call(slices.Concat(command{"XACK", stream, group}, ids)...); r.ok() && r.value != int64(len(ids)) {
		violation("delivered entry not pending", "XACK of %v at node %d answered %v at %v", ids, c.node, r.value, now())
	}
}

func acknowledgeAndDelete(c *client, ids, jobs []string, stored *deliveries) {
	r := c.call(slices.Concat(command{"XACKDEL", stream, group, "IDS", decimal(len(ids))}, ids)...)
	for i, job := range jobs {
		if r.outcome() == unknown {
			stored.noteUnknownTake()
		} else if r.ok() && elements(r.value)[i] == int64(1) {
			stored.noteDelivery(job, "deleted", false)
		} else if r.ok() {
			violation("delivered entry not pending", "XACKDEL of %v at node %d answered %v at %v", ids, c.node, r.value, now())
		}
	}
}

func noteFinalStream(stored, delivered *deliveries) {
	c := newClient("final reads", 0)
	defer c.disconnect()
	final := elements(c.insist(transaction(
		command{"XRANGE", stream, "-", "+"},
		command{"XPENDING", stream, group, "-", "+", "1000000"},
		command{"XINFO", "GROUPS", stream})...))
	isPending := map[string]bool{}
	for _, pending := range elements(final[1]) {
		isPending[texts(pending)[0]] = true
	}
	groupFields := texts(elements(final[2])[0])
	lastDelivered := groupFields[slices.Index(groupFields, "last-delivered-id")+1]
	for _, entry := range elements(final[0]) {
		id, job := idAndJob(entry)
		stored.noteDelivery(job, id, false)
		if slices.Compare(partsOfID(id), partsOfID(lastDelivered)) > 0 {
			delivered.noteDelivery(job, "not reached by the group", false)
		} else if isPending[id] && delivered.got[job] == nil {
			delivered.noteDelivery(job, "pending", false)
		}
	}
}
