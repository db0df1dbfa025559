package main

// List-append: transactions append unique elements to keys and read whole keys, as plain commands, in MULTI, under
// WATCH and in scripts. This file makes the history, and list_append_check.go judges it.

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The clients move on to new keys after so many appends, which keeps the reads short.
const appendsPerKey = 60

// The script takes a key and an element for each step. An empty element stands for a read.
const stepsInLua = `local replies = {}
for i = 1, #ARGV, 2 do
  local key, element = ARGV[i], ARGV[i + 1]
  if key:find('^list') then
    replies[#replies + 1] = element == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, element)
  else
    replies[#replies + 1] = element == '' and (redis.call('GET', key) or '') or redis.call('APPEND', key, element .. ' ')
  end
end
return replies`

// A step appends to a list or a string, or reads it.
type step struct {
	key      string
	appended string // empty for a read
	seen     []string
}

func (s step) isRead() bool { return s.appended == "" }

func (s step) command() command {
	switch isList := strings.HasPrefix(s.key, "list"); {
	case isList && s.isRead():
		return command{"LRANGE", s.key, "0", "-1"}
	case isList:
		return command{"RPUSH", s.key, s.appended}
	case s.isRead():
		return command{"GET", s.key}
	}
	return command{"APPEND", s.key, s.appended + " "}
}

// A txn is a transaction in the sense of the checker: steps that must take effect at one moment.
type txn struct {
	form           string
	steps          []step
	node           int
	sent, received time.Duration
	outcome        outcome
	previous       *txn // the one before it in the same pipeline
	index          int  // in the history
}

const finalRead = "final read"

func (t *txn) String() string {
	return fmt.Sprintf("{%s at node %d from %v to %v, %s: %v}", t.form, t.node, t.sent, t.received, t.outcome, t.steps)
}

// noteReplies takes one value for each step.
func (t *txn) noteReplies(values []any) {
	if len(values) != len(t.steps) {
		violation("malformed reply", "%v for %v", values, t)
		return
	}
	for i, value := range values {
		_, isLength := value.(int64)
		if _, isFailure := value.(failure); isFailure || isLength == t.steps[i].isRead() {
			violation("malformed reply", "%v for %v", values, t)
		} else if text, isText := value.(string); isText {
			t.steps[i].seen = strings.Fields(text)
		} else {
			t.steps[i].seen = texts(value)
		}
	}
}

func scriptOf(name string, steps []step, declaresKeys bool) command {
	var keys, arguments []string
	for _, s := range steps {
		arguments = append(arguments, s.key, s.appended)
		if declaresKeys {
			keys = append(keys, s.key)
		}
	}
	return slices.Concat([]string{name, stepsInLua, decimal(len(keys))}, keys, arguments)
}

type appender struct {
	*client
	appends *atomic.Int64
	// The hash tag of all keys of one pipeline, since order holds only within a slot. Empty without shards.
	tag string
}

func (a appender) newElement() string { return decimal(a.appends.Add(1)) }

func (a appender) reads(count int, types ...string) (steps []step) {
	for range count {
		keyNumber := a.appends.Load()/appendsPerKey + a.random.Int63n(3)
		steps = append(steps, step{key: pick(a.client, types...) + ":" + a.tag + decimal(keyNumber)})
	}
	return steps
}

// randomTxn returns a transaction and its commands. The reply to the last one tells its result.
func (a appender) randomTxn() (*txn, []command) {
	forms := []string{"plain", "plain", "plain", "plain", "MGET", "EVAL", "EVAL_RO"}
	if !sharded {
		forms = append(forms, "EVAL without keys")
	}
	if !a.usesGRPC {
		forms = append(forms, "MULTI", "MULTI", "MULTI of reads", "MULTI with EVAL")
	}
	t := &txn{form: pick(a.client, forms...), node: a.node, steps: a.reads(2+a.random.Intn(3), "list", "string")}
	if t.form == "MGET" {
		t.steps = a.reads(2, "string")
		return t, []command{{"MGET", t.steps[0].key, t.steps[1].key}}
	}
	if t.form == "plain" {
		t.steps = t.steps[:1]
	}
	var commands []command
	for i := range t.steps {
		if t.form != "EVAL_RO" && t.form != "MULTI of reads" && a.oneIn(2) {
			t.steps[i].appended = a.newElement()
		}
		commands = append(commands, t.steps[i].command())
	}
	switch t.form {
	case "plain":
		return t, commands
	case "MULTI", "MULTI of reads":
		return t, transaction(commands...)
	case "MULTI with EVAL":
		return t, transaction(commands[0], scriptOf("EVAL", t.steps[1:], true))
	case "EVAL_RO":
		return t, []command{scriptOf("EVAL_RO", t.steps, true)}
	}
	return t, []command{scriptOf("EVAL", t.steps, t.form == "EVAL")}
}

// runPipeline sends some transactions without waiting for their replies in between.
func (a appender) runPipeline() (txns []*txn) {
	var commands []command
	var ends []int
	for range 1 + a.random.Intn(6) {
		t, its := a.randomTxn()
		commands = append(commands, its...)
		txns, ends = append(txns, t), append(ends, len(commands)-1)
	}
	replies := a.exchange(commands...)
	var previous *txn
	for i, t := range txns {
		r := replies[ends[i]]
		if t.sent, t.received, t.outcome = r.sent, r.received, r.outcome(); !r.ok() {
			continue
		}
		values := elements(r.value)
		if t.form == "plain" {
			values = []any{r.value}
		} else if t.form == "MULTI with EVAL" && len(values) == 2 {
			values = append([]any{values[0]}, elements(values[1])...)
		}
		t.noteReplies(values)
		t.previous, previous = previous, t
	}
	return txns
}

// runWatched reads under WATCH and appends in MULTI. If EXEC runs, all of that is one transaction.
func (a appender) runWatched() []*txn {
	t := &txn{form: "WATCH", node: a.node, steps: a.reads(2, "list", "string")}
	reads := a.exchange(command{"WATCH", t.steps[0].key, t.steps[1].key}, t.steps[0].command(), t.steps[1].command())
	if !allOK(reads) {
		a.disconnect()
		return nil
	}
	t.noteReplies([]any{reads[1].value, reads[2].value})
	write := step{key: t.steps[0].key, appended: a.newElement()}
	t.steps = append(t.steps, write)
	r := last(a.exchange(transaction(pick(a.client, write.command(), scriptOf("EVAL", []step{write}, true)))...))
	if t.sent, t.received, t.outcome = reads[0].sent, r.received, r.outcome(); r.value == nil {
		t.outcome = notApplied
	}
	return []*txn{t}
}

func listAppend() (int, string) {
	var lock sync.Mutex
	var history []*txn
	var appends atomic.Int64
	runClients("list-append", 6, func(c *client) {
		c.usesGRPC = c.id%3 == 0
		for c.next() {
			a := appender{client: c, appends: &appends}
			if sharded {
				a.tag = pick(c, "{a}", "{b}", "{c}")
			}
			run := a.runPipeline
			if !c.usesGRPC && c.oneIn(6) {
				run = a.runWatched
			}
			txns := run()
			lock.Lock()
			history = append(history, txns...)
			lock.Unlock()
		}
	})

	outcomes, keys := map[outcome]int{}, map[string]bool{}
	for _, t := range history {
		outcomes[t.outcome]++
		for _, s := range t.steps {
			keys[s.key] = true
		}
	}
	c := newClient("final reads", 0)
	defer c.disconnect()
	for key := range keys {
		t := &txn{form: finalRead, steps: []step{{key: key}}, sent: now(), outcome: applied}
		t.noteReplies([]any{c.insist(t.steps[0].command())})
		t.received = now()
		history = append(history, t)
	}
	checkListAppend(history)
	return outcomes[applied], fmt.Sprintf("%d keys, %d refused or aborted, %d of unknown outcome",
		len(keys), outcomes[notApplied], outcomes[unknown])
}
