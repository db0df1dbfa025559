package redan_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/clusterv1"
)

var wrongCluster = refusal(codes.FailedPrecondition, "WRONG_CLUSTER", "not_applied")

// calls are the ways in which a request is sent.
var calls = map[string]func(context.Context, *redan.Client){
	"short call":       func(ctx context.Context, c *redan.Client) { _, _ = c.Increment(ctx, "n", 1) },
	"blocking pop":     func(ctx context.Context, c *redan.Client) { _, _, _ = c.ListWait(ctx, time.Hour, redan.Head, "jobs") },
	"blocking command": func(ctx context.Context, c *redan.Client) { _, _ = c.Execute(ctx, "BLPOP", "jobs", 0) },
	"pipeline":         func(ctx context.Context, c *redan.Client) { _, _ = c.Pipeline().Command("GET", "k").Execute(ctx) },
	"watch":            func(ctx context.Context, c *redan.Client) { _, _ = c.Watch(ctx, redan.Key("k"), redan.WatchOptions{}) },
	"scan": func(ctx context.Context, c *redan.Client) {
		for range c.ScanStream(ctx, redan.ScanOptions{}) {
		}
	},
}

// of makes a node answer every call, and say that it is in a cluster that a node leads.
func (n *node) of(clusterID string, leader *node) *node {
	n.scans, n.watched = []scanned{{key: "last"}}, telling(nil, changes())
	n.status = func() *clusterv1.StatusResponse {
		status := leading(n, leader)
		status.ClusterId = clusterID
		return status
	}
	return n
}

// foreign serves a node of another cluster.
func foreign(t *testing.T) *node {
	t.Helper()
	other := serve(t)
	return other.of("theirs", other)
}

func TestClientStaysAtTheGivenAddressIfTheLeadersLeadsElsewhere(t *testing.T) {
	for name, call := range calls {
		for why, failure := range map[string]error{"another cluster": nil, "another password": wrongToken} {
			t.Run(name+", "+why, func(t *testing.T) {
				other := foreign(t)
				other.statusFailure = failure
				one := serve(t).of("ours", other)
				call(t.Context(), clientOf(t, []string{one.address}))
				same(t, []int32{one.received.Load(), other.received.Load()}, []int32{1, 0})
			})
		}
	}
}

func TestClientDoesNotFailOverToAMembersAddressThatLeadsElsewhere(t *testing.T) {
	for _, failure := range []error{nil, wrongToken} {
		one, other := serve(t), foreign(t)
		one.status = func() *clusterv1.StatusResponse {
			status := leading(one, one)
			status.Members = append(status.Members, &clusterv1.Member{GrpcAddress: other.address})
			return status
		}
		one.failures, other.statusFailure = []error{noLeader}, failure
		one.watched = telling(refusal(codes.OutOfRange, "COMPACTED", "rejected"))
		client := clientOf(t, []string{one.address})
		_, err := client.Increment(t.Context(), "n", 1)
		check(t, err)
		status, err := client.Status(t.Context())
		check(t, err)
		_, err = client.Watch(t.Context(), redan.Key("k"), redan.WatchOptions{})
		same(t, []any{status.GetClusterId(), errors.Is(err, redan.ErrCompacted)}, []any{"ours", true})
		same(t, other.received.Load(), int32(0))
	}
}

func TestWatchGoesOnlyToAShardOfItsOwnCluster(t *testing.T) {
	for _, isGiven := range []bool{false, true} {
		one, owner, other := serve(t), serve(t), foreign(t)
		owner.of("shard 1", owner)
		given, named := []string{one.address}, other.address+","+owner.address
		if isGiven {
			given, named = append(given, owner.address), other.address
		}
		one.shardIDs = []string{"ours", "shard 1"}
		metadata := map[string]string{"outcome": "not_applied", "nodes": named}
		one.watched = telling(refusalWith(codes.FailedPrecondition, "WRONG_SHARD", metadata))
		calls["watch"](t.Context(), clientOf(t, given))
		same(t, []int32{owner.received.Load(), other.received.Load()}, []int32{1, 0})
	}
}

func TestDiscoveredLeaderIsAskedForItsClusterOnceOnEachConnection(t *testing.T) {
	leader := serve(t)
	one := serve(t).of("ours", leader)
	client := clientOf(t, []string{one.address})
	for range streamsMax {
		calls["short call"](t.Context(), client)
		calls["blocking command"](t.Context(), client)
	}
	same(t, []int32{one.statusCalls.Load(), leader.statusCalls.Load()}, []int32{1, 2})
	same(t, leader.received.Load(), int32(2*streamsMax))
}

func TestClusterIsCheckedAgainAfterACallWasRefused(t *testing.T) {
	leader := serve(t)
	one := serve(t).of("ours", leader)
	client := clientOf(t, []string{one.address})
	calls["blocking command"](t.Context(), client)
	one.statusFailure, leader.failures = noLeader, []error{wrongCluster}
	calls["blocking command"](t.Context(), client)
	// Once for each of the two connections for waiting calls, and once to find the leader.
	same(t, []int32{leader.received.Load(), leader.statusCalls.Load()}, []int32{3, 3})
}

func TestNewClusterIDAtAGivenAddressIsAdopted(t *testing.T) {
	one, restored := serve(t), foreign(t)
	client := clientOf(t, []string{one.address})
	calls["short call"](t.Context(), client)
	one.of("theirs", restored).failures = []error{noLeader}
	calls["short call"](t.Context(), client)
	same(t, restored.received.Load(), int32(1))
}

func TestEachCallToADiscoveredAddressNamesItsCluster(t *testing.T) {
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			leader := serve(t)
			one := serve(t).of("ours", leader.of("ours", leader))
			call(t.Context(), clientOf(t, []string{one.address}))
			same(t, leader.named, []string{"ours"})
		})
	}
}

func TestCallThatAnotherClusterRefusesGoesToAGivenAddress(t *testing.T) {
	proxy := serve(t)
	proxy.failures = []error{wrongCluster}
	one := serve(t).of("ours", proxy)
	_, err := clientOf(t, []string{one.address}).Increment(t.Context(), "n", 1)
	check(t, err)
	same(t, []int{one.calls, proxy.calls, len(one.named)}, []int{1, 1, 0})
}

func TestWaitingCallsHoldUpNeitherShortCallsNorEachOther(t *testing.T) {
	for name, call := range calls {
		if name == "short call" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			one := serve(t)
			one.held.Store(streamsMax + 1)
			client := clientOf(t, []string{one.address}, redan.WithTimeout(time.Hour, time.Hour))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			var waiting sync.WaitGroup
			defer waiting.Wait()
			defer cancel()
			for range streamsMax + 1 {
				waiting.Go(func() { call(ctx, client) })
			}
			for one.received.Load() <= streamsMax && ctx.Err() == nil {
				time.Sleep(time.Millisecond)
			}
			_, err := client.Increment(ctx, "n", 1)
			check(t, err)
		})
	}
}
