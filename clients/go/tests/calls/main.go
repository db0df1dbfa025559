// Calls makes the call that each line of its input asks for, for tests that disturb one call at a time.
//
// Usage: calls HOST:PORT,HOST:PORT,…. What it reads and prints is in clients/tests/soaks.py.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/tests/internal/environment"
)

func main() {
	client, err := redan.New([]string{os.Args[1]}, environment.Options()...)
	if err != nil {
		log.Fatal(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var words []string
		for _, result := range resultsOf(context.Background(), client, lines.Text()) {
			words = append(words, wordFor(result))
		}
		fmt.Println(strings.Join(words, " "))
	}
}

// resultsOf makes a call, and returns the result of each of its commands.
func resultsOf(ctx context.Context, client *redan.Client, line string) []redan.Result {
	kind, rest, _ := strings.Cut(line, " ")
	if kind == "increment" {
		value, err := client.Increment(ctx, rest, 1)
		return []redan.Result{{Value: value, Err: err}}
	}
	pipeline := client.Pipeline()
	for command := range strings.SplitSeq(rest, ";") {
		var args []any
		for word := range strings.SplitSeq(command, " ") {
			args = append(args, word)
		}
		pipeline.Command(args...)
	}
	results, _ := pipeline.Execute(ctx)
	return results
}

// wordFor returns a result as it is printed.
func wordFor(result redan.Result) string {
	var failure *redan.Error
	switch {
	case !errors.As(result.Err, &failure):
		return fmt.Sprint(result.Value)
	case errors.Is(failure, redan.ErrOutcomeUnknown):
		return "unknown:" + failure.Reason
	case errors.Is(failure, redan.ErrNotApplied):
		return "not_applied:" + failure.Reason
	}
	return "rejected:" + failure.Reason
}
