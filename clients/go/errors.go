package redan

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// The classes of errors, for use with errors.Is.
var (
	// ErrRejected: the request was rejected, and a retry would fail the same way.
	ErrRejected = errors.New("rejected")
	// ErrNotApplied: the request was not applied, and never will be.
	ErrNotApplied = errors.New("not applied")
	// ErrOutcomeUnknown: a write may have been applied, or may still be applied later.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrUnauthenticated: the password is wrong or missing. The error also matches ErrRejected.
	ErrUnauthenticated = errors.New("unauthenticated")
	// ErrCompacted: the changes that a watch asks for are no longer kept. Read the keys again, and start a new watch.
	// The error also matches ErrRejected.
	ErrCompacted = errors.New("compacted")
	// ErrLeaseLost: the lease has expired or was revoked. Its keys are deleted, and other clients may hold its locks.
	// The error also matches ErrRejected.
	ErrLeaseLost = errors.New("lease lost")
	// ErrLockHeld: the wait for a lock timed out because another lease holds it. The error also matches ErrNotApplied.
	ErrLockHeld = errors.New("lock held")
)

// byReason are the errors that a reason has beside those of its outcome.
var byReason = map[string]error{
	"COMPACTED": ErrCompacted, "LEASE_NOT_FOUND": ErrLeaseLost, "LOCK_HELD": ErrLockHeld,
}

const domain = "redan"

// neverSent is how gRPC begins the text of a call that found no connection to leave by.
var neverSent = regexp.MustCompile(`^connection error: desc = "` +
	`(transport: (Error while dialing|authentication handshake failed)|error reading server preface)`)

// notGRPC is how gRPC describes a server that responds in another protocol.
var notGRPC = regexp.MustCompile(`error reading server preface: .*frame too large|missing selected ALPN property`)

const wrongPort = "this is not the gRPC port of a node (7400 by default); it may be its Redis port or its admin port"

// Error is the error of a failed call or command.
type Error struct {
	// Code is the gRPC status code.
	Code codes.Code
	// Reason is the reason, such as WRONG_TYPE; empty if the error is not from a node.
	Reason string
	// Message is the human-readable text.
	Message string
	// Metadata is further details from the node, such as prefix, the first word of the error that a Redis client would
	// see.
	Metadata map[string]string

	outcome error
	cause   error
}

// Error returns the message, prefixed with the reason or the status code.
func (e *Error) Error() string {
	if e.Reason == "" {
		return fmt.Sprintf("redan: %s: %s", e.Code, e.Message)
	}
	return fmt.Sprintf("redan: %s: %s", e.Reason, e.Message)
}

// Is lets errors.Is match the error against ErrRejected, ErrNotApplied and the other error classes.
func (e *Error) Is(target error) bool {
	return target == e.outcome || target == byReason[e.Reason] || (target == ErrUnauthenticated && e.Code == codes.Unauthenticated)
}

// Unwrap returns the underlying cause, if any, such as the context's error when the call was cancelled.
func (e *Error) Unwrap() error { return e.cause }

// errorOfCall converts the error of a call; an error that is not known to be harmless has an unknown outcome.
func errorOfCall(err error) *Error {
	said := status.Convert(err)
	found := &Error{Code: said.Code(), Message: said.Message(), outcome: ErrOutcomeUnknown}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		found.cause = err
	}
	for _, detail := range said.Details() {
		info, is := detail.(*errdetails.ErrorInfo)
		if !is || info.GetDomain() != domain {
			continue
		}
		found.Reason, found.Metadata = info.GetReason(), info.GetMetadata()
		switch info.GetMetadata()["outcome"] {
		case "rejected":
			found.outcome = ErrRejected
		case "not_applied":
			found.outcome = ErrNotApplied
		case "":
			if found.Code == codes.FailedPrecondition { // ClusterService refuses so
				found.outcome = ErrRejected
			}
		}
	}
	switch found.Code {
	case codes.Unauthenticated:
		found.outcome = ErrRejected
	case codes.Unavailable:
		if neverSent.MatchString(found.Message) {
			found.outcome = ErrNotApplied
			if notGRPC.MatchString(found.Message) {
				found.Message = wrongPort
			}
		}
	case codes.InvalidArgument, codes.Unimplemented, codes.PermissionDenied, codes.NotFound:
		if found.Reason == "" {
			found.outcome = ErrRejected
		}
	}
	return found
}

// errorOfCommand returns the outcome of one command of a pipeline.
func errorOfCommand(failed *kvv1.CommandError) *Error {
	found := &Error{
		Code:     codes.Code(failed.GetCode()), //nolint:gosec // a canonical code
		Reason:   failed.GetReason(),
		Message:  failed.GetMessage(),
		Metadata: map[string]string{"prefix": failed.GetPrefix()},
		outcome:  ErrOutcomeUnknown,
	}
	switch failed.GetOutcome() {
	case kvv1.Outcome_OUTCOME_REJECTED:
		found.outcome = ErrRejected
	case kvv1.Outcome_OUTCOME_NOT_APPLIED:
		found.outcome = ErrNotApplied
	}
	return found
}
