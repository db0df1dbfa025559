package main

// Queues: workers empty one list by pops. They empty another in the reliable way, by BLMOVE to a list of their own and
// LREM when the job is done, which may lose nothing whatever fails.

import (
	"fmt"
	"sync/atomic"
)

const (
	popQueue      = "{queue}:pop"
	reliableQueue = "{queue}:reliable"
	doneJobs      = "{queue}:done"
	queueClients  = 8
)

const finishJob = `if redis.call('LREM', KEYS[1], 1, ARGV[1]) == 0 then return 0 end
redis.call('RPUSH', KEYS[2], ARGV[1])
return 1`

func jobsOfWorker(id int) string { return "{queue}:worker:" + decimal(id) }

func queues() (int, string) {
	popped, moved := newDeliveries("queue"), newDeliveries("reliable queue")
	var jobs atomic.Int64
	runClients("queues", queueClients, func(c *client) {
		for c.next() {
			switch role := c.id % 4; {
			case role == 0 && c.oneIn(2):
				pushJob(c, popQueue, decimal(jobs.Add(1)), popped)
			case role == 0:
				pushJob(c, reliableQueue, decimal(jobs.Add(1)), moved)
			case role == 1:
				moveJob(c)
			default:
				popJob(c, popped)
			}
		}
	})

	// One transaction reads all lists, because a job that was given to a client that has left may still move back.
	keys := []string{popQueue, reliableQueue, doneJobs}
	for id := range queueClients {
		keys = append(keys, jobsOfWorker(id))
	}
	var reads []command
	for _, key := range keys {
		reads = append(reads, command{"LRANGE", key, "0", "-1"})
	}
	c := newClient("final reads", 0)
	defer c.disconnect()
	for i, list := range elements(c.insist(transaction(reads...)...)) {
		record := moved
		if keys[i] == popQueue {
			record = popped
		}
		for _, job := range texts(list) {
			record.noteDelivery(job, "found in "+keys[i], false)
		}
	}
	poppedCount, poppedSummary := popped.check()
	movedCount, movedSummary := moved.check()
	return poppedCount + movedCount, poppedSummary + "; " + movedSummary
}

func pushJob(c *client, queue, job string, record *deliveries) {
	push := command{"RPUSH", queue, job}
	inLua := command{"EVAL", "return redis.call('RPUSH', KEYS[1], ARGV[1])", "1", queue, job}
	record.notePut(job, last(c.exchange(pick(c, []command{push}, []command{inLua}, transaction(push))...)))
}

func popJob(c *client, record *deliveries) {
	pop := pick(c,
		command{"BLPOP", "{queue}:empty", popQueue, "0.05"},
		command{"BLPOP", popQueue, "1"},
		command{"BRPOP", popQueue, "0.01"},
		command{"LPOP", popQueue},
		command{"EVAL", "return redis.call('LPOP', KEYS[1])", "1", popQueue})
	r := c.call(pop...)
	how := fmt.Sprintf("%s sent to node %d at %v, answered", pop[0], c.node, r.sent)
	if r.outcome() == unknown {
		record.noteUnknownTake()
	} else if keyAndJob := texts(r.value); len(keyAndJob) == 2 {
		record.noteDelivery(keyAndJob[1], how, true)
	} else if job, isJob := r.value.(string); isJob {
		record.noteDelivery(job, how, false)
	}
}

func moveJob(c *client) {
	own := jobsOfWorker(c.id)
	job, isJob := c.call("BLMOVE", reliableQueue, own, "LEFT", "RIGHT", "0.3").value.(string)
	if isJob && c.call("EVAL", finishJob, "2", own, doneJobs, job).value == int64(0) {
		violation("moved element missing", "BLMOVE at node %d answered %s, and %s does not have it at %v", c.node, job, own, now())
	}
}
