// Coordinate watches, and takes a lock again and again, for tests that break nodes meanwhile.
//
// Usage: coordinate HOST:PORT,HOST:PORT,… SECONDS NAME. The password is in REDAN_PASSWORD, if there is one. What it prints is
// said in clients/tests/soaks.py.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/tests/internal/environment"
)

func main() {
	addresses, name := os.Args[1], os.Args[3]
	seconds, err := strconv.ParseFloat(os.Args[2], 64)
	check(err)
	client, err := redan.New([]string{addresses}, environment.Options()...)
	check(err)
	ctx := context.Background()
	go watch(ctx, client, name)
	for ends := time.Now().Add(time.Duration(seconds * float64(time.Second))); time.Now().Before(ends); {
		err := client.Locked(ctx, "soak", 20*time.Second, func(ctx context.Context, token uint64) error {
			return write(ctx, client, name, token)
		})
		if err != nil {
			fmt.Println("failed", strings.ReplaceAll(err.Error(), "\n", " "))
		}
	}
}

// watch tells of all changes of the keys of this program.
func watch(ctx context.Context, client *redan.Client, name string) {
	changes, err := client.Watch(ctx, redan.Prefix(name+":"), redan.WatchOptions{})
	check(err)
	fmt.Println("watching")
	for change, err := range changes.Changes() {
		check(err)
		fmt.Println("event", change.Key, string(change.Value))
	}
}

// write does, as a whole, what only the holder of the lock may do.
func write(ctx context.Context, client *redan.Client, name string, token uint64) error {
	succeeded, results, err := client.Transaction().ExpectLock("soak", token).
		Success("RPUSH", "soak:tokens", token).Success("INCRBY", name+":counter", 1).Execute(ctx)
	if err != nil {
		return err
	}
	if !succeeded {
		fmt.Println("lock", token, "lost")
		return nil
	}
	value, err := results[1].Int()
	fmt.Println("lock", token, value)
	return err
}

func check(err error) {
	if err != nil {
		fmt.Println("failed", err)
		os.Exit(2)
	}
}
