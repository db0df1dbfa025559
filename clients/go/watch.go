package redan

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// ChangeKind says how a key has changed.
type ChangeKind = kvv1.ChangeKind

const (
	// Stored: the key was created or changed.
	Stored ChangeKind = kvv1.ChangeKind_CHANGE_KIND_STORED
	// Removed: the key was deleted.
	Removed ChangeKind = kvv1.ChangeKind_CHANGE_KIND_REMOVED
	// Flushed: all keys of the database were deleted (FLUSHDB, FLUSHALL).
	Flushed ChangeKind = kvv1.ChangeKind_CHANGE_KIND_FLUSHED
	// Swapped: the database was swapped with another one (SWAPDB), so read its keys again.
	Swapped ChangeKind = kvv1.ChangeKind_CHANGE_KIND_SWAPPED
)

// Position is a position in the history of changes, valid on every node.
type Position struct {
	// Index is the index of an entry in the replicated log.
	Index uint64
	// Place is the offset of the change within that log entry, counted from 0.
	Place uint32
}

// Change is one change of a key.
type Change struct {
	Kind ChangeKind
	// Event is the name of the equivalent Redis keyspace event, such as set, hset, del or expired.
	Event string
	// Key is the changed key; empty for Flushed and Swapped.
	Key string
	// Type is the key's new type, such as string; empty if the key was deleted.
	Type string
	// Value is the new value of a string key. It is nil for other types, and for values over 1 MiB: read those with
	// Get.
	Value []byte
	// PreviousType is the key's previous type, if WithPrevious is set; empty if the key did not exist.
	PreviousType string
	// PreviousValue is the key's previous value, if WithPrevious is set; nil in the same cases as Value.
	PreviousValue []byte
	Position      Position
}

// WatchOptions say which changes are reported, and in how much detail.
type WatchOptions struct {
	// WithPrevious adds the previous values.
	WithPrevious bool
	// From is the position to start from, such as the Position of an earlier watch. The zero value starts now.
	From Position
}

// Watch reports changes of keys. If its node fails, it resumes on another one, without missing or repeating a change.
type Watch struct {
	client  *Client
	given   context.Context //nolint:containedctx // a watch is a call that lasts
	ctx     context.Context //nolint:containedctx // ends with the one that was given, or with Close
	end     context.CancelFunc
	request *kvv1.WatchRequest // its start moves on with the responses
	changes []*kvv1.KeyChange  // those that came and were not told yet

	stream     grpc.ServerStreamingClient[kvv1.WatchResponse] // nil while there is none
	endStream  context.CancelFunc
	connection *connection
	address    string

	compacted *Error          // what a node said that does not keep the next change; another one may
	asked     map[string]bool // who was asked for it since then
	// owners are the nodes of the shard that owns the keys, which a node of another shard has named; then the given ones.
	owners []string
}

// Watch subscribes to changes of keys. To keep a local copy of the keys, read them after Watch returns, then apply the
// changes. Cancelling ctx closes the watch.
func (c *Client) Watch(ctx context.Context, keys Keys, what WatchOptions) (*Watch, error) {
	request := &kvv1.WatchRequest{Database: c.options.database, WithPrevious: what.WithPrevious}
	switch {
	case keys.one != nil:
		request.Keys = &kvv1.WatchRequest_Key{Key: []byte(*keys.one)}
	case keys.bounds != nil:
		request.Keys = &kvv1.WatchRequest_Range{Range: keys.bounds}
	default:
		request.Keys = &kvv1.WatchRequest_Prefix{Prefix: []byte(keys.prefix)}
	}
	if what.From != (Position{}) {
		request.Start = &kvv1.WatchPosition{Index: what.From.Index, Place: what.From.Place}
	}
	made := &Watch{client: c, given: ctx, request: request, asked: map[string]bool{}, endStream: func() {}}
	made.ctx, made.end = context.WithCancel(ctx)
	if err := made.receive(); err != nil {
		made.end()
		return nil, err
	}
	c.opens(made, made.Close)
	context.AfterFunc(made.ctx, func() { c.ended(made) })
	return made, nil
}

// Close ends the watch; a loop over it ends too.
func (w *Watch) Close() { w.end() }

// Position is the position after the last reported change. Another watch can resume from it, even in another process.
func (w *Watch) Position() Position {
	if len(w.changes) > 0 {
		return Position{w.changes[0].GetIndex(), w.changes[0].GetPlace()}
	}
	return Position{w.request.GetStart().GetIndex(), w.request.GetStart().GetPlace()}
}

// Changes yields changes as they happen, until the watch is closed. If an error occurs, it is yielded and the iteration
// ends. It is the context's error if the context is done, or ErrCompacted if the next change is no longer in the
// history. After any other error, call Changes again to resume from the same position.
func (w *Watch) Changes() iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for {
			for len(w.changes) > 0 && w.ctx.Err() == nil {
				next := w.changes[0]
				w.changes = w.changes[1:]
				if !yield(changeOf(next), nil) {
					return
				}
			}
			err := context.Cause(w.given)
			if err == nil {
				err = w.receive()
			}
			if err != nil {
				if w.given.Err() != nil || w.ctx.Err() == nil { // and not closed
					yield(Change{}, err)
				}
				return
			}
		}
	}
}

func changeOf(told *kvv1.KeyChange) Change {
	return Change{
		Kind: told.GetKind(), Event: told.GetEvent(), Key: string(told.GetKey()), Type: told.GetType(), Value: told.Value,
		PreviousType: told.GetPreviousType(), PreviousValue: told.PreviousValue,
		Position: Position{told.GetIndex(), told.GetPlace()},
	}
}

// receive takes the next response, from any node.
func (w *Watch) receive() error {
	var attempts *attempts
	for w.ctx.Err() == nil {
		wasOpen := w.stream != nil
		if !wasOpen {
			if attempts == nil {
				attempts = readAttempts(&w.client.options, time.Now())
			}
			address, err := w.choose(attempts)
			if err != nil {
				return err
			}
			w.address = address
		}
		failure := w.next(wasOpen)
		if failure == nil {
			return nil
		}
		w.endStream()
		w.stream = nil
		if failure.Reason == "COMPACTED" {
			w.compacted = failure
		}
		if w.compacted != nil {
			w.asked[w.address] = true
			continue
		}
		if nodes := failure.Metadata["nodes"]; failure.Reason == "WRONG_SHARD" && nodes != "" && len(w.owners) == 0 {
			w.client.learnShards(w.ctx, w.address, w.client.options.attemptTimeout/3)
			w.owners = strings.Split(nodes, ",")
			for _, given := range w.client.routes.given {
				if given != w.address && !slices.Contains(w.owners, given) {
					w.owners = append(w.owners, given)
				}
			}
		}
		if attempts == nil {
			attempts = readAttempts(&w.client.options, time.Now())
		}
		if err := w.client.pause(w.ctx, attempts, w.address, failure, true); err != nil {
			return err
		}
	}
	return context.Cause(w.ctx)
}

// next takes the next response of the node that was chosen, of a new stream unless there is one.
func (w *Watch) next(wasOpen bool) *Error {
	limit := w.client.options.attemptTimeout / 3
	if !wasOpen {
		connection, failure := w.client.connect(w.ctx, w.address, true, limit)
		if failure != nil {
			return failure
		}
		ctx, end := context.WithCancel(w.client.authorized(w.ctx))
		context.AfterFunc(ctx, connection.release)
		w.connection, w.endStream = connection, end
		if failure := w.check(limit); failure != nil {
			return failure
		}
		stream, err := kvv1.NewKVServiceClient(connection).Watch(ctx, w.request)
		if err != nil {
			return errorOfCall(err)
		}
		w.stream = stream
	}
	response, err := w.stream.Recv()
	if err != nil {
		return errorOfCall(err)
	}
	if wasOpen && len(response.GetChanges()) == 0 && proto.Equal(response.GetNext(), w.request.GetStart()) {
		if failure := w.check(limit); failure != nil {
			return failure
		}
	}
	w.changes = response.GetChanges()
	w.request.Start = response.GetNext()
	w.compacted = nil
	clear(w.asked)
	return nil
}

// choose returns the node to ask: the leader, but if changes are missing there, each other node once.
func (w *Watch) choose(attempts *attempts) (string, error) {
	if len(w.owners) > 0 {
		address := w.owners[0]
		w.owners = w.owners[1:]
		return address, nil
	}
	if w.compacted == nil {
		return w.client.find(w.ctx, attempts), nil
	}
	for _, address := range w.client.routes.candidates(time.Now()) {
		if !w.asked[address] {
			return address, nil
		}
	}
	return "", w.compacted
}

// check verifies that a silent node still receives changes: a partitioned one knows no leader.
func (w *Watch) check(limit time.Duration) *Error {
	status, failure := w.client.askStatus(w.ctx, w.connection, limit)
	if failure != nil && failure.Code == codes.PermissionDenied {
		return nil // a user who has no right to ask may still watch
	}
	if failure == nil && status.GetLeader() == "" {
		return &Error{Code: codes.Unavailable, Reason: "NO_LEADER", Message: w.address + " knows no leader", outcome: ErrNotApplied}
	}
	return failure
}
