package redan_test

import (
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

// scanned is what one stream tells: a key, which is also the token unless it is "last", and then its end.
type scanned struct {
	key string
	end error
}

func (n *node) ScanStream(
	request *kvv1.ScanStreamRequest, stream grpc.ServerStreamingServer[kvv1.ScanStreamResponse],
) error {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.ids = append(n.ids, request.GetPageToken())
	next := n.scans[0]
	n.scans = n.scans[1:]
	if next.key != "" {
		response := &kvv1.ScanStreamResponse{Entries: []*kvv1.ScanEntry{{Key: []byte(next.key)}}}
		if next.key != "last" {
			response.NextPageToken = next.key
		}
		if err := stream.Send(response); err != nil {
			return err
		}
	}
	return next.end
}

func TestScanStreamResumesAfterItsLastResponse(t *testing.T) {
	one, broken := serve(t), status.Error(codes.Unavailable, "")
	one.scans = []scanned{{"a", broken}, {"", broken}, {"b", nil}, {"last", nil}}
	var keys []string
	for entry, err := range clientOf(t, []string{one.address}).ScanStream(t.Context(), redan.ScanOptions{}) {
		check(t, err)
		keys = append(keys, entry.Key)
	}
	same(t, keys, []string{"a", "b", "last"})
	one.mutex.Lock()
	defer one.mutex.Unlock()
	same(t, one.ids, []string{"", "a", "a", "b"})
}

func TestScanStreamFailsOnAPermanentError(t *testing.T) {
	one := serve(t)
	one.scans = []scanned{{"a", status.Error(codes.InvalidArgument, "")}}
	var refused []bool
	for _, err := range clientOf(t, []string{one.address}).ScanStream(t.Context(), redan.ScanOptions{}) {
		refused = append(refused, errors.Is(err, redan.ErrRejected))
	}
	same(t, refused, []bool{false, true})
}
