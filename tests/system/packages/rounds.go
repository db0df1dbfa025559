// What the programs in Go share. They follow rounds.py, and take a third argument: how they connect.
//
//	standalone  to the given node, which stays up
//	sentinel    to the leader, which the given node names
//	cluster     to the leader, which the given cluster port names
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"reflect"
	"strings"
	"sync"
	"time"
)

const (
	workers = 4
	// The pause before another attempt, so that a client without a server does not spin.
	pause = 20 * time.Millisecond
)

var (
	address, mode = net.JoinHostPort(os.Args[1], os.Args[2]), os.Args[3]
	ctx           = context.Background()
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T any](what string, got, want T) {
	if !reflect.DeepEqual(got, want) {
		log.Panicf("%s: %v and not %v", what, got, want)
	}
}

// Accepts the error of a call that the leader's death interrupted, and ends the program on any other. A client of a
// follower keeps its connection, so it may only see UNKNOWN. A client of the leader also loses its connection.
func tolerate(err error) {
	signs := []string{"UNKNOWN"}
	if mode != "standalone" {
		signs = append(signs, "EOF", "connection refused", "connection reset", "broken pipe", "closed", "closing")
	}
	for _, sign := range signs {
		if strings.Contains(err.Error(), sign) {
			time.Sleep(pause)
			return
		}
	}
	log.Panic(err)
}

// Repeats an idempotent call until it is answered. The test ends a program that makes no progress.
func answered[T any](call func() (T, error)) T {
	for {
		value, err := call()
		if err == nil {
			return value
		}
		tolerate(err)
	}
}

// Does each work in turn, in several goroutines, until the standard input ends.
func untilTold(works ...func(worker int)) {
	told, tell := context.WithCancel(ctx)
	go func() {
		must(io.ReadAll(os.Stdin))
		tell()
	}()
	for told.Err() == nil {
		for _, work := range works {
			var group sync.WaitGroup
			for worker := range workers {
				group.Go(func() { work(worker) })
			}
			group.Wait()
		}
		fmt.Println("round")
	}
}
