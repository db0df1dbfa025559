package redan_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/clusterv1"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

type watchStream = grpc.ServerStreamingServer[kvv1.WatchResponse]

func (n *node) Watch(request *kvv1.WatchRequest, stream watchStream) error {
	n.mutex.Lock()
	n.watches = append(n.watches, request)
	n.mutex.Unlock()
	return n.watched(request, stream)
}

func (n *node) LeaseGrant(ctx context.Context, request *kvv1.LeaseGrantRequest) (*kvv1.LeaseGrantResponse, error) {
	return &kvv1.LeaseGrantResponse{LeaseId: 5, Ttl: request.GetTtl()}, n.next(ctx, request.GetRequestId())
}

func (n *node) LeaseKeepAlive(ctx context.Context, _ *kvv1.LeaseKeepAliveRequest) (*kvv1.LeaseKeepAliveResponse, error) {
	return &kvv1.LeaseKeepAliveResponse{Ttl: durationpb.New(time.Minute)}, n.next(ctx, "")
}

func (n *node) LeaseRevoke(ctx context.Context, request *kvv1.LeaseRevokeRequest) (*kvv1.LeaseRevokeResponse, error) {
	return &kvv1.LeaseRevokeResponse{}, n.next(ctx, request.GetRequestId())
}

// changes returns a response with changes of entries of the log, each with one change.
func changes(indexes ...uint64) *kvv1.WatchResponse {
	response := &kvv1.WatchResponse{Next: &kvv1.WatchPosition{Index: 1}}
	for _, index := range indexes {
		response.Changes = append(response.Changes, &kvv1.KeyChange{Index: index, Key: []byte("k")})
		response.Next = &kvv1.WatchPosition{Index: index, Place: 1}
	}
	return response
}

// telling returns a handler that sends responses and then ends with an error, or waits if that is nil.
func telling(end error, responses ...*kvv1.WatchResponse) func(*kvv1.WatchRequest, watchStream) error {
	return func(_ *kvv1.WatchRequest, stream watchStream) error {
		for _, response := range responses {
			if err := stream.Send(response); err != nil {
				return err
			}
		}
		if end == nil {
			<-stream.Context().Done()
		}
		return end
	}
}

func told(t *testing.T, watch *redan.Watch, count int) []uint64 {
	t.Helper()
	var indexes []uint64
	for change, err := range watch.Changes() {
		if err != nil {
			t.Fatal(err)
		}
		if indexes = append(indexes, change.Position.Index); len(indexes) == count {
			break
		}
	}
	return indexes
}

func TestWatchIsRedirectedToTheShardThatOwnsItsKeys(t *testing.T) {
	one, cutOff, owner := serve(t), serve(t), serve(t)
	metadata := map[string]string{"outcome": "not_applied", "nodes": cutOff.address + "," + owner.address}
	one.watched = telling(refusalWith(codes.FailedPrecondition, "WRONG_SHARD", metadata))
	cutOff.watched = telling(refusal(codes.Unavailable, "SHARD_UNREACHABLE", "not_applied"))
	owner.watched = telling(nil, changes(3))
	watch, err := clientOf(t, []string{one.address}).Watch(t.Context(), redan.Key("k"), redan.WatchOptions{})
	check(t, err)
	defer watch.Close()
	same(t, told(t, watch, 1), []uint64{3})
}

func TestWatchResumesAtItsPositionOnAnotherNode(t *testing.T) {
	one, other := serve(t), serve(t)
	one.watched = telling(connection, changes(), changes(3, 4))
	other.status = func() *clusterv1.StatusResponse { return leading(other, other) }
	other.watched = telling(nil, changes(5), changes(6))
	watch, err := clientOf(t, []string{one.address, other.address}).Watch(t.Context(), redan.Prefix("k"), redan.WatchOptions{})
	check(t, err)
	defer watch.Close()
	same(t, told(t, watch, 2), []uint64{3, 4})
	same(t, watch.Position(), redan.Position{Index: 4, Place: 1})
	same(t, told(t, watch, 2), []uint64{5, 6})
	resumed := other.watches[0]
	same(t, []any{resumed.GetStart().GetIndex(), string(resumed.GetPrefix())}, []any{uint64(4), "k"})
}

func TestWatchTriesEachOtherNodeOnceAfterACompactionError(t *testing.T) {
	compacted := refusal(codes.OutOfRange, "COMPACTED", "rejected")
	one, other := serve(t), serve(t)
	one.watched, other.watched = telling(compacted), telling(compacted, changes(3))
	client := clientOf(t, []string{one.address, other.address})
	watch, err := client.Watch(t.Context(), redan.Key("k"), redan.WatchOptions{From: redan.Position{Index: 2}})
	check(t, err)
	defer watch.Close()
	same(t, told(t, watch, 1), []uint64{3})
	for _, err := range watch.Changes() {
		if !errors.Is(err, redan.ErrCompacted) || !errors.Is(err, redan.ErrRejected) {
			t.Fatal(err)
		}
	}
}

func TestWatchIterationEndsOnCloseAndReportsACancelledContext(t *testing.T) {
	one := serve(t)
	one.watched = telling(nil, changes())
	client := clientOf(t, []string{one.address})
	watch, err := client.Watch(t.Context(), redan.Keys{}, redan.WatchOptions{})
	check(t, err)
	time.AfterFunc(time.Millisecond, watch.Close)
	for _, err := range watch.Changes() {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	watch, err = client.Watch(ctx, redan.Keys{}, redan.WatchOptions{})
	check(t, err)
	enough := errors.New("enough")
	time.AfterFunc(time.Millisecond, func() { cancel(enough) })
	var errs []error
	for _, err := range watch.Changes() {
		errs = append(errs, err)
	}
	if len(errs) != 1 || !errors.Is(errs[0], enough) {
		t.Fatal(errs)
	}
}

func TestLeaseContextIsCancelledWhenTheLeaseIsLost(t *testing.T) {
	for name, failures := range map[string][]error{
		"it was revoked":                {nil, refusal(codes.NotFound, "LEASE_NOT_FOUND", "rejected")},
		"it was not kept alive in time": append([]error{nil}, slices.Repeat([]error{noLeader}, 100_000)...),
	} {
		t.Run(name, func(t *testing.T) {
			one := serve(t)
			one.failures = failures
			lease, err := clientOf(t, []string{one.address}).Lease(t.Context(), 3*time.Second)
			check(t, err)
			<-lease.Context().Done()
			if cause := context.Cause(lease.Context()); !errors.Is(cause, redan.ErrLeaseLost) {
				t.Fatal(cause)
			}
			if err := lease.Close(); !errors.Is(err, redan.ErrLeaseLost) || !strings.HasSuffix(err.Error(), name) {
				t.Fatal(err)
			}
		})
	}
}

func TestClosingTheClientClosesItsLeasesAndWatches(t *testing.T) {
	one := serve(t)
	one.watched = telling(nil, changes())
	client := clientOf(t, []string{one.address})
	lease, err := client.Lease(t.Context(), time.Minute)
	check(t, err)
	watch, err := client.Watch(t.Context(), redan.Keys{}, redan.WatchOptions{})
	check(t, err)
	check(t, client.Close())
	same(t, one.calls, 2) // the lease was granted and revoked
	check(t, lease.Close())
	for _, err := range watch.Changes() {
		t.Fatal(err)
	}
}
