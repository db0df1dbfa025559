package redan_test

import (
	"errors"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

var (
	ranOK       = &kvv1.Value{Kind: &kvv1.Value_Status{Status: "OK"}}
	notRun      = commandError("NO_LEADER", kvv1.Outcome_OUTCOME_NOT_APPLIED)
	mayHaveRun  = commandError("LEADERSHIP_LOST", kvv1.Outcome_OUTCOME_UNKNOWN)
	notReached  = commandError("EARLIER_COMMAND_FAILED", kvv1.Outcome_OUTCOME_NOT_APPLIED)
	ranAndErred = commandError("WRONG_TYPE", kvv1.Outcome_OUTCOME_REJECTED)
)

// outcomes executes a pipeline, and returns the class and reason of each command's error, or "ok".
func outcomes(t *testing.T, pipeline *redan.Pipeline) []string {
	t.Helper()
	results, _ := pipeline.Execute(t.Context())
	words := slices.Repeat([]string{"ok"}, len(results))
	for at, result := range results {
		var failure *redan.Error
		for _, class := range []error{redan.ErrRejected, redan.ErrNotApplied, redan.ErrOutcomeUnknown} {
			if errors.Is(result.Err, class) && errors.As(result.Err, &failure) {
				words[at] = class.Error() + " " + failure.Reason
			}
		}
	}
	return words
}

func longerThanAStream(t *testing.T, one *node) *redan.Pipeline {
	t.Helper()
	pipeline := clientOf(t, []string{one.address}).Pipeline()
	for range 10_001 {
		pipeline.Increment("n", 1)
	}
	return pipeline
}

func TestEachRequestWithAnIDCanHaveAnAge(t *testing.T) {
	methods := kvv1.File_redan_kv_v1_kv_proto.Services().ByName("KVService").Methods()
	for at := range methods.Len() {
		fields := methods.Get(at).Input().Fields()
		if fields.ByName("request_id") != nil && fields.ByName("request_age") == nil {
			t.Error(methods.Get(at).Name())
		}
	}
}

func TestOnlyRetriesAfterAnUnknownOutcomeHaveAnAge(t *testing.T) {
	one := serve(t)
	one.failures = []error{noLeader, lost, noLeader}
	_, err := clientOf(t, []string{one.address}).Increment(t.Context(), "n", 1)
	check(t, err)
	same(t, one.aged, []bool{false, false, true, true})
}

func TestUserWithoutStatusRetriesAWriteOfUnknownOutcome(t *testing.T) {
	one := serve(t)
	one.statusFailure = refusal(codes.PermissionDenied, "PERMISSION_DENIED", "rejected")
	one.failures = []error{lost}
	_, err := clientOf(t, []string{one.address}).Increment(t.Context(), "n", 1)
	check(t, err)
	same(t, one.aged, []bool{false, true})
}

func TestPipelineResendsTheWholeRestOnAnOrderedStream(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{{ranAndErred, notRun, notReached, notReached}, {ranOK, mayHaveRun, notReached}}
	pipeline := clientOf(t, []string{one.address}).Pipeline().Set("a", nil).Set("b", nil).Set("c", nil).Get("d")
	same(t, outcomes(t, pipeline), []string{"rejected WRONG_TYPE", "ok", "ok", "ok"})
	same(t, one.batches, [][]string{{"a", "b", "c", "d"}, {"b", "c", "d"}, {"c", "d"}})
	same(t, []string{one.ids[5], one.ids[7]}, []string{one.ids[2], one.ids[2]})
	same(t, [][]bool{one.ordered, one.aged}, [][]bool{{true, true, true}, {false, false, true}})
}

func TestLaterReadThatHasRunIsSentAgainWithTheRest(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{{notRun, ranOK}}
	same(t, outcomes(t, clientOf(t, []string{one.address}).Pipeline().Set("a", nil).Get("b")), []string{"ok", "ok"})
	same(t, one.batches, [][]string{{"a", "b"}, {"a", "b"}})
}

func TestCommandsThatWereNeverSentHaveNoAge(t *testing.T) {
	one := serve(t)
	one.failures = append(make([]error, 19), connection)
	same(t, slices.Compact(outcomes(t, longerThanAStream(t, one))), []string{"ok"})
	same(t, one.aged[19:], []bool{false, true, false})
}

func TestPipelineFailsIfALaterWriteHasRun(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{{ranOK, notRun, notRun, ranOK}}
	pipeline := clientOf(t, []string{one.address}).Pipeline().Set("a", nil).Set("b", nil).Get("c").Set("d", nil)
	same(t, outcomes(t, pipeline), []string{"ok", "outcome unknown OUT_OF_ORDER", "outcome unknown OUT_OF_ORDER", "ok"})
	same(t, one.calls, 1)
}

func TestPipelineFailsIfACommandOfALaterMessageHasRun(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{slices.Repeat([]*kvv1.Value{notRun}, 500)}
	same(t, slices.Compact(outcomes(t, longerThanAStream(t, one))),
		[]string{"outcome unknown OUT_OF_ORDER", "ok", "not applied EARLIER_COMMAND_FAILED"})
	same(t, one.calls, 20)
}

func TestNoFurtherStreamFollowsAForgottenID(t *testing.T) {
	one := serve(t)
	expired := commandError("REQUEST_ID_EXPIRED", kvv1.Outcome_OUTCOME_UNKNOWN)
	one.values = slices.Repeat([][]*kvv1.Value{slices.Repeat([]*kvv1.Value{expired}, 500)}, 20)
	same(t, slices.Compact(outcomes(t, longerThanAStream(t, one))),
		[]string{"outcome unknown REQUEST_ID_EXPIRED", "not applied EARLIER_COMMAND_FAILED"})
}

func TestReadThatWouldSeeALaterWriteIsNotRetried(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{{commandError("OUT_OF_ORDER", kvv1.Outcome_OUTCOME_UNKNOWN), ranOK}}
	pipeline := clientOf(t, []string{one.address}).Pipeline().Get("a").Set("a", nil)
	same(t, outcomes(t, pipeline), []string{"outcome unknown OUT_OF_ORDER", "ok"})
}

func TestNothingIsSentAfterACommandWithoutAnIDThatMayStillRun(t *testing.T) {
	one := serve(t)
	one.values = [][]*kvv1.Value{{mayHaveRun, notReached}}
	pipeline := clientOf(t, []string{one.address}).Pipeline().Command("CONFIG", "RESETSTAT").Set("a", nil)
	same(t, outcomes(t, pipeline), []string{"outcome unknown LEADERSHIP_LOST", "not applied EARLIER_COMMAND_FAILED"})
}
