package redan

import (
	"context"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// Versioned is a key's version, type and content, read atomically.
type Versioned struct {
	// Version is the key's version, for Transaction.ExpectVersion; 0 if the key does not exist.
	Version uint64
	// Type is string, hash, list, set, zset, stream, ReJSON-RL, or none.
	Type string
	// Value is the value of a string key; nil for other types.
	Value []byte
	// Collection is the whole content of a key that is not a string, as Execute returns it for HGETALL, LRANGE and
	// similar commands.
	Collection any
}

// GetVersioned reads a key of any type together with its version.
func (c *Client) GetVersioned(ctx context.Context, key string) (Versioned, error) {
	response, err := c.getVersioned(ctx, key, kvv1.Versioning_VERSIONING_WITH_CONTENT)
	if err != nil {
		return Versioned{}, err
	}
	return Versioned{response.GetVersion(), response.GetType(), response.Value, valueOf(response.GetCollection())}, nil
}

// Version returns the version of a key of any type, 0 if it does not exist. Every change increases it.
func (c *Client) Version(ctx context.Context, key string) (uint64, error) {
	response, err := c.getVersioned(ctx, key, kvv1.Versioning_VERSIONING_WITHOUT_CONTENT)
	return response.GetVersion(), err
}

func (c *Client) getVersioned(ctx context.Context, key string, how kvv1.Versioning) (*kvv1.GetResponse, error) {
	request := &kvv1.GetRequest{Database: c.options.database, Key: []byte(key), Versioning: how}
	return read(ctx, c, kvv1.KVServiceClient.Get, request)
}
