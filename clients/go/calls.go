package redan

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// SetOption sets the expiry or the condition of a write such as Set.
type SetOption func(*kvv1.SetRequest)

// TTL sets the TTL of the key.
func TTL(after time.Duration) SetOption {
	return func(r *kvv1.SetRequest) { r.Expiry = &kvv1.SetRequest_Ttl{Ttl: durationpb.New(after)} }
}

// ExpireAt sets the expiry time of the key.
func ExpireAt(at time.Time) SetOption {
	return func(r *kvv1.SetRequest) { r.Expiry = &kvv1.SetRequest_ExpireAt{ExpireAt: timestamppb.New(at)} }
}

// WithLease attaches the key to a lease.
func WithLease(lease *Lease) SetOption {
	return func(r *kvv1.SetRequest) { r.Expiry = &kvv1.SetRequest_LeaseId{LeaseId: lease.ID} }
}

// KeepTTL keeps the current expiry time of the key.
func KeepTTL() SetOption {
	return func(r *kvv1.SetRequest) { r.Expiry = &kvv1.SetRequest_KeepTtl{KeepTtl: true} }
}

// IfAbsent stores only if the key does not exist.
func IfAbsent() SetOption {
	return func(r *kvv1.SetRequest) { r.Condition = kvv1.SetCondition_SET_CONDITION_IF_ABSENT }
}

// IfPresent stores only if the key exists.
func IfPresent() SetOption {
	return func(r *kvv1.SetRequest) { r.Condition = kvv1.SetCondition_SET_CONDITION_IF_PRESENT }
}

// Get returns the string at a key, and whether there is one.
func (c *Client) Get(ctx context.Context, key string) ([]byte, bool, error) {
	request := &kvv1.GetRequest{Database: c.options.database, Key: []byte(key)}
	response, err := read(ctx, c, kvv1.KVServiceClient.Get, request)
	if err != nil || response.Value == nil {
		return nil, false, err
	}
	return response.Value, true, nil
}

// Set stores a string and returns true, or false if a condition prevented the write.
func (c *Client) Set(ctx context.Context, key string, value []byte, options ...SetOption) (bool, error) {
	response, err := c.set(ctx, c.setRequest(key, value, options))
	return response.GetApplied(), err
}

// Swap stores a string and returns the previous value, and whether there was one.
func (c *Client) Swap(ctx context.Context, key string, value []byte, options ...SetOption) ([]byte, bool, error) {
	request := c.setRequest(key, value, options)
	request.ReturnPrevious = true
	response, err := c.set(ctx, request)
	if err != nil || response.Previous == nil {
		return nil, false, err
	}
	return response.Previous, true, nil
}

func (c *Client) setRequest(key string, value []byte, options []SetOption) *kvv1.SetRequest {
	request := &kvv1.SetRequest{Database: c.options.database, Key: []byte(key), Value: value, RequestId: c.newID()}
	for _, option := range options {
		option(request)
	}
	return request
}

func (c *Client) set(ctx context.Context, request *kvv1.SetRequest) (*kvv1.SetResponse, error) {
	return write(ctx, c, kvv1.KVServiceClient.Set, request)
}

// Delete removes keys atomically and returns how many were removed.
func (c *Client) Delete(ctx context.Context, keys ...string) (uint64, error) {
	request := &kvv1.DeleteRequest{Database: c.options.database, Keys: encoded(keys), RequestId: c.newID()}
	response, err := write(ctx, c, kvv1.KVServiceClient.Delete, request)
	return response.GetDeleted(), err
}

// Exists returns how many of the keys exist.
func (c *Client) Exists(ctx context.Context, keys ...string) (uint64, error) {
	request := &kvv1.ExistsRequest{Database: c.options.database, Keys: encoded(keys)}
	response, err := read(ctx, c, kvv1.KVServiceClient.Exists, request)
	return response.GetCount(), err
}

// Increment increments the integer at a key (0 if missing) and returns the new value.
func (c *Client) Increment(ctx context.Context, key string, delta int64) (int64, error) {
	request := &kvv1.IncrementRequest{
		Database: c.options.database, Key: []byte(key), Delta: &delta, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.Increment, request)
	return response.GetValue(), err
}

// Expire sets the TTL of a key, and returns false if the key does not exist.
func (c *Client) Expire(ctx context.Context, key string, after time.Duration) (bool, error) {
	return c.expire(ctx, &kvv1.ExpireRequest{Key: []byte(key), Expiry: &kvv1.ExpireRequest_Ttl{Ttl: durationpb.New(after)}})
}

// ExpireAt sets the expiry time of a key, and returns false if the key does not exist.
func (c *Client) ExpireAt(ctx context.Context, key string, at time.Time) (bool, error) {
	expiry := &kvv1.ExpireRequest_ExpireAt{ExpireAt: timestamppb.New(at)}
	return c.expire(ctx, &kvv1.ExpireRequest{Key: []byte(key), Expiry: expiry})
}

// Persist removes the expiry time of a key and returns whether there was one.
func (c *Client) Persist(ctx context.Context, key string) (bool, error) {
	return c.expire(ctx, &kvv1.ExpireRequest{Key: []byte(key), Expiry: &kvv1.ExpireRequest_Persist{Persist: true}})
}

func (c *Client) expire(ctx context.Context, request *kvv1.ExpireRequest) (bool, error) {
	request.Database, request.RequestId = c.options.database, c.newID()
	response, err := write(ctx, c, kvv1.KVServiceClient.Expire, request)
	return response.GetApplied(), err
}

// Forever is the TTL of a key that does not expire.
const Forever time.Duration = -1

// TTLOf returns the TTL of a key (Forever if it does not expire), and whether the key exists.
func (c *Client) TTLOf(ctx context.Context, key string) (time.Duration, bool, error) {
	request := &kvv1.TtlRequest{Database: c.options.database, Key: []byte(key)}
	response, err := read(ctx, c, kvv1.KVServiceClient.Ttl, request)
	if err != nil || !response.GetExists() {
		return 0, false, err
	}
	if response.Ttl == nil {
		return Forever, true, nil
	}
	return response.Ttl.AsDuration(), true, nil
}

// GetMany returns the strings at several keys, read atomically; nil where there is none.
func (c *Client) GetMany(ctx context.Context, keys ...string) ([][]byte, error) {
	request := &kvv1.MultiGetRequest{Database: c.options.database, Keys: encoded(keys)}
	response, err := read(ctx, c, kvv1.KVServiceClient.MultiGet, request)
	if err != nil {
		return nil, err
	}
	values := make([][]byte, len(response.GetLookups()))
	for position, lookup := range response.GetLookups() {
		values[position] = lookup.Value
	}
	return values, nil
}

// SetMany stores several strings atomically.
func (c *Client) SetMany(ctx context.Context, entries map[string][]byte) error {
	_, err := c.setMany(ctx, entries, false)
	return err
}

// SetManyIfAbsent stores several strings atomically if none of the keys exists, and returns whether it did.
func (c *Client) SetManyIfAbsent(ctx context.Context, entries map[string][]byte) (bool, error) {
	return c.setMany(ctx, entries, true)
}

func (c *Client) setMany(ctx context.Context, entries map[string][]byte, ifAllAbsent bool) (bool, error) {
	request := &kvv1.MultiSetRequest{Database: c.options.database, IfAllAbsent: ifAllAbsent, RequestId: c.newID()}
	for key, value := range entries {
		request.Entries = append(request.Entries, &kvv1.KeyValue{Key: []byte(key), Value: value})
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.MultiSet, request)
	return response.GetApplied(), err
}

// Execute runs any command of the Redis API and returns its reply: nil, string (a status), []byte, int64, float64, bool,
// []any or []Pair. An argument is string, []byte, or any integer or float type.
func (c *Client) Execute(ctx context.Context, args ...any) (any, error) {
	words, err := arguments(args)
	if err != nil {
		return nil, err
	}
	if len(words) == 0 {
		return nil, errors.New("redan: a command has at least a name")
	}
	request := &kvv1.ExecuteRequest{Database: c.options.database, Args: words, ReadMode: c.options.readMode}
	call := invokeOnce[*kvv1.ExecuteRequest, *kvv1.ExecuteResponse]
	switch {
	case onlyReads(words[0]):
		call = read
	case isDataCommand(words[0]):
		request.RequestId = c.newID()
		call = write
	}
	response, err := call(ctx, c, kvv1.KVServiceClient.Execute, request)
	if err != nil {
		return nil, err
	}
	return valueOf(response.GetValue()), nil
}

func encoded(keys []string) [][]byte {
	all := make([][]byte, len(keys))
	for position, key := range keys {
		all[position] = []byte(key)
	}
	return all
}
