package redan

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// longestWait is how long one call waits for a lock; a longer wait takes several calls.
const longestWait = 24 * time.Hour

// Lease is a TTL shared by the keys and locks attached to it. The client renews it in the background until it is
// closed.
type Lease struct {
	// ID identifies the lease in the cluster.
	ID uint64

	client *Client // with time limits that leave several attempts before the lease ends
	ctx    context.Context
	lose   context.CancelCauseFunc
	ttl    time.Duration
	ends   time.Time     // when the cluster may let it end
	over   chan struct{} // closed when it is kept alive no more
	err    error         // what ended it, but for Close; to be read when it is over
}

var errClosed = errors.New("redan: the lease is closed")

// Lease creates a lease and renews it until it is closed. If this program exits or loses its connection, the lease
// expires after ttl, which deletes its keys and releases its locks. The ttl must be between 1 second and 30 days.
// Cancelling ctx closes the lease.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	asked := time.Now()
	request := &kvv1.LeaseGrantRequest{Ttl: durationpb.New(ttl), RequestId: c.newID()}
	response, err := write(ctx, c, kvv1.KVServiceClient.LeaseGrant, request)
	if err != nil {
		return nil, err
	}
	quick := *c
	ttl = response.GetTtl().AsDuration()
	quick.options.timeout = min(quick.options.timeout, ttl/3)
	quick.options.attemptTimeout = min(quick.options.attemptTimeout, ttl/6)
	made := &Lease{ID: response.GetLeaseId(), client: &quick, ttl: ttl, ends: asked.Add(ttl), over: make(chan struct{})}
	made.ctx, made.lose = context.WithCancelCause(ctx)
	c.opens(made, func() { _ = made.Close() })
	go made.keepAlive()
	return made, nil
}

// Context returns a context that is cancelled when the lease is closed or lost. If it is lost, the cause is
// ErrLeaseLost. A loss is reported no later than the lease expires in the cluster, provided that this machine's clock
// runs at the right rate. A paused program can notice it too late, so also check a lock's fencing token.
func (l *Lease) Context() context.Context { return l.ctx }

// Close revokes the lease, which deletes its keys and releases its locks. It returns ErrLeaseLost if the lease was
// already lost.
func (l *Lease) Close() error {
	l.lose(errClosed)
	<-l.over
	return l.err
}

func (l *Lease) keepAlive() {
	defer close(l.over)
	defer l.client.ended(l)
	for {
		timer := time.NewTimer(max(time.Until(l.ends)-l.ttl*2/3, l.ttl/30))
		select {
		case <-l.ctx.Done():
			timer.Stop()
			l.revoke()
			return
		case <-timer.C:
		}
		asked := time.Now()
		limited, cancel := context.WithDeadline(l.ctx, l.ends)
		request := &kvv1.LeaseKeepAliveRequest{LeaseId: l.ID}
		response, err := invoke(limited, l.client, true, kvv1.KVServiceClient.LeaseKeepAlive, request)
		cancel()
		if l.ctx.Err() != nil {
			continue // closed meanwhile
		}
		isRejected := errors.Is(err, ErrRejected)
		if isRejected || !time.Now().Before(l.ends) {
			l.err = l.lost(err)
			l.lose(l.err)
			return
		}
		if err == nil {
			l.ends = asked.Add(response.GetTtl().AsDuration())
		}
	}
}

// revoke ends the lease at the cluster. If that cannot be reached, the lease ends by itself.
func (l *Lease) revoke() {
	request := &kvv1.LeaseRevokeRequest{LeaseId: l.ID, RequestId: l.client.newID()}
	_, err := write(context.WithoutCancel(l.ctx), l.client, kvv1.KVServiceClient.LeaseRevoke, request)
	if errors.Is(err, ErrLeaseLost) {
		l.err = l.lost(err)
	} else if errors.Is(err, ErrRejected) {
		l.err = err
	}
}

// lost returns the error to report of a lease that has ended, given the error of the last call about it.
func (l *Lease) lost(err error) error {
	var why string
	switch {
	case !time.Now().Before(l.ends):
		why = "it was not kept alive in time"
	case errors.Is(err, ErrLeaseLost): // a lease that is gone before its time has not expired
		why = "it was revoked"
	default:
		why = fmt.Sprintf("its renewal was refused: %v", err)
	}
	lost := &Error{
		Code: codes.NotFound, Reason: "LEASE_NOT_FOUND", Message: fmt.Sprintf("lease %d has ended: %s", l.ID, why),
		outcome: ErrRejected, cause: err,
	}
	if refusal := new(Error); errors.Is(err, ErrLeaseLost) && errors.As(err, &refusal) {
		lost.Metadata = refusal.Metadata
	}
	return lost
}

// Lock acquires a lock with this lease, blocking until the lock is free or ctx is done. It returns the fencing token,
// which is greater than that of every earlier holder. The lock is held until Unlock or the end of the lease.
func (l *Lease) Lock(ctx context.Context, name string) (uint64, error) {
	for {
		token, err := l.lock(ctx, name, longestWait)
		if !errors.Is(err, ErrLockHeld) {
			return token, err
		}
	}
}

// TryLock is like Lock, but blocks for at most wait. It returns ErrLockHeld if another lease still holds the lock.
func (l *Lease) TryLock(ctx context.Context, name string, wait time.Duration) (uint64, error) {
	return l.lock(ctx, name, wait)
}

func (l *Lease) lock(ctx context.Context, name string, wait time.Duration) (uint64, error) {
	request := &kvv1.LockRequest{Name: []byte(name), LeaseId: l.ID}
	if wait > 0 {
		request.Wait = durationpb.New(wait)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })()
	// The call is idempotent for the same lease, so it may be retried.
	response, err := await(ctx, l.client, max(wait, 0), true, kvv1.KVServiceClient.Lock, request)
	if err != nil {
		return 0, err
	}
	if !response.GetAcquired() {
		return 0, &Error{
			Code: codes.Aborted, Reason: "LOCK_HELD", Message: "another lease holds the lock " + name, outcome: ErrNotApplied,
		}
	}
	return response.GetToken(), nil
}

// Unlock releases a lock, and returns whether the lease held it.
func (l *Lease) Unlock(ctx context.Context, name string) (bool, error) {
	request := &kvv1.UnlockRequest{Name: []byte(name), LeaseId: l.ID}
	response, err := invoke(ctx, l.client, true, kvv1.KVServiceClient.Unlock, request)
	return response.GetReleased(), err
}

// Lock is an acquired distributed lock, held by a lease that was created for it.
type Lock struct {
	// Token is the fencing token, which is greater than that of every earlier holder. Send it with writes, so that
	// those of an earlier holder can be rejected; see Transaction.ExpectLock.
	Token uint64

	lease *Lease
}

// Context returns a context that is cancelled when the lock is released or lost; see Lease.Context.
func (l *Lock) Context() context.Context { return l.lease.Context() }

// Unlock releases the lock. It returns ErrLeaseLost if the lock was already lost.
func (l *Lock) Unlock() error { return l.lease.Close() }

// Lock acquires a distributed lock, blocking until the lock is free or ctx is done. Cancelling ctx afterwards releases
// the lock. If this program ends or loses its connection, the lock is released after ttl.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.lock(ctx, ttl, func(lease *Lease) (uint64, error) { return lease.Lock(ctx, name) })
}

// TryLock is like Lock, but blocks for at most wait. It returns ErrLockHeld if another lease still holds the lock.
func (c *Client) TryLock(ctx context.Context, name string, ttl, wait time.Duration) (*Lock, error) {
	return c.lock(ctx, ttl, func(lease *Lease) (uint64, error) { return lease.TryLock(ctx, name, wait) })
}

func (c *Client) lock(ctx context.Context, ttl time.Duration, take func(*Lease) (uint64, error)) (*Lock, error) {
	lease, err := c.Lease(ctx, ttl)
	if err != nil {
		return nil, err
	}
	token, err := take(lease)
	if err != nil {
		_ = lease.Close() // what was asked for is told
		return nil, err
	}
	return &Lock{Token: token, lease: lease}, nil
}

// Locked acquires a lock, calls run, and releases the lock. The context passed to run is cancelled if the lock is lost.
// It returns the error of run, joined with ErrLeaseLost if the lock was lost meanwhile.
func (c *Client) Locked(
	ctx context.Context, name string, ttl time.Duration, run func(ctx context.Context, token uint64) error,
) (err error) {
	lock, err := c.Lock(ctx, name, ttl)
	if err != nil {
		return err
	}
	defer func() {
		if lost := lock.Unlock(); lost != nil {
			err = errors.Join(err, lost)
		}
	}()
	return run(lock.Context(), lock.Token)
}

// LeaseState is the state of a lease.
type LeaseState struct {
	// Remaining is the time until the lease expires unless it is renewed; TTL is the full TTL, which a renewal
	// restores.
	Remaining, TTL time.Duration
	// Keys are the attached keys in the client's database; Locks are the names of the locks that the lease holds.
	Keys, Locks []string
}

// LeaseOf returns the state of a lease, or ErrLeaseLost if it has ended.
func (c *Client) LeaseOf(ctx context.Context, id uint64) (LeaseState, error) {
	response, err := read(ctx, c, kvv1.KVServiceClient.LeaseGet, &kvv1.LeaseGetRequest{LeaseId: id, WithAttached: true})
	found := LeaseState{
		Remaining: response.GetRemaining().AsDuration(), TTL: response.GetTtl().AsDuration(),
		Locks: decoded(response.GetLocks()),
	}
	for _, place := range response.GetKeys() {
		if place.GetDatabase() == c.options.database {
			found.Keys = append(found.Keys, string(place.GetKey()))
		}
	}
	return found, err
}

// Leases yields the ids of all leases, in the order of their creation. If an error occurs, it is yielded and the
// iteration ends.
func (c *Client) Leases(ctx context.Context) iter.Seq2[uint64, error] {
	request := &kvv1.LeaseListRequest{}
	return pages(func() ([]uint64, string, error) {
		response, err := read(ctx, c, kvv1.KVServiceClient.LeaseList, request)
		request.PageToken = response.GetNextPageToken()
		return response.GetLeaseIds(), request.PageToken, err
	})
}

// LockState is the state of a lock.
type LockState struct {
	// LeaseID and Token are the holder's lease id and fencing token; 0 if the lock is free.
	LeaseID, Token uint64
	// Waiting is the number of clients waiting for the lock.
	Waiting uint32
}

// LockOf returns the holder of a lock and the number of waiting clients.
func (c *Client) LockOf(ctx context.Context, name string) (LockState, error) {
	response, err := read(ctx, c, kvv1.KVServiceClient.LockGet, &kvv1.LockGetRequest{Name: []byte(name)})
	return LockState{response.GetLeaseId(), response.GetToken(), response.GetWaiting()}, err
}
