package redan

import (
	"context"
	"iter"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// HashSet sets fields of a hash atomically and returns how many are new.
func (c *Client) HashSet(ctx context.Context, key string, fields map[string][]byte) (uint64, error) {
	return c.hashSet(ctx, key, fields, false)
}

// HashSetIfAbsent sets a field unless it exists, and returns whether it did.
func (c *Client) HashSetIfAbsent(ctx context.Context, key, field string, value []byte) (bool, error) {
	added, err := c.hashSet(ctx, key, map[string][]byte{field: value}, true)
	return added == 1, err
}

func (c *Client) hashSet(ctx context.Context, key string, fields map[string][]byte, ifAbsent bool) (uint64, error) {
	request := &kvv1.HashSetRequest{Database: c.options.database, Key: []byte(key), IfAbsent: ifAbsent, RequestId: c.newID()}
	for field, value := range fields {
		request.Entries = append(request.Entries, &kvv1.FieldValue{Field: []byte(field), Value: value})
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashSet, request)
	return response.GetAdded(), err
}

// HashGet returns the value of a field, and whether there is one.
func (c *Client) HashGet(ctx context.Context, key, field string) ([]byte, bool, error) {
	values, err := c.HashGetMany(ctx, key, field)
	if err != nil || values[0] == nil {
		return nil, false, err
	}
	return values[0], true, nil
}

// HashGetMany returns the values of several fields, read atomically; nil where there is none.
func (c *Client) HashGetMany(ctx context.Context, key string, fields ...string) ([][]byte, error) {
	request := &kvv1.HashGetRequest{Database: c.options.database, Key: []byte(key), Fields: encoded(fields)}
	response, err := read(ctx, c, kvv1.KVServiceClient.HashGet, request)
	return foundValues(response.GetLookups()), err
}

// HashGetAll returns all fields of a hash, read atomically.
func (c *Client) HashGetAll(ctx context.Context, key string) (map[string][]byte, error) {
	request := &kvv1.HashGetAllRequest{Database: c.options.database, Key: []byte(key)}
	response, err := read(ctx, c, kvv1.KVServiceClient.HashGetAll, request)
	if err != nil {
		return nil, err
	}
	fields := make(map[string][]byte, len(response.GetEntries()))
	for _, entry := range response.GetEntries() {
		fields[string(entry.GetField())] = entry.GetValue()
	}
	return fields, nil
}

// HashDelete removes fields atomically and returns how many were removed.
func (c *Client) HashDelete(ctx context.Context, key string, fields ...string) (uint64, error) {
	request := &kvv1.HashDeleteRequest{
		Database: c.options.database, Key: []byte(key), Fields: encoded(fields), RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashDelete, request)
	return response.GetDeleted(), err
}

// HashIncrement increments the integer in a field (0 if missing) and returns the new value.
func (c *Client) HashIncrement(ctx context.Context, key, field string, delta int64) (int64, error) {
	request := &kvv1.HashIncrementRequest{
		Database: c.options.database, Key: []byte(key), Field: []byte(field), Delta: &delta, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashIncrement, request)
	return response.GetValue(), err
}

// Field is a field of a hash with its value.
type Field struct {
	Name  string
	Value []byte
}

// HashScan yields the fields of a hash that match a Redis glob pattern; an empty pattern matches all. A field that
// exists throughout the iteration is yielded at least once. If an error occurs, it is yielded and the iteration ends.
func (c *Client) HashScan(ctx context.Context, key, match string) iter.Seq2[Field, error] {
	request := &kvv1.HashScanRequest{Database: c.options.database, Key: []byte(key), Match: []byte(match)}
	return pages(func() ([]Field, string, error) {
		response, err := read(ctx, c, kvv1.KVServiceClient.HashScan, request)
		fields := make([]Field, len(response.GetEntries()))
		for position, entry := range response.GetEntries() {
			fields[position] = Field{string(entry.GetField()), entry.GetValue()}
		}
		request.PageToken = response.GetNextPageToken()
		return fields, request.PageToken, err
	})
}

// ListEnd is an end of a list. For a queue, push onto the tail and pop from the head.
type ListEnd = kvv1.ListEnd

const (
	// Head is the left end of a list, as in LPUSH and LPOP.
	Head ListEnd = kvv1.ListEnd_LIST_END_HEAD
	// Tail is the right end of a list, as in RPUSH and RPOP.
	Tail ListEnd = kvv1.ListEnd_LIST_END_TAIL
)

// ListPush pushes values onto one end of a list, in order, and returns its new length.
func (c *Client) ListPush(ctx context.Context, key string, end ListEnd, values ...[]byte) (uint64, error) {
	request := &kvv1.ListPushRequest{
		Database: c.options.database, Key: []byte(key), End: end, Values: values, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.ListPush, request)
	return response.GetLength(), err
}

// ListPop removes and returns up to count values from one end of a list.
func (c *Client) ListPop(ctx context.Context, key string, end ListEnd, count uint32) ([][]byte, error) {
	request := &kvv1.ListPopRequest{
		Database: c.options.database, Keys: [][]byte{[]byte(key)}, End: end, Count: count, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.ListPop, request)
	return response.GetValues(), err
}

// ListWait pops a value from the first non-empty list. If all are empty, it blocks for up to wait, like BLPOP. It
// returns the key of the list and the value, which is nil if none arrived in time. It is not retried if its outcome is
// unknown.
func (c *Client) ListWait(ctx context.Context, wait time.Duration, end ListEnd, keys ...string) (string, []byte, error) {
	request := &kvv1.ListPopRequest{
		Database: c.options.database, Keys: encoded(keys), End: end, Wait: durationpb.New(wait),
	}
	response, err := await(ctx, c, wait, false, kvv1.KVServiceClient.ListPop, request)
	if err != nil || len(response.GetValues()) == 0 {
		return "", nil, err
	}
	return string(response.GetKey()), response.GetValues()[0], nil
}

// ListMove moves a value from one list to another and returns it, nil if there was none.
func (c *Client) ListMove(ctx context.Context, source string, from ListEnd, destination string, to ListEnd) ([]byte, error) {
	request := &kvv1.ListMoveRequest{
		Database: c.options.database, Source: []byte(source), SourceEnd: from, Destination: []byte(destination),
		DestinationEnd: to, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.ListMove, request)
	return response.GetValue(), err
}

// ListRange returns the values between two indexes, inclusive; -1 is the last.
func (c *Client) ListRange(ctx context.Context, key string, start, stop int64) ([][]byte, error) {
	request := &kvv1.ListRangeRequest{Database: c.options.database, Key: []byte(key), Start: start, Stop: &stop}
	response, err := read(ctx, c, kvv1.KVServiceClient.ListRange, request)
	return response.GetValues(), err
}

// ListLength returns how many values a list has.
func (c *Client) ListLength(ctx context.Context, key string) (uint64, error) {
	request := &kvv1.ListLengthRequest{Database: c.options.database, Key: []byte(key)}
	response, err := read(ctx, c, kvv1.KVServiceClient.ListLength, request)
	return response.GetLength(), err
}

// ListTrim keeps only the values from index start to stop, inclusive, like LTRIM.
func (c *Client) ListTrim(ctx context.Context, key string, start, stop int64) error {
	request := &kvv1.ListTrimRequest{
		Database: c.options.database, Key: []byte(key), Start: start, Stop: &stop, RequestId: c.newID(),
	}
	_, err := write(ctx, c, kvv1.KVServiceClient.ListTrim, request)
	return err
}

// SetAdd adds members to a set atomically and returns how many are new.
func (c *Client) SetAdd(ctx context.Context, key string, members ...string) (uint64, error) {
	request := &kvv1.SetAddRequest{
		Database: c.options.database, Key: []byte(key), Members: encoded(members), RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SetAdd, request)
	return response.GetAdded(), err
}

// SetRemove removes members of a set atomically and returns how many were removed.
func (c *Client) SetRemove(ctx context.Context, key string, members ...string) (uint64, error) {
	request := &kvv1.SetRemoveRequest{
		Database: c.options.database, Key: []byte(key), Members: encoded(members), RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SetRemove, request)
	return response.GetRemoved(), err
}

// SetContains reports for each member whether it is in the set.
func (c *Client) SetContains(ctx context.Context, key string, members ...string) ([]bool, error) {
	request := &kvv1.SetContainsRequest{Database: c.options.database, Key: []byte(key), Members: encoded(members)}
	response, err := read(ctx, c, kvv1.KVServiceClient.SetContains, request)
	return response.GetContained(), err
}

// SetMembers returns all members of a set, read atomically.
func (c *Client) SetMembers(ctx context.Context, key string) ([]string, error) {
	request := &kvv1.SetMembersRequest{Database: c.options.database, Key: []byte(key)}
	response, err := read(ctx, c, kvv1.KVServiceClient.SetMembers, request)
	return decoded(response.GetMembers()), err
}

// SetScan yields the members of a set that match a Redis glob pattern, with the same guarantees as HashScan.
func (c *Client) SetScan(ctx context.Context, key, match string) iter.Seq2[string, error] {
	request := &kvv1.SetScanRequest{Database: c.options.database, Key: []byte(key), Match: []byte(match)}
	return pages(func() ([]string, string, error) {
		response, err := read(ctx, c, kvv1.KVServiceClient.SetScan, request)
		request.PageToken = response.GetNextPageToken()
		return decoded(response.GetMembers()), request.PageToken, err
	})
}

// SetPop removes and returns up to count random members of a set.
func (c *Client) SetPop(ctx context.Context, key string, count uint32) ([]string, error) {
	request := &kvv1.SetPopRequest{Database: c.options.database, Key: []byte(key), Count: count, RequestId: c.newID()}
	response, err := write(ctx, c, kvv1.KVServiceClient.SetPop, request)
	return decoded(response.GetMembers()), err
}

// SetOperation says how sets are combined.
type SetOperation = kvv1.SetOperation

const (
	// Union selects the members that are in any of the sets, like SUNION.
	Union SetOperation = kvv1.SetOperation_SET_OPERATION_UNSPECIFIED
	// Intersection selects the members that are in all of the sets, like SINTER.
	Intersection SetOperation = kvv1.SetOperation_SET_OPERATION_INTERSECTION
	// Difference selects the members of the first set that are in none of the others, like SDIFF.
	Difference SetOperation = kvv1.SetOperation_SET_OPERATION_DIFFERENCE
)

// SetCombine returns the union, intersection or difference of sets.
func (c *Client) SetCombine(ctx context.Context, operation SetOperation, keys ...string) ([]string, error) {
	request := &kvv1.SetCombineRequest{Database: c.options.database, Keys: encoded(keys), Operation: operation}
	response, err := read(ctx, c, kvv1.KVServiceClient.SetCombine, request)
	return decoded(response.GetMembers()), err
}

// SetStore stores at a key the union, intersection or difference of sets, and returns its number of members.
func (c *Client) SetStore(ctx context.Context, destination string, operation SetOperation, keys ...string) (uint64, error) {
	request := &kvv1.SetCombineRequest{
		Database: c.options.database, Keys: encoded(keys), Operation: operation, Destination: []byte(destination),
		RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SetCombine, request)
	return response.GetCount(), err
}

// pages yields what is on all pages; ask returns one and the token of the next.
func pages[Item any](ask func() ([]Item, string, error)) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		for {
			items, token, err := ask()
			if err != nil {
				var none Item
				yield(none, err)
				return
			}
			for _, item := range items {
				if !yield(item, nil) {
					return
				}
			}
			if token == "" {
				return
			}
		}
	}
}

func decoded(texts [][]byte) []string {
	all := make([]string, len(texts))
	for position, text := range texts {
		all[position] = string(text)
	}
	return all
}
