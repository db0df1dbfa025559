package main

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

type command []string

// A reply is what came for one command. Its value is nil, a string, an int64, a []any of these, or a failure.
type reply struct {
	value    any
	sent     time.Duration
	received time.Duration
}

// A failure is an error reply, or stands for a reply that never came.
type failure struct {
	text    string
	outcome outcome
}

// An outcome is what a client may conclude about a command.
type outcome string

const (
	applied    outcome = "applied"
	notApplied outcome = "not applied"
	unknown    outcome = "unknown"
)

func (r reply) outcome() outcome {
	if failed, isFailure := r.value.(failure); isFailure {
		return failed.outcome
	}
	return applied
}

func (r reply) ok() bool { return r.outcome() == applied }

// movedTo returns the node that a MOVED names, and -1 for any other reply.
func (r reply) movedTo() int {
	if failed, isFailure := r.value.(failure); isFailure && strings.HasPrefix(failed.text, "MOVED ") {
		return slices.Index(clusterAddresses, last(strings.Fields(failed.text)))
	}
	return -1
}

func allOK(replies []reply) bool {
	return !slices.ContainsFunc(replies, func(r reply) bool { return !r.ok() })
}

func last[T any](all []T) T { return all[len(all)-1] }

// elements returns the parts of an array, and nothing for any other value.
func elements(value any) []any {
	all, _ := value.([]any)
	return all
}

// texts returns the parts of an array, with "" for each that is no string.
func texts(value any) (all []string) {
	for _, element := range elements(value) {
		text, _ := element.(string)
		all = append(all, text)
	}
	return all
}

// number returns an integer or the number in a string, and 0 for anything else.
func number(value any) int64 {
	if text, isText := value.(string); isText {
		parsed, _ := strconv.ParseInt(text, 10, 64)
		return parsed
	}
	integer, _ := value.(int64)
	return integer
}

func decimal[T int | int64](n T) string { return strconv.FormatInt(int64(n), 10) }

// transaction puts commands between MULTI and EXEC.
func transaction(commands ...command) []command {
	return slices.Concat([]command{{"MULTI"}}, commands, []command{{"EXEC"}})
}
