package redan

import (
	"fmt"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"
)

// ageSince returns the request_age of a retry, given when the first attempt of unknown outcome began.
func ageSince(sent time.Time) *durationpb.Duration {
	return durationpb.New(time.Since(sent).Truncate(time.Millisecond) + time.Millisecond)
}

// mayPass reports whether the same request may succeed a little later.
func mayPass(err *Error) bool {
	switch err.Reason {
	case "OUT_OF_MEMORY": // does not pass by itself
		return false
	case "REPLY_NOT_KEPT": // the write was done, and its long reply is gone
		return false
	case "SCRIPT_FAILED_AFTER_WRITES": // a repetition gets the same error
		return false
	case "REQUEST_ID_EXPIRED", "OUT_OF_ORDER": // a repetition comes too late
		return false
	}
	switch err.outcome {
	case ErrNotApplied:
		return true
	case ErrOutcomeUnknown:
		return err.Reason != "" || lostCall(err.Code)
	}
	return false
}

// isSafe reports whether a request that failed may be retried. runsOnce means that it is idempotent: a read, or
// a write with a request id, which the cluster runs once however often it is sent.
func isSafe(err *Error, runsOnce bool) bool {
	return mayPass(err) && (runsOnce || err.outcome == ErrNotApplied)
}

// isFirstAnswer reports whether an error can only come from running the command. The cluster
// stores it under the request id, so the first attempt got it too. Other errors can occur before the id is
// looked up, and say nothing about the first attempt.
func isFirstAnswer(err *Error) bool {
	switch err.Reason {
	case "WRONG_TYPE", "KEY_EXISTS", "LEASE_NOT_FOUND", "LEASE_FULL", "RANGE_TOO_LONG":
		return true
	}
	return false
}

// afterUnknown returns the error to report for a request that failed, after an attempt whose outcome is unknown, nil if
// there was none.
func afterUnknown(unknown, err *Error) *Error {
	if unknown == nil || err.outcome == ErrOutcomeUnknown || isFirstAnswer(err) {
		return err
	}
	said := err.Reason
	if said == "" {
		said = err.Code.String()
	}
	return &Error{
		Code:     unknown.Code,
		Reason:   unknown.Reason,
		Message:  fmt.Sprintf("%s; its retry failed: %s: %s", unknown.Message, said, err.Message),
		Metadata: unknown.Metadata,
		outcome:  ErrOutcomeUnknown,
		cause:    err.cause,
	}
}

// ofRead returns the error to report for a request that only reads and failed: a read is never applied, whatever the
// outcome of the call. OUT_OF_ORDER stays unknown, because it is about the writes of the pipeline.
func ofRead(err *Error) *Error {
	if err.outcome != ErrOutcomeUnknown || err.Reason == "OUT_OF_ORDER" {
		return err
	}
	told := *err
	told.outcome = ErrNotApplied
	return &told
}

// isNodeAtFault reports whether another node should be asked next.
func isNodeAtFault(err *Error) bool {
	switch err.Reason {
	case "NO_LEADER", "LOADING", "SHUTTING_DOWN", "SESSION_ENDED", "NOT_LEADER", "REMOVED", "DIVERGED", "SHARD_UNREACHABLE",
		"WRONG_CLUSTER":
		return true
	case "":
		return lostCall(err.Code)
	}
	return false
}

// lostCall reports whether a call without details ended because the node, or the way to it, broke.
func lostCall(code codes.Code) bool {
	switch code {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal, codes.Unknown:
		return true
	}
	return false
}

// attempts are those of one call, within its time limit.
type attempts struct {
	options *options
	ends    time.Time
	// waits is how long a node may wait before it answers.
	waits time.Duration
	// mayWait means that the call may take long, so that short calls must not queue behind it.
	mayWait bool
	failed  int
	chance  func() float64
	// onlyReads means that it changes nothing, whatever the outcome of the call.
	onlyReads bool
	// unknown is what the last attempt of unknown outcome failed with.
	unknown *Error
}

func newAttempts(options *options, now time.Time) *attempts {
	return &attempts{options: options, ends: now.Add(options.timeout), chance: rand.Float64}
}

// readAttempts are those of a call that changes nothing.
func readAttempts(options *options, now time.Time) *attempts {
	made := newAttempts(options, now)
	made.onlyReads = true
	return made
}

// limit returns how long the attempt that begins now may take.
func (a *attempts) limit(now time.Time) time.Duration {
	return max(time.Millisecond, min(a.options.attemptTimeout+a.waits, a.ends.Sub(now)))
}

// probe returns the timeout for asking a node who the leader is.
func (a *attempts) probe(now time.Time) time.Duration {
	return min(a.options.attemptTimeout/3, a.limit(now))
}

// told returns the error to report if this failed attempt is the last one.
func (a *attempts) told(err *Error) *Error {
	told := afterUnknown(a.unknown, err)
	if err.outcome == ErrOutcomeUnknown {
		a.unknown = err
	}
	if a.onlyReads {
		told = ofRead(told)
	}
	return told
}

// pauseAfter returns how long to wait before the next attempt, and whether there is one. The pause is random, up to a
// bound that doubles and has a limit ("full jitter").
func (a *attempts) pauseAfter(err *Error, now time.Time, runsOnce bool) (time.Duration, bool) {
	if !isSafe(err, runsOnce) {
		return 0, false
	}
	most := min(a.options.longestPause, a.options.firstPause<<min(a.failed, 16))
	a.failed++
	pause := time.Duration(a.chance() * float64(most))
	return pause, now.Add(pause).Before(a.ends)
}
