package main

import (
	"log"
	"math/rand"
	"sync/atomic"
	"time"
)

const (
	dialTimeout = 2 * time.Second
	// A command that gets no reply in this time, not counting that of long faults, was forgotten.
	replyTimeout = 60 * time.Second
	// A client pauses for up to this long between two exchanges, which leaves the nodes some processor time.
	usualPause = 20 * time.Millisecond
	// No client has more commands under way than this.
	unansweredMax   = 256
	redirectionsMax = 5
)

// How many connections were opened because of MOVED.
var redirections atomic.Int64

// A transport carries commands to one node. An error of send shows when the reply is to be received.
type transport interface {
	send(commands []command)
	receive() ([]any, error)
	Close() error
}

// A client has one connection at a time, to a node chosen at random. It repeats a command only after MOVED.
// With shards, some connections go to cluster ports, and after MOVED the next one goes to the node that was named.
type client struct {
	id     int
	random *rand.Rand
	// Settings, which a workload may change before it connects.
	usesGRPC  bool
	fixedNode int // -1: any node
	pause     time.Duration

	node      int
	movedTo   int // -1: no MOVED has come on this connection
	transport transport
	arrivals  chan reply      // closed when the connection has ended
	sentAt    []time.Duration // of the commands whose replies were not taken yet
}

func newClient(name string, id int) *client {
	pause := usualPause
	if hasReaders {
		// Nodes that are saturated hold no read leases.
		pause *= 8
	}
	return &client{id: id, random: randomFor(name, id), fixedNode: -1, movedTo: -1, pause: pause}
}

func (c *client) oneIn(n int) bool { return c.random.Intn(n) == 0 }

func pick[T any](c *client, choices ...T) T { return choices[c.random.Intn(len(choices))] }

// next is the condition of a workload's loop. It pauses, now and then changes the node, and connects.
func (c *client) next() bool {
	time.Sleep(time.Duration(c.random.Int63n(int64(c.pause))))
	// Clients that follow MOVED would stay on cluster ports, and so sometimes begin anew.
	if c.movedTo >= 0 {
		if c.disconnect(); c.oneIn(20) {
			c.movedTo = -1
		}
	} else if c.oneIn(150) {
		c.disconnect()
	}
	for !stopping.Load() {
		if c.connect() {
			return true
		}
	}
	return false
}

func (c *client) connect() bool {
	if c.transport != nil {
		return true
	}
	if c.node = c.fixedNode; c.node < 0 {
		c.node = c.random.Intn(len(respAddresses))
	}
	dial, addresses := dialRESP, respAddresses
	if c.usesGRPC {
		dial, addresses = dialPipeline, grpcAddresses
	} else if c.movedTo >= 0 {
		c.node, c.movedTo, addresses = c.movedTo, -1, clusterAddresses
		redirections.Add(1)
	} else if clusterAddresses != nil && c.fixedNode < 0 && c.oneIn(2) {
		addresses = clusterAddresses
	}
	opened, err := dial(addresses[c.node])
	if err != nil {
		time.Sleep(100 * time.Millisecond)
		return false
	}
	c.transport, c.arrivals = opened, make(chan reply, unansweredMax)
	go forwardReplies(opened, c.arrivals)
	return true
}

// forwardReplies notes when each reply arrives, whatever the client is doing then.
func forwardReplies(from transport, to chan<- reply) {
	defer close(to)
	for {
		values, err := from.receive()
		if err != nil {
			return
		}
		for _, value := range values {
			to <- reply{value: value, received: now()}
		}
	}
}

func (c *client) disconnect() {
	if c.transport != nil {
		c.transport.Close()
		c.transport = nil
	}
}

// send writes commands and waits for nothing. After the connection has ended, their outcome counts as unknown.
func (c *client) send(commands ...command) {
	for range commands {
		c.sentAt = append(c.sentAt, now())
	}
	if c.transport != nil {
		c.transport.send(commands)
	}
}

// receiveWithin returns the reply to the oldest unanswered command, or false if it is late.
func (c *client) receiveWithin(patience time.Duration) (reply, bool) {
	next, isOpen := reply{}, false
	if c.transport != nil {
		select {
		case next, isOpen = <-c.arrivals:
		case <-time.After(patience):
			return reply{}, false
		}
	}
	if !isOpen {
		c.disconnect()
		next = reply{value: failure{"the connection ended", unknown}, received: now()}
	}
	if node := next.movedTo(); node >= 0 {
		c.movedTo = node
	}
	next.sent, c.sentAt = c.sentAt[0], c.sentAt[1:]
	return next, true
}

// receiveAll returns the replies to all unanswered commands.
func (c *client) receiveAll() (replies []reply) {
	for len(c.sentAt) > 0 {
		faultsBefore := longFaultEdges.Load()
		if next, came := c.receiveWithin(replyTimeout); came {
			replies = append(replies, next)
		} else if faultsBefore%2 == 0 && longFaultEdges.Load() == faultsBefore {
			violation("no reply", "node at %s, command sent at %v", respAddresses[c.node], c.sentAt[0])
			c.disconnect()
		}
	}
	if !allOK(replies) && c.movedTo < 0 {
		time.Sleep(30 * time.Millisecond)
	}
	return replies
}

// exchange pipelines commands and returns their replies. One time in three it sends them in several writes, and then
// sometimes waits for a reply in between, as on a connection that threads share.
func (c *client) exchange(commands ...command) (replies []reply) {
	inPieces := c.oneIn(3)
	for len(commands) > 0 {
		count := len(commands)
		if inPieces {
			count = 1 + c.random.Intn(count)
		}
		c.send(commands[:count]...)
		if commands = commands[count:]; len(commands) > 0 {
			patience := pick(c, 600*time.Microsecond, 2*time.Second)
			if next, came := c.receiveWithin(time.Duration(c.random.Int63n(int64(patience)))); came {
				replies = append(replies, next)
			}
		}
	}
	return append(replies, c.receiveAll()...)
}

// call sends one command, and follows MOVED at once. So the connection must have no WATCH.
func (c *client) call(words ...string) reply {
	r := c.exchange(words)[0]
	for i := 0; i < redirectionsMax && r.movedTo() >= 0; i++ {
		if c.disconnect(); c.connect() {
			r = c.exchange(words)[0]
		}
	}
	return r
}

// insist repeats commands until all are answered, and returns the last value. They must be safe to repeat.
func (c *client) insist(commands ...command) any {
	var replies []reply
	for end := now() + replyTimeout; now() < end; c.disconnect() {
		if c.connect() {
			if replies = c.exchange(commands...); allOK(replies) {
				return last(replies).value
			}
		}
	}
	log.Fatalf("the cluster does not answer %v: %v", commands, replies)
	return nil
}
