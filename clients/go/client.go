// Package redan is the client of the key-value service Redan.
//
// It finds the leader, and retries what is safe: reads, requests that were not applied, and writes with an unknown
// outcome, because each write carries a request id and is applied at most once.
package redan

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/redan-kv/redan/clients/go/clusterv1"
	"github.com/redan-kv/redan/clients/go/internal/shardv1"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

type options struct {
	user           string
	password       string
	transport      credentials.TransportCredentials
	database       uint32
	requestIDs     bool
	timeout        time.Duration
	attemptTimeout time.Duration
	firstPause     time.Duration
	longestPause   time.Duration
	readMode       ReadMode
}

// Option configures a client.
type Option func(*options)

// WithTLS makes every connection use TLS. A nil config trusts the system's CAs. If config.ServerName is set, every
// node's certificate must match that name; otherwise it must match the host in the node's address.
func WithTLS(config *tls.Config) Option {
	return func(o *options) { o.transport = credentials.NewTLS(config) }
}

// WithUser connects as an ACL user other than the default one.
func WithUser(name string) Option { return func(o *options) { o.user = name } }

// WithPassword sets the password. Without WithUser, it must be printable ASCII.
func WithPassword(password string) Option { return func(o *options) { o.password = password } }

// WithDatabase chooses a database, 0 by default.
func WithDatabase(number uint32) Option { return func(o *options) { o.database = number } }

// WithoutRequestIDs disables request ids. A write with an unknown outcome is then not retried.
func WithoutRequestIDs() Option { return func(o *options) { o.requestIDs = false } }

// WithTimeout sets the timeout of a whole call, including its retries (10 seconds by default), and of each attempt (3
// seconds). When an attempt times out, the client tries another node. A leader lookup times out after a third of the
// attempt timeout.
func WithTimeout(call, attempt time.Duration) Option {
	return func(o *options) { o.timeout, o.attemptTimeout = call, attempt }
}

// WithPauses sets the maximum backoff before the first retry (20 ms by default), and the cap that it grows to on later
// retries (0.5 s).
func WithPauses(first, longest time.Duration) Option {
	return func(o *options) { o.firstPause, o.longestPause = first, longest }
}

// Client reads and writes keys of a cluster. It is safe for concurrent use.
type Client struct {
	options options
	*nodes
}

// nodes are what clients share that were made of one another.
type nodes struct {
	routes      *routes
	connections *connections

	mutex  sync.Mutex
	opened map[any]func() // how each lease and watch ends that is open
}

// opens notes a lease or a watch, which ends with the client.
func (n *nodes) opens(what any, end func()) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.opened[what] = end
}

// ended notes that a lease or a watch has ended.
func (n *nodes) ended(what any) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	delete(n.opened, what)
}

// New returns a client, given the host:port addresses of one or more nodes. It connects on the first call.
func New(addresses []string, given ...Option) (*Client, error) {
	routes, err := newRoutes(addresses)
	if err != nil {
		return nil, err
	}
	client := &Client{
		options: options{
			transport:      insecure.NewCredentials(),
			requestIDs:     true,
			timeout:        10 * time.Second,
			attemptTimeout: 3 * time.Second,
			firstPause:     20 * time.Millisecond,
			longestPause:   500 * time.Millisecond,
		},
		nodes: &nodes{routes: routes, opened: map[any]func(){}},
	}
	for _, option := range given {
		option(&client.options)
	}
	o := &client.options
	client.connections = &connections{transport: o.transport, given: routes.given, pools: map[pool][]*connection{}}
	for _, char := range []byte(o.password) {
		if o.user == "" && (char < ' ' || char > '~') {
			return nil, errors.New("redan: the password has characters that gRPC cannot carry: it takes printable ASCII")
		}
	}
	if min(o.timeout, o.attemptTimeout, o.firstPause, o.longestPause) <= 0 {
		return nil, errors.New("redan: timeouts and pauses have to be greater than 0")
	}
	return client, nil
}

// ReadMode sets the consistency of a read.
type ReadMode = kvv1.ReadMode

const (
	// Linearizable reads reflect every write that was acknowledged before they began. This is the default, unless the
	// node's read_mode setting differs.
	Linearizable ReadMode = kvv1.ReadMode_READ_MODE_LINEARIZABLE
	// Stale reads reflect the local state of the node, which may be out of date. The node responds without contacting
	// other nodes, even if there is no leader.
	Stale ReadMode = kvv1.ReadMode_READ_MODE_STALE
)

// Reading returns a copy of the client that uses the given read mode. The two share their connections, so closing
// either closes both.
func (c *Client) Reading(mode ReadMode) *Client {
	made := *c
	made.options.readMode = mode
	return &made
}

// Close ends all open leases and watches, and closes all connections.
func (c *Client) Close() error {
	c.mutex.Lock()
	ends := slices.Collect(maps.Values(c.opened))
	c.mutex.Unlock()
	var ending sync.WaitGroup
	for _, end := range ends {
		ending.Go(end)
	}
	ending.Wait()
	return c.connections.close()
}

// Status returns the status of the cluster, as one of its nodes sees it.
func (c *Client) Status(ctx context.Context) (*clusterv1.StatusResponse, error) {
	attempts := readAttempts(&c.options, time.Now())
	for {
		var last *Error
		for _, address := range c.routes.candidates(time.Now()) {
			status, err := c.statusAt(ctx, address, attempts.limit(time.Now()))
			if err == nil {
				return status, nil
			}
			if last = err; err.outcome == ErrRejected || ctx.Err() != nil {
				return nil, err
			}
			c.routes.failed(address, time.Now())
		}
		if err := c.pause(ctx, attempts, "", last, true); err != nil {
			return nil, err
		}
	}
}

// Entry is a key that a scan found.
type Entry struct {
	Key string
	// Value is the string at the key, if values were asked for; nil if the key holds another type or was just removed.
	Value []byte
	// ValueOmitted is true if the value was left out because the response would be too large. Use Get to read it.
	ValueOmitted bool
}

// ScanOptions are the options of Scan and ScanStream.
type ScanOptions struct {
	// Match is a Redis glob pattern, such as user:*; empty for all keys.
	Match string
	// WithValues also returns the values of string keys.
	WithValues bool
	// PageSize is roughly how many keys to examine per page, like COUNT of SCAN; 0 lets the server choose.
	PageSize uint32
}

// Scan iterates over the keys that match a pattern, like SCAN. A key that exists throughout the iteration is yielded at
// least once. If an error occurs, it is yielded and the iteration ends.
func (c *Client) Scan(ctx context.Context, what ScanOptions) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		request := &kvv1.ScanRequest{
			Database:   c.options.database,
			Match:      []byte(what.Match),
			WithValues: what.WithValues,
			PageSize:   what.PageSize,
		}
		for {
			response, err := read(ctx, c, kvv1.KVServiceClient.Scan, request)
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, found := range response.GetEntries() {
				if !yield(Entry{string(found.GetKey()), found.Value, found.GetValueOmitted()}, nil) {
					return
				}
			}
			if request.PageToken = response.GetNextPageToken(); request.PageToken == "" {
				return
			}
		}
	}
}

// newID returns the identity of one write, "" if writes get none.
func (c *Client) newID() string {
	if !c.options.requestIDs {
		return ""
	}
	var id [16]byte
	rand.Read(id[:]) // never fails: it ends the program instead
	return hex.EncodeToString(id[:])
}

type answer interface{ GetHeader() *kvv1.ResponseHeader }

// identified is a request that can have a request id.
type identified interface {
	proto.Message
	GetRequestId() string
}

// method is a method of the service, such as kvv1.KVServiceClient.HashGet.
type method[Q any, R answer] func(kvv1.KVServiceClient, context.Context, Q, ...grpc.CallOption) (R, error)

// read makes a call that changes nothing.
func read[Q proto.Message, R answer](ctx context.Context, c *Client, call method[Q, R], request Q) (R, error) {
	if mode := c.options.readMode; mode != kvv1.ReadMode_READ_MODE_UNSPECIFIED {
		message := request.ProtoReflect()
		if field := message.Descriptor().Fields().ByName("read_mode"); field != nil {
			message.Set(field, protoreflect.ValueOfEnum(mode.Number()))
		}
	}
	return invokeWithin(ctx, c, readAttempts(&c.options, time.Now()), true, call, request)
}

// write makes a call that has a request id, if writes get one.
func write[Q any, R answer](ctx context.Context, c *Client, call method[Q, R], request Q) (R, error) {
	return invoke(ctx, c, c.options.requestIDs, call, request)
}

// invokeOnce runs a command that may block, and that must not be repeated when its outcome is unknown.
func invokeOnce[Q any, R answer](ctx context.Context, c *Client, call method[Q, R], request Q) (R, error) {
	attempts := newAttempts(&c.options, time.Now())
	attempts.mayWait = true
	return invokeWithin(ctx, c, attempts, false, call, request)
}

// invoke makes a call and retries it while that is safe; runsOnce means that it is idempotent.
func invoke[Q any, R answer](ctx context.Context, c *Client, runsOnce bool, call method[Q, R], request Q) (R, error) {
	return invokeWithin(ctx, c, newAttempts(&c.options, time.Now()), runsOnce, call, request)
}

// await makes a call that may block for some time, which is added to the client's timeouts.
func await[Q any, R answer](
	ctx context.Context, c *Client, wait time.Duration, runsOnce bool, call method[Q, R], request Q,
) (R, error) {
	attempts := newAttempts(&c.options, time.Now())
	attempts.waits, attempts.mayWait, attempts.ends = wait, wait > 0, attempts.ends.Add(wait)
	return invokeWithin(ctx, c, attempts, runsOnce, call, request)
}

func invokeWithin[Q any, R answer](
	ctx context.Context, c *Client, attempts *attempts, runsOnce bool, call method[Q, R], request Q,
) (R, error) {
	withID, hasID := any(request).(identified)
	hasID = hasID && withID.GetRequestId() != ""
	var sent time.Time // when the first attempt of unknown outcome began
	for {
		address := c.find(ctx, attempts)
		connection, failure := c.connect(ctx, address, attempts.mayWait, attempts.probe(time.Now()))
		if failure == nil {
			if hasID && attempts.unknown != nil {
				message, age := withID.ProtoReflect(), ageSince(sent).ProtoReflect()
				message.Set(message.Descriptor().Fields().ByName("request_age"), protoreflect.ValueOfMessage(age))
			} else {
				sent = time.Now()
			}
			limited, cancel := context.WithTimeout(c.authorized(ctx), attempts.limit(time.Now()))
			response, err := call(kvv1.NewKVServiceClient(connection), limited, request)
			cancel()
			connection.release()
			if err == nil {
				c.routes.answered(response.GetHeader())
				return response, nil
			}
			failure = errorOfCall(err)
		}
		if err := c.pause(ctx, attempts, address, failure, runsOnce); err != nil {
			var none R
			return none, err
		}
	}
}

// pause waits until the next attempt; it returns the error to report if there is none.
func (c *Client) pause(ctx context.Context, attempts *attempts, address string, failure *Error, runsOnce bool) error {
	told := attempts.told(failure)
	if ctx.Err() != nil {
		failure.cause, told.cause = context.Cause(ctx), context.Cause(ctx)
		return told
	}
	c.avoidIfAtFault(address, failure)
	pause, again := attempts.pauseAfter(failure, time.Now(), runsOnce)
	if !again {
		return told
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		failure.cause, told.cause = context.Cause(ctx), context.Cause(ctx)
		return told
	}
}

func (c *Client) avoidIfAtFault(address string, failure *Error) {
	if address != "" && isNodeAtFault(failure) {
		c.routes.failed(address, time.Now())
	}
	if failure.Reason == "WRONG_CLUSTER" {
		c.connections.retire(address)
	}
}

// find returns the node to ask: the leader, if any reachable node knows it.
func (c *Client) find(ctx context.Context, attempts *attempts) string {
	if address := c.routes.chosen(); address != "" {
		return address
	}
	candidates := c.routes.candidates(time.Now())
	fallback := candidates[0]
	var leaderless *clusterv1.StatusResponse
	for _, address := range candidates {
		status, err := c.statusAt(ctx, address, attempts.probe(time.Now()))
		if err == nil {
			if status.GetLeader() != "" {
				return c.routes.learned(address, status, time.Now())
			}
			// It may be cut off, and would answer stale reads with old values for as long as that lasts.
			if leaderless == nil {
				fallback, leaderless = address, status
			}
			continue
		}
		if ctx.Err() != nil {
			if leaderless != nil {
				break // or the next call would use up its time here too
			}
			return address // the call itself will be told why
		}
		if err.outcome == ErrRejected {
			// A user may lack the right to Status. Any node passes calls on to the leader.
			return c.routes.use(address)
		}
		c.routes.failed(address, time.Now())
	}
	if leaderless != nil {
		return c.routes.learned(fallback, leaderless, time.Now())
	}
	return fallback
}

// connect returns the connection for any call but Status, which has to release it. At an address that the caller did
// not give, the right cluster has answered on it.
func (c *Client) connect(ctx context.Context, address string, mayWait bool, limit time.Duration) (*connection, *Error) {
	connection, failure := c.connections.checkout(address, mayWait)
	if failure != nil || connection.isGiven {
		return connection, failure
	}
	if known := connection.clusterID.Load(); known == nil || !c.routes.isOwn(*known) {
		if _, failure := c.askStatus(ctx, connection, limit); failure != nil {
			connection.release()
			return nil, failure
		}
	}
	return connection, nil
}

func (c *Client) statusAt(ctx context.Context, address string, limit time.Duration) (*clusterv1.StatusResponse, *Error) {
	connection, failure := c.connections.checkout(address, false)
	if failure != nil {
		return nil, failure
	}
	defer connection.release()
	return c.askStatus(ctx, connection, limit)
}

// askStatus returns the status of a node of this cluster. Only a given address can fail with ErrRejected.
func (c *Client) askStatus(
	ctx context.Context, connection *connection, limit time.Duration,
) (*clusterv1.StatusResponse, *Error) {
	limited, cancel := context.WithTimeout(c.authorized(ctx), limit)
	defer cancel()
	status, err := clusterv1.NewClusterServiceClient(connection.ClientConn).Status(limited, &clusterv1.StatusRequest{})
	if err != nil {
		failure := errorOfCall(err)
		if connection.isGiven {
			return nil, failure
		}
		text := connection.address + " did not name its cluster: " + failure.Message
		return nil, &Error{Code: codes.Unavailable, Message: text, outcome: ErrNotApplied}
	}
	clusterID := status.GetClusterId()
	if connection.isGiven {
		c.routes.adopt(clusterID)
	} else if !c.routes.isOwn(clusterID) {
		connection.isMisrouted.Store(true)
		text := connection.address + " leads to another cluster, " + clusterID
		return nil, &Error{Code: codes.Unavailable, Reason: "WRONG_CLUSTER", Message: text, outcome: ErrNotApplied}
	}
	connection.clusterID.Store(&clusterID)
	return status, nil
}

// learnShards asks a node for the cluster ids of all shards. Without them, other shards are used only at given
// addresses.
func (c *Client) learnShards(ctx context.Context, address string, limit time.Duration) {
	connection, failure := c.connect(ctx, address, false, limit)
	if failure != nil {
		return
	}
	defer connection.release()
	limited, cancel := context.WithTimeout(c.authorized(ctx), limit)
	defer cancel()
	listed, _ := shardv1.NewShardServiceClient(connection).ListShards(limited, &shardv1.ListShardsRequest{})
	c.routes.learnedShards(listed.GetShards())
}

func (c *Client) authorized(ctx context.Context) context.Context {
	if c.options.user != "" {
		named := base64.StdEncoding.EncodeToString([]byte(c.options.user + ":" + c.options.password))
		return metadata.AppendToOutgoingContext(ctx, "authorization", "Basic "+named)
	}
	if c.options.password == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.options.password)
}
