package redan

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// ScanStream is like Scan, but uses one gRPC stream instead of a call per page. If the stream breaks, it resumes where
// it stopped, on any node. The call timeout limits only the time to resume, not the whole scan. If an error occurs, it
// is yielded and the iteration ends.
func (c *Client) ScanStream(ctx context.Context, what ScanOptions) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		request := &kvv1.ScanStreamRequest{
			Database:   c.options.database,
			Match:      []byte(what.Match),
			WithValues: what.WithValues,
			PageSize:   what.PageSize,
			ReadMode:   c.options.readMode,
		}
		attempts := readAttempts(&c.options, time.Now())
		for hasFailed := false; ; hasFailed = true {
			address, token := c.find(ctx, attempts), request.PageToken
			failure := c.scanAt(ctx, address, request, yield)
			if failure == nil {
				return
			}
			if !hasFailed || request.PageToken != token {
				attempts = readAttempts(&c.options, time.Now())
			}
			if err := c.pause(ctx, attempts, address, failure, true); err != nil {
				yield(Entry{}, err)
				return
			}
		}
	}
}

// scanAt yields the keys of one stream, and moves the token of the request on. It returns nil after the last page or at
// the limit. The stream has no deadline: a node may be silent for long where few keys match, and the connection notices
// a dead one.
func (c *Client) scanAt(
	ctx context.Context, address string, request *kvv1.ScanStreamRequest, yield func(Entry, error) bool,
) *Error {
	connection, failure := c.connect(ctx, address, true, c.options.attemptTimeout/3)
	if failure != nil {
		return failure
	}
	defer connection.release()
	ctx, cancel := context.WithCancel(c.authorized(ctx))
	defer cancel()
	stream, err := kvv1.NewKVServiceClient(connection).ScanStream(ctx, request)
	if err != nil {
		return errorOfCall(err)
	}
	for {
		response, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return &Error{Code: codes.Unavailable, Message: "the stream of keys ended early", outcome: ErrNotApplied}
		}
		if err != nil {
			return errorOfCall(err)
		}
		for _, found := range response.GetEntries() {
			if !yield(Entry{string(found.GetKey()), found.Value, found.GetValueOmitted()}, nil) {
				return nil
			}
		}
		if request.PageToken = response.GetNextPageToken(); request.PageToken == "" {
			return nil
		}
	}
}
