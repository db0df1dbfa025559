package redan

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// Scored is a member of a sorted set with its score.
type Scored struct {
	Member string
	Score  float64
}

// ScoreCondition is the condition for setting a member's score.
type ScoreCondition = kvv1.ScoreCondition

const (
	// ScoreAlways sets the score unconditionally.
	ScoreAlways ScoreCondition = kvv1.ScoreCondition_SCORE_CONDITION_UNSPECIFIED
	// ScoreIfAbsent only adds new members, like ZADD NX.
	ScoreIfAbsent ScoreCondition = kvv1.ScoreCondition_SCORE_CONDITION_IF_ABSENT
	// ScoreIfPresent only updates existing members, like ZADD XX.
	ScoreIfPresent ScoreCondition = kvv1.ScoreCondition_SCORE_CONDITION_IF_PRESENT
	// ScoreIfGreater adds new members, and updates a score only if the new one is greater, like ZADD GT.
	ScoreIfGreater ScoreCondition = kvv1.ScoreCondition_SCORE_CONDITION_IF_GREATER
	// ScoreIfLess adds new members, and updates a score only if the new one is less, like ZADD LT.
	ScoreIfLess ScoreCondition = kvv1.ScoreCondition_SCORE_CONDITION_IF_LESS
)

// Range selects members of a sorted set by rank, by score or lexicographically (Text). Set at most one of the three;
// the zero value selects all members.
type Range struct {
	Rank  *kvv1.RankRange
	Score *kvv1.ScoreRange
	Text  *kvv1.TextRange
	// Reverse returns the highest scores first. Only SortedSetRange uses Reverse, Limit and Offset.
	Reverse bool
	// Limit is the maximum number of members; 0 for all. Not allowed with Rank.
	Limit uint32
	// Offset is the number of members to skip. Not allowed with Rank.
	Offset uint64
}

// SortedSetAdd sets the scores of members atomically and returns how many were added or changed.
func (c *Client) SortedSetAdd(ctx context.Context, key string, condition ScoreCondition, members ...Scored) (uint64, error) {
	request := &kvv1.SortedSetAddRequest{
		Database: c.options.database, Key: []byte(key), Condition: condition, RequestId: c.newID(),
	}
	for _, one := range members {
		request.Entries = append(request.Entries, &kvv1.ScoredMember{Member: []byte(one.Member), Score: one.Score})
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SortedSetAdd, request)
	return response.GetChanged(), err
}

// SortedSetIncrement increments the score of a member (0 if missing) and returns the new value.
func (c *Client) SortedSetIncrement(ctx context.Context, key, member string, delta float64) (float64, error) {
	request := &kvv1.SortedSetIncrementRequest{
		Database: c.options.database, Key: []byte(key), Member: []byte(member), Delta: &delta, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SortedSetIncrement, request)
	return response.GetScore(), err
}

// SortedSetRemove removes members atomically and returns how many were removed.
func (c *Client) SortedSetRemove(ctx context.Context, key string, members ...string) (uint64, error) {
	return c.sortedSetRemove(ctx, &kvv1.SortedSetRemoveRequest{Key: []byte(key), Members: encoded(members)})
}

// SortedSetRemoveRange removes the members in a range and returns how many were removed. One of Rank, Score and Text
// must be set.
func (c *Client) SortedSetRemoveRange(ctx context.Context, key string, which Range) (uint64, error) {
	request := &kvv1.SortedSetRemoveRequest{Key: []byte(key)}
	switch {
	case which.Rank != nil:
		request.Range = &kvv1.SortedSetRemoveRequest_Rank{Rank: which.Rank}
	case which.Score != nil:
		request.Range = &kvv1.SortedSetRemoveRequest_Score{Score: which.Score}
	case which.Text != nil:
		request.Range = &kvv1.SortedSetRemoveRequest_Text{Text: which.Text}
	}
	return c.sortedSetRemove(ctx, request)
}

func (c *Client) sortedSetRemove(ctx context.Context, request *kvv1.SortedSetRemoveRequest) (uint64, error) {
	request.Database, request.RequestId = c.options.database, c.newID()
	response, err := write(ctx, c, kvv1.KVServiceClient.SortedSetRemove, request)
	return response.GetRemoved(), err
}

// SortedSetScore returns the score of each member; nil where there is none.
func (c *Client) SortedSetScore(ctx context.Context, key string, members ...string) ([]*float64, error) {
	request := &kvv1.SortedSetScoreRequest{Database: c.options.database, Key: []byte(key), Members: encoded(members)}
	response, err := read(ctx, c, kvv1.KVServiceClient.SortedSetScore, request)
	scores := make([]*float64, len(response.GetLookups()))
	for position, lookup := range response.GetLookups() {
		scores[position] = lookup.Score
	}
	return scores, err
}

// SortedSetRank returns the rank of a member, counted from 0 at the lowest score (the highest with reverse), and
// whether it exists.
func (c *Client) SortedSetRank(ctx context.Context, key, member string, reverse bool) (uint64, bool, error) {
	request := &kvv1.SortedSetRankRequest{
		Database: c.options.database, Key: []byte(key), Member: []byte(member), Reverse: reverse,
	}
	response, err := read(ctx, c, kvv1.KVServiceClient.SortedSetRank, request)
	return response.GetRank(), err == nil && response.Rank != nil, err
}

// SortedSetRange returns the selected members with their scores, ordered by score.
func (c *Client) SortedSetRange(ctx context.Context, key string, which Range) ([]Scored, error) {
	request := &kvv1.SortedSetRangeRequest{
		Database: c.options.database, Key: []byte(key), Reverse: which.Reverse, Limit: which.Limit, Offset: which.Offset,
	}
	switch {
	case which.Rank != nil:
		request.Range = &kvv1.SortedSetRangeRequest_Rank{Rank: which.Rank}
	case which.Score != nil:
		request.Range = &kvv1.SortedSetRangeRequest_Score{Score: which.Score}
	case which.Text != nil:
		request.Range = &kvv1.SortedSetRangeRequest_Text{Text: which.Text}
	}
	response, err := read(ctx, c, kvv1.KVServiceClient.SortedSetRange, request)
	return scored(response.GetEntries()), err
}

// SortedSetCount returns the number of members in a score range or lexicographic range, or of all members if neither is
// set. A range with Rank is rejected.
func (c *Client) SortedSetCount(ctx context.Context, key string, which Range) (uint64, error) {
	request := &kvv1.SortedSetCountRequest{Database: c.options.database, Key: []byte(key)}
	switch {
	case which.Rank != nil:
		return 0, &Error{
			Code: codes.InvalidArgument, Message: "members can be counted by score or by text, not by rank", outcome: ErrRejected,
		}
	case which.Score != nil:
		request.Range = &kvv1.SortedSetCountRequest_Score{Score: which.Score}
	case which.Text != nil:
		request.Range = &kvv1.SortedSetCountRequest_Text{Text: which.Text}
	}
	response, err := read(ctx, c, kvv1.KVServiceClient.SortedSetCount, request)
	return response.GetCount(), err
}

// SortedSetPop removes and returns up to count members with the lowest scores, or the highest if highest is true.
func (c *Client) SortedSetPop(ctx context.Context, key string, highest bool, count uint32) ([]Scored, error) {
	request := &kvv1.SortedSetPopRequest{
		Database: c.options.database, Keys: [][]byte{[]byte(key)}, Highest: highest, Count: count, RequestId: c.newID(),
	}
	response, err := write(ctx, c, kvv1.KVServiceClient.SortedSetPop, request)
	return scored(response.GetEntries()), err
}

// SortedSetWait pops the member with the lowest or highest score from the first non-empty sorted set. If all are empty,
// it blocks as ListWait does. It returns the key, the member and true, or false if the wait timed out.
func (c *Client) SortedSetWait(ctx context.Context, wait time.Duration, highest bool, keys ...string) (string, Scored, bool, error) {
	request := &kvv1.SortedSetPopRequest{
		Database: c.options.database, Keys: encoded(keys), Highest: highest, Wait: durationpb.New(wait),
	}
	response, err := await(ctx, c, wait, false, kvv1.KVServiceClient.SortedSetPop, request)
	if err != nil || len(response.GetEntries()) == 0 {
		return "", Scored{}, false, err
	}
	return string(response.GetKey()), scored(response.GetEntries())[0], true, nil
}

func scored(entries []*kvv1.ScoredMember) []Scored {
	all := make([]Scored, len(entries))
	for position, entry := range entries {
		all[position] = Scored{string(entry.GetMember()), entry.GetScore()}
	}
	return all
}
