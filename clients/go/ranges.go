package redan

import (
	"context"
	"errors"
	"iter"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// Keys selects keys; its zero value selects all.
type Keys struct {
	prefix string
	bounds *kvv1.KeyRange
	one    *string
}

// Key selects a single key. Only Watch accepts it.
func Key(key string) Keys { return Keys{one: &key} }

// Prefix selects all keys that start with prefix.
func Prefix(prefix string) Keys { return Keys{prefix: prefix} }

// Between selects the keys from first, inclusive, to end, exclusive, in byte order. An empty end means no upper bound.
func Between(first, end string) Keys {
	return Keys{bounds: &kvv1.KeyRange{First: []byte(first), End: []byte(end)}}
}

var errOneKey = errors.New("redan: Key is for Watch only; Get reads a key, and Delete removes it")

// RangeEntry is a key returned by Range, with its type and value.
type RangeEntry struct {
	Key string
	// Type is the key's type, such as string or hash.
	Type string
	// Value is the string at the key; nil if the key holds another type, or if only keys were asked for.
	Value []byte
	// ValueOmitted is true if the value was left out because the response would be too large. Use Get to read it.
	ValueOmitted bool
}

// RangeOptions are the options of Range.
type RangeOptions struct {
	// Limit is the maximum number of keys; 0 for all.
	Limit int
	// Reverse returns the keys in descending order.
	Reverse bool
	// KeysOnly returns the keys without their values.
	KeysOnly bool
}

// pageKeysMax is how many keys a page may have.
const pageKeysMax = 10_000

// Range yields keys in byte order. A key that exists throughout the iteration is yielded exactly once. If an error
// occurs, it is yielded and the iteration ends.
func (c *Client) Range(ctx context.Context, keys Keys, how RangeOptions) iter.Seq2[RangeEntry, error] {
	return func(yield func(RangeEntry, error) bool) {
		if keys.one != nil {
			yield(RangeEntry{}, errOneKey)
			return
		}
		request := &kvv1.RangeRequest{
			Database: c.options.database, Reverse: how.Reverse, KeysOnly: how.KeysOnly,
			Limit: uint32(max(0, min(how.Limit, pageKeysMax))), //nolint:gosec // it is in range
		}
		if keys.bounds != nil {
			request.Keys = &kvv1.RangeRequest_Range{Range: keys.bounds}
		} else {
			request.Keys = &kvv1.RangeRequest_Prefix{Prefix: []byte(keys.prefix)}
		}
		count := 0
		for {
			response, err := read(ctx, c, kvv1.KVServiceClient.Range, request)
			if err != nil {
				yield(RangeEntry{}, err)
				return
			}
			for _, found := range response.GetEntries() {
				entry := RangeEntry{string(found.GetKey()), found.GetType(), found.Value, found.GetValueOmitted()}
				if count++; !yield(entry, nil) || count == how.Limit {
					return
				}
			}
			if request.PageToken = response.GetNextPageToken(); request.PageToken == "" {
				return
			}
		}
	}
}

// DeleteRange removes keys atomically and returns how many were removed. If limit is positive, only the first
// limit keys are removed. If it is 0, the range must have at most 100,000 keys.
func (c *Client) DeleteRange(ctx context.Context, keys Keys, limit uint32) (uint64, error) {
	if keys.one != nil {
		return 0, errOneKey
	}
	request := &kvv1.DeleteRangeRequest{Database: c.options.database, Limit: limit, RequestId: c.newID()}
	if keys.bounds != nil {
		request.Keys = &kvv1.DeleteRangeRequest_Range{Range: keys.bounds}
	} else {
		request.Keys = &kvv1.DeleteRangeRequest_Prefix{Prefix: []byte(keys.prefix)}
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.DeleteRange, request)
	return response.GetDeleted(), err
}

// CompareAndSwap stores a string if the key has the expected value, and returns whether it did. If not, it also returns
// the current value. A nil expected value requires that the key does not exist, and a nil new value deletes the key.
// The options may set the expiry; IfAbsent and IfPresent are an error.
func (c *Client) CompareAndSwap(
	ctx context.Context, key string, expected, value []byte, options ...SetOption,
) (bool, []byte, error) {
	request := &kvv1.CompareAndSwapRequest{
		Database: c.options.database, Key: []byte(key), Expected: expected, Value: value, RequestId: c.newID(),
	}
	asked := &kvv1.SetRequest{}
	for _, option := range options {
		option(asked)
	}
	if asked.GetCondition() != kvv1.SetCondition_SET_CONDITION_UNSPECIFIED {
		return false, nil, errors.New("redan: CompareAndSwap has a condition already")
	}
	switch expiry := asked.GetExpiry().(type) {
	case *kvv1.SetRequest_Ttl:
		request.Expiry = &kvv1.CompareAndSwapRequest_Ttl{Ttl: expiry.Ttl}
	case *kvv1.SetRequest_ExpireAt:
		request.Expiry = &kvv1.CompareAndSwapRequest_ExpireAt{ExpireAt: expiry.ExpireAt}
	case *kvv1.SetRequest_KeepTtl:
		request.Expiry = &kvv1.CompareAndSwapRequest_KeepTtl{KeepTtl: expiry.KeepTtl}
	case *kvv1.SetRequest_LeaseId:
		request.Expiry = &kvv1.CompareAndSwapRequest_LeaseId{LeaseId: expiry.LeaseId}
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.CompareAndSwap, request)
	return response.GetSwapped(), response.GetCurrent(), err
}
