package redan

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
)

const (
	// messageBytesMax is above the largest value that a server can be set to take. The server enforces its own limit.
	messageBytesMax = 1 << 30
	// The flow-control windows are fixed, because gRPC sizes dynamic ones by sending a PING after nearly every response.
	streamWindowBytes     = 4 << 20
	connectionWindowBytes = 16 << 20
	// waitingCallsMax is for one connection. A node allows 1,000 streams, and each of these calls may need a second one
	// for Status.
	waitingCallsMax = 500
)

// connection is one connection to a node. At an address that the caller did not give, each call names its cluster,
// and a node of another cluster refuses it.
type connection struct {
	*grpc.ClientConn
	address string
	isGiven bool

	calls       atomic.Int32
	isMisrouted atomic.Bool            // another cluster has answered at its address, so a new one takes its place
	clusterID   atomic.Pointer[string] // of the client's own cluster, once Status has returned it
}

// release makes room for another call.
func (c *connection) release() { c.calls.Add(-1) }

// Invoke makes a unary call that names its cluster.
func (c *connection) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	return c.ClientConn.Invoke(c.withClusterID(ctx), method, request, response, options...)
}

// NewStream begins a stream that names its cluster.
func (c *connection) NewStream(
	ctx context.Context, kind *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return c.ClientConn.NewStream(c.withClusterID(ctx), kind, method, options...)
}

func (c *connection) withClusterID(ctx context.Context) context.Context {
	if c.isGiven {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "redan-cluster-id", *c.clusterID.Load())
}

// connections are those of one client, each made when it is first needed. Short calls share one connection to a node.
// Calls that may wait have others, as many as they need, because a call queues behind all others once its connection
// has no free stream.
type connections struct {
	transport credentials.TransportCredentials
	given     []string

	mutex    sync.Mutex
	pools    map[pool][]*connection
	isClosed bool
}

type pool struct {
	address string
	mayWait bool
}

// checkout returns a connection for one call, which has to release it.
func (c *connections) checkout(address string, mayWait bool) (*connection, *Error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.isClosed {
		return nil, &Error{Message: "the client is closed", outcome: ErrRejected}
	}
	key := pool{address, mayWait}
	c.pools[key] = slices.DeleteFunc(c.pools[key], func(one *connection) bool {
		isDone := one.calls.Load() == 0 && one.isMisrouted.Load()
		if isDone {
			_ = one.Close()
		}
		return isDone
	})
	for _, one := range c.pools[key] {
		if !one.isMisrouted.Load() && (!mayWait || one.calls.Load() < waitingCallsMax) {
			one.calls.Add(1)
			return one, nil
		}
	}
	made, err := c.open(address)
	if err != nil {
		return nil, &Error{Message: err.Error(), outcome: ErrRejected, cause: err}
	}
	made.calls.Add(1)
	c.pools[key] = append(c.pools[key], made)
	return made, nil
}

// retire replaces the connections to an address at which another cluster has refused a call. That may be another shard,
// which would go on refusing the id that they name.
func (c *connections) retire(address string) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, one := range slices.Concat(c.pools[pool{address, false}], c.pools[pool{address, true}]) {
		one.isMisrouted.Store(true)
	}
}

func (c *connections) open(address string) (*connection, error) {
	made := &connection{address: address, isGiven: slices.Contains(c.given, address)}
	// Proxy environment variables are ignored, and a restarted node is reached within a second.
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(c.transport),
		grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(connectionWindowBytes),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: time.Second,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(messageBytesMax), grpc.MaxCallSendMsgSize(messageBytesMax)),
	}
	var err error
	made.ClientConn, err = grpc.NewClient("passthrough:///"+address, options...)
	return made, err
}

func (c *connections) close() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.isClosed = true
	var found error
	for _, pool := range c.pools {
		for _, one := range pool {
			found = errors.Join(found, one.Close())
		}
	}
	clear(c.pools)
	return found
}
