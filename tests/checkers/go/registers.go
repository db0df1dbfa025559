package main

// Registers: each key holds a number, and Porcupine looks for an order of its operations that explains all replies.

import (
	"fmt"
	"math"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

// The search takes exponential time in the operations of unknown outcome, so the clients move on to new keys after so
// many operations, or so many unknown ones.
const (
	operationsPerGeneration = 1500
	unknownPerGeneration    = 12
	searchTimeout           = 3 * time.Second
)

const (
	registerWriters = 6
	// Enough for the readers to outnumber the reads of all other workloads, which mostly meet writes.
	settledReadsMax = 7
)

const compareAndSet = `local value = redis.call('GET', KEYS[1]) or '0'
if value == ARGV[2] then redis.call('SET', KEYS[1], ARGV[1]) end
return value`

// In the model, 0 stands for a key that does not exist, and for the reply OK.
type registerInput struct {
	kind            string
	value, expected int64
}

type registerOutput struct {
	isKnown bool
	value   int64
}

var registerModel = porcupine.Model{
	Init: func() any { return int64(0) },
	Step: func(state, input, output any) (bool, any) {
		next, answer := stepRegister(state.(int64), input.(registerInput))
		got := output.(registerOutput)
		return !got.isKnown || got.value == answer, next
	},
}

func stepRegister(held int64, input registerInput) (next, answer int64) {
	switch input.kind {
	case "set":
		return input.value, 0
	case "swap":
		return input.value, held
	case "take":
		return 0, held
	case "increment":
		return held + 1, held + 1
	case "create":
		if held == 0 {
			return input.value, 1
		}
		return held, 0
	case "compare-and-set":
		if held == input.expected {
			return input.value, held
		}
	case "compare-and-delete":
		if held == input.expected {
			return 0, 1
		}
		return held, 0
	}
	return held, held
}

type registerOperation struct {
	input   registerInput
	command command
}

func randomRead(c *client, key string) registerOperation {
	get := command{"GET", key}
	return registerOperation{registerInput{kind: "read"}, pick(c, get, get, get, command{"MGET", key}, command{"GETRANGE", key, "0", "-1"})}
}

func randomWrite(c *client, key string, value, expected int64) registerOperation {
	operation := func(kind string, words ...string) registerOperation {
		return registerOperation{registerInput{kind, value, expected}, words}
	}
	text := decimal(value)
	set := operation("set", "SET", key, text)
	// These never match a key that does not exist.
	if hasRedis8 && expected != 0 && c.oneIn(4) {
		ifEqual := operation("compare-and-set", "SET", key, text, "IFEQ", decimal(expected), "GET")
		return pick(c, ifEqual, ifEqual, operation("compare-and-delete", "DELEX", key, "IFEQ", decimal(expected)))
	}
	return pick(c, set, set, set,
		operation("set", "SET", key, text, "EX", "1000000"),
		operation("swap", "SET", key, text, "GET"),
		operation("take", "GETDEL", key),
		operation("increment", "INCR", key),
		operation("create", "SETNX", key, text),
		operation("compare-and-set", "EVAL", compareAndSet, "1", key, text, decimal(expected)))
}

func randomRegister(c *client, generation int64) string {
	return fmt.Sprintf("register:%d:%d", generation, c.random.Intn(4))
}

// keysForReader returns keys of earlier generations, which a node with a read lease can answer at once, and then one
// that is being written. That one is last, because the reads behind it wait if it does.
func keysForReader(c *client, generation int64) (keys []string) {
	for range min(generation, settledReadsMax) {
		keys = append(keys, randomRegister(c, c.random.Int63n(generation)))
	}
	return append(keys, randomRegister(c, generation))
}

func registers() (int, string) {
	var lock sync.Mutex
	var operations, unknownWrites, overGRPC atomic.Int64
	histories := map[string][]porcupine.Operation{}

	clients, perGeneration := registerWriters, int64(operationsPerGeneration)
	if hasReaders {
		// The readers lengthen each history, and need earlier generations soon after the start.
		clients, perGeneration = clients+len(respAddresses), perGeneration/10
	}
	generation := func(serial int64) int64 { return serial/perGeneration + unknownWrites.Load()/unknownPerGeneration }

	runClients("registers", clients, func(c *client) {
		c.usesGRPC = c.id%3 == 0
		isReader := c.id >= registerWriters
		if isReader {
			c.fixedNode, c.pause = c.id-registerWriters, usualPause/2
		}
		lastSeen := map[string]int64{}
		for c.next() {
			var keys []string
			var inputs []registerInput
			var commands []command
			add := func(key string, operation registerOperation) {
				keys, inputs, commands = append(keys, key), append(inputs, operation.input), append(commands, operation.command)
			}
			if isReader {
				// This takes effect at the next connection.
				c.usesGRPC = c.oneIn(4)
				for _, key := range keysForReader(c, generation(operations.Load())) {
					add(key, randomRead(c, key))
				}
			} else {
				onlyReads := c.oneIn(3)
				for range 1 + c.random.Intn(4) {
					serial := operations.Add(1)
					key := randomRegister(c, generation(serial))
					operation := randomRead(c, key)
					if !onlyReads && !c.oneIn(3) {
						// Values are far apart, so that increments do not make one of another.
						operation = randomWrite(c, key, serial*10000, lastSeen[key])
					}
					add(key, operation)
				}
			}
			for i, r := range c.exchange(commands...) {
				if r.outcome() == notApplied || !r.ok() && inputs[i].kind == "read" {
					continue
				}
				recorded := recordedOperation(c.id, inputs[i], r)
				if !r.ok() {
					unknownWrites.Add(1)
				} else if lastSeen[keys[i]] = recorded.Output.(registerOutput).value; c.usesGRPC {
					overGRPC.Add(1)
				}
				lock.Lock()
				histories[keys[i]] = append(histories[keys[i]], recorded)
				lock.Unlock()
			}
		}
	})

	checked, undecided := checkRegisters(histories)
	if overGRPC.Load() == 0 {
		violation("too few operations", "no operation on a register was answered over gRPC")
	}
	return checked, fmt.Sprintf("%d over gRPC, %d writes of unknown outcome, %d keys, %d of them undecided",
		overGRPC.Load(), unknownWrites.Load(), len(histories), undecided)
}

func recordedOperation(clientID int, input registerInput, r reply) porcupine.Operation {
	operation := porcupine.Operation{ClientId: clientID, Input: input, Call: int64(r.sent), Return: int64(r.received)}
	if !r.ok() {
		// It may take effect at any later time.
		operation.Output, operation.Return = registerOutput{}, math.MaxInt64
	} else if array := elements(r.value); len(array) == 1 {
		operation.Output = registerOutput{true, number(array[0])}
	} else {
		operation.Output = registerOutput{true, number(r.value)}
	}
	return operation
}

// checkRegisters ends each history with a read, so that a lost write shows. Undecided histories do not count as checked.
func checkRegisters(histories map[string][]porcupine.Operation) (checked, undecided int) {
	c := newClient("final reads", registerWriters+len(respAddresses))
	defer c.disconnect()
	for key, history := range histories {
		sent := now()
		value := c.insist(command{"GET", key})
		final := reply{value, sent, now()}
		history = append(history, recordedOperation(c.id, registerInput{kind: "read"}, final))
		verdict, details := porcupine.CheckOperationsVerbose(registerModel, history, searchTimeout)
		if verdict == porcupine.Unknown {
			undecided++
			continue
		}
		checked += len(history)
		if verdict == porcupine.Illegal {
			drawing := filepath.Join(folder, key+".html")
			porcupine.VisualizePath(registerModel, details, drawing)
			violation("not linearizable", "%d operations on %s, drawn in %s", len(history), key, drawing)
		}
	}
	if undecided > len(histories)/4 {
		violation("too few operations", "Porcupine decided only %d of %d keys", len(histories)-undecided, len(histories))
	}
	return checked, undecided
}
