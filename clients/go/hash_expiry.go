package redan

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// HashExpire sets the TTL of fields. It returns for each field whether it exists.
func (c *Client) HashExpire(ctx context.Context, key string, after time.Duration, fields ...string) ([]bool, error) {
	expiry := &kvv1.HashExpireRequest_Ttl{Ttl: durationpb.New(after)}
	return c.hashExpire(ctx, key, fields, &kvv1.HashExpireRequest{Expiry: expiry})
}

// HashExpireAt sets the expiry time of fields. It returns for each field whether it exists.
func (c *Client) HashExpireAt(ctx context.Context, key string, at time.Time, fields ...string) ([]bool, error) {
	expiry := &kvv1.HashExpireRequest_ExpireAt{ExpireAt: timestamppb.New(at)}
	return c.hashExpire(ctx, key, fields, &kvv1.HashExpireRequest{Expiry: expiry})
}

// HashPersist removes the expiry times of fields. It returns for each field whether it had one.
func (c *Client) HashPersist(ctx context.Context, key string, fields ...string) ([]bool, error) {
	expiry := &kvv1.HashExpireRequest_Persist{Persist: true}
	return c.hashExpire(ctx, key, fields, &kvv1.HashExpireRequest{Expiry: expiry})
}

func (c *Client) hashExpire(ctx context.Context, key string, fields []string, request *kvv1.HashExpireRequest) ([]bool, error) {
	request.Database, request.Key, request.Fields, request.RequestId = c.options.database, []byte(key), encoded(fields), c.newID()
	response, err := write(ctx, c, kvv1.KVServiceClient.HashExpire, request)
	return response.GetApplied(), err
}

// HashTTLs returns the TTL of each field, or Forever for a field that does not expire. Fields that do not exist are
// left out.
func (c *Client) HashTTLs(ctx context.Context, key string, fields ...string) (map[string]time.Duration, error) {
	request := &kvv1.HashTtlRequest{Database: c.options.database, Key: []byte(key), Fields: encoded(fields)}
	response, err := read(ctx, c, kvv1.KVServiceClient.HashTtl, request)
	if err != nil {
		return nil, err
	}
	ttls := make(map[string]time.Duration, len(fields))
	for position, field := range response.GetTtls() {
		if field.Ttl != nil {
			ttls[fields[position]] = field.Ttl.AsDuration()
		} else if field.GetExists() {
			ttls[fields[position]] = Forever
		}
	}
	return ttls, nil
}

// HashSetWithExpiry sets fields and their expiry time atomically, and returns whether it did. One of the options TTL,
// ExpireAt and KeepTTL is required. With IfAbsent none of the fields may exist, and with IfPresent all must.
func (c *Client) HashSetWithExpiry(ctx context.Context, key string, fields map[string][]byte, options ...SetOption) (bool, error) {
	chosen := c.setRequest(key, nil, options)
	request := &kvv1.HashSetWithExpiryRequest{
		Database: chosen.Database, Key: chosen.Key, Condition: chosen.Condition, RequestId: chosen.RequestId,
	}
	switch expiry := chosen.Expiry.(type) {
	case *kvv1.SetRequest_Ttl:
		request.Expiry = &kvv1.HashSetWithExpiryRequest_Ttl{Ttl: expiry.Ttl}
	case *kvv1.SetRequest_ExpireAt:
		request.Expiry = &kvv1.HashSetWithExpiryRequest_ExpireAt{ExpireAt: expiry.ExpireAt}
	case *kvv1.SetRequest_KeepTtl:
		request.Expiry = &kvv1.HashSetWithExpiryRequest_KeepTtl{KeepTtl: true}
	}
	for field, value := range fields {
		request.Entries = append(request.Entries, &kvv1.FieldValue{Field: []byte(field), Value: value})
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashSetWithExpiry, request)
	return response.GetApplied(), err
}

// HashGetAndExpire returns the values of fields, nil where there is none, and atomically sets their TTL. Forever
// removes their expiry times.
func (c *Client) HashGetAndExpire(ctx context.Context, key string, after time.Duration, fields ...string) ([][]byte, error) {
	request := &kvv1.HashGetAndExpireRequest{
		Database: c.options.database, Key: []byte(key), Fields: encoded(fields), RequestId: c.newID(),
		Expiry: &kvv1.HashGetAndExpireRequest_Ttl{Ttl: durationpb.New(after)},
	}
	if after == Forever {
		request.Expiry = &kvv1.HashGetAndExpireRequest_Persist{Persist: true}
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashGetAndExpire, request)
	return foundValues(response.GetLookups()), err
}

// HashGetAndDelete removes fields and returns their values, nil where there was none.
func (c *Client) HashGetAndDelete(ctx context.Context, key string, fields ...string) ([][]byte, error) {
	request := &kvv1.HashGetAndDeleteRequest{
		Database: c.options.database, Key: []byte(key), Fields: encoded(fields), RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.HashGetAndDelete, request)
	return foundValues(response.GetLookups()), err
}

func foundValues(lookups []*kvv1.Lookup) [][]byte {
	var values [][]byte
	for _, lookup := range lookups {
		values = append(values, lookup.Value)
	}
	return values
}
