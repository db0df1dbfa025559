// The Go part of the checkers; ../README.md describes them.
//
//	histories run FLAGS     runs clients against a cluster until standard input ends, then judges what they were told
//	histories proxy PAIRS   stands between the nodes and cuts their links (proxy.go)
//
// Results go to standard output as lines of JSON (results.go). Python starts the nodes and injects the faults.
package main

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"hash/fnv"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The settings of a run. All lists of addresses have the same order, and may name nodes that do not run at the moment.
var (
	respAddresses    []string
	grpcAddresses    []string
	clusterAddresses []string // empty without shards
	hasRedis8        bool
	tlsConfig        *tls.Config
	seed             int64
	clocksAreRight   bool
	folder           string
	onlyLateReads    bool
	sharded          bool
	hasReaders       bool
)

var (
	stopping atomic.Bool
	began    = time.Now()
	// How often a long fault has begun or ended, each told by a line on standard input; odd while one lasts. A client
	// that waits for a key at a node which is cut off gets no reply until the node is back.
	longFaultEdges atomic.Int64
)

// now returns the time since the start, by the monotonic clock.
func now() time.Duration { return time.Since(began) }

// A workload runs its clients until the run stops, and returns how many operations it checked and a summary.
type workload func() (operations int, summary string)

var workloads = map[string]workload{
	"registers":   registers,
	"list-append": listAppend,
	"late reads":  lateReads,
	"bank":        bank,
	"queues":      queues,
	"streams":     streams,
	"expiry":      expiry,
	"long writes": longWrites,
}

func main() {
	switch {
	case len(os.Args) > 1 && os.Args[1] == "run":
		readFlags(os.Args[2:])
		runWorkloads()
	case len(os.Args) > 1 && os.Args[1] == "proxy":
		runProxy(os.Args[2:])
	default:
		log.Fatal("usage: histories run FLAGS | histories proxy LISTEN=TARGET...")
	}
}

func readFlags(arguments []string) {
	flags := flag.NewFlagSet("run", flag.ExitOnError)
	resp := flags.String("resp", "", "RESP addresses, separated by commas")
	grpc := flags.String("grpc", "", "gRPC addresses, separated by commas")
	cluster := flags.String("cluster", "", "addresses of the cluster ports, separated by commas")
	certificate := flags.String("tls-cert", "", "the clients' certificate; without it they use no TLS")
	key := flags.String("tls-key", "", "its key")
	authority := flags.String("tls-ca", "", "the authority that signed the nodes' certificates")
	flags.Int64Var(&seed, "seed", 1, "seed of the clients' choices")
	flags.BoolVar(&clocksAreRight, "clocks-are-right", true, "whether to check when keys expire")
	flags.StringVar(&folder, "folder", ".", "where to draw histories that are not linearizable")
	flags.BoolVar(&onlyLateReads, "only-late-reads", false, "run no other workload")
	flags.BoolVar(&sharded, "sharded", false, "keep to the rules for shards: one slot for each command, and declared keys")
	flags.BoolVar(&hasRedis8, "redis-8", false, "also use commands of Redis 8, which the first releases lack")
	flags.BoolVar(&hasReaders, "readers", false, "add a client at each node that only reads registers")
	hasDocuments := flags.Bool("documents", false, "also use documents and indexes")
	flags.Parse(arguments)
	if *hasDocuments {
		workloads["documents"] = documents
	}
	if *cluster != "" {
		clusterAddresses = strings.Split(*cluster, ",")
	}
	respAddresses, grpcAddresses = strings.Split(*resp, ","), strings.Split(*grpc, ",")
	if *certificate != "" {
		authorities := x509.NewCertPool()
		authorities.AppendCertsFromPEM(must(os.ReadFile(*authority)))
		own := must(tls.LoadX509KeyPair(*certificate, *key))
		tlsConfig = &tls.Config{RootCAs: authorities, Certificates: []tls.Certificate{own}}
	}
}

func runWorkloads() {
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			longFaultEdges.Add(1)
		}
		stopping.Store(true)
	}()
	var running sync.WaitGroup
	for name, run := range workloads {
		if onlyLateReads && name != "late reads" {
			continue
		}
		running.Go(func() {
			operations, summary := run()
			emit(result{Workload: name, Operations: operations, Text: summary})
		})
	}
	running.Wait()
	if clusterAddresses != nil {
		emit(result{Workload: "redirections", Operations: int(redirections.Load()), Text: "followed on cluster ports"})
	}
}

// runClients runs so many clients at once, and returns when all have ended.
func runClients(name string, count int, work func(c *client)) {
	var running sync.WaitGroup
	for id := range count {
		running.Go(func() {
			c := newClient(name, id)
			defer c.disconnect()
			work(c)
		})
	}
	running.Wait()
}

// randomFor gives each client a generator of its own that follows from the seed.
func randomFor(name string, id int) *rand.Rand {
	hash := fnv.New32()
	hash.Write([]byte(name))
	return rand.New(rand.NewSource(seed ^ int64(hash.Sum32())<<16 ^ int64(id)<<48))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
