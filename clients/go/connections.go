package redan

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/redan-kv/redan/clients/go/kvv1"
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
// and a node of another cluster refuses it. A node of 0.6.0 does not, so such a connection also connects only once: gRPC
// would reconnect to whatever is at the address then.
type connection struct {
	*grpc.ClientConn
	address string
	isGiven bool

	calls        atomic.Int32
	hasConnected atomic.Bool
	isMisrouted  atomic.Bool            // another cluster has answered on it
	clusterID    atomic.Pointer[string] // of the client's own cluster, once Status has returned it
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

// check fails if another cluster has answered, as when a proxy has changed its target.
func (c *connection) check(header *kvv1.ResponseHeader) *Error {
	answered, expected := header.GetClusterId(), c.clusterID.Load()
	if c.isGiven || answered == "" || answered == *expected {
		return nil
	}
	c.isMisrouted.Store(true)
	return otherCluster(c.address, answered, ErrOutcomeUnknown)
}

func otherCluster(address, clusterID string, outcome error) *Error {
	text := address + " leads to another cluster, " + clusterID
	return &Error{Code: codes.Unavailable, Reason: "WRONG_CLUSTER", Message: text, outcome: outcome}
}

// isSpent reports whether a new connection has to take its place.
func (c *connection) isSpent() bool {
	if !c.hasConnected.Load() {
		return false
	}
	state := c.GetState()
	return state == connectivity.Idle || state == connectivity.TransientFailure || c.isMisrouted.Load()
}

func (c *connection) dialOnce(ctx context.Context, address string) (net.Conn, error) {
	if c.hasConnected.Load() {
		return nil, errors.New("the connection to " + address + " has ended")
	}
	made, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	c.hasConnected.Store(err == nil)
	return made, err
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
		isDone := one.calls.Load() == 0 && one.isSpent()
		if isDone {
			_ = one.Close()
		}
		return isDone
	})
	for _, one := range c.pools[key] {
		if !one.isSpent() && (!mayWait || one.calls.Load() < waitingCallsMax) {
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
	if !made.isGiven {
		options = append(options, grpc.WithContextDialer(made.dialOnce))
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
