//! The client's methods for sorted sets.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::{
    calls::Call,
    client::Client,
    commands::{encoded, encoded_all},
    error::Error,
    strings::Of,
    stubs::kv::{
        self, RankRange, ScoreCondition, ScoreRange, ScoredMember, TextRange, sorted_set_count_request,
        sorted_set_range_request, sorted_set_remove_request,
    },
};

/// A selection of members of a sorted set.
#[derive(Clone, Debug, PartialEq)]
pub struct Members(Within);

#[derive(Clone, Debug, PartialEq)]
enum Within {
    Rank(RankRange),
    Score(ScoreRange),
    Text(TextRange),
}

impl Members {
    /// The members between two ranks, inclusive; -1 is the last.
    pub fn ranks(start: i64, stop: i64) -> Self {
        Self(Within::Rank(RankRange { start, stop: Some(stop) }))
    }

    /// The members with scores in a range, such as `1.0..=2.0`, `..5.0` or `..`.
    pub fn scores(range: impl RangeBounds<f64>) -> Self {
        let (min, min_excluded) = bound(range.start_bound().cloned());
        let (max, max_excluded) = bound(range.end_bound().cloned());
        Self(Within::Score(ScoreRange { min, max, min_excluded, max_excluded }))
    }

    /// The members in a lexicographic range, such as `"a".."c"`. As with ZRANGEBYLEX, all must have the same score.
    pub fn texts<T: Into<Vec<u8>> + Clone>(range: impl RangeBounds<T>) -> Self {
        let (min, min_excluded) = bound(range.start_bound().cloned().map(encoded));
        let (max, max_excluded) = bound(range.end_bound().cloned().map(encoded));
        Self(Within::Text(TextRange { min, max, min_excluded, max_excluded }))
    }
}

/// Returns the bound, if there is one, and whether it does not belong to the range.
fn bound<T>(bound: Bound<T>) -> (Option<T>, bool) {
    match bound {
        Bound::Included(value) => (Some(value), false),
        Bound::Excluded(value) => (Some(value), true),
        Bound::Unbounded => (None, false),
    }
}

impl Client {
    /// Sets the scores of members atomically and returns how many were added or changed.
    pub fn sorted_set_add<M: Into<Vec<u8>>>(
        &self,
        key: impl Into<Vec<u8>>,
        scores: impl IntoIterator<Item = (M, f64)>,
    ) -> Of<kv::SortedSetAddRequest, u64> {
        let entries = scores.into_iter().map(|(member, score)| ScoredMember { member: encoded(member), score });
        let request = kv::SortedSetAddRequest {
            database: self.database,
            key: encoded(key),
            entries: entries.collect(),
            ..Default::default()
        };
        self.call(request, |response| response.changed)
    }

    /// Increments the score of a member (0 if missing) and returns the new value.
    pub fn sorted_set_increment(
        &self,
        key: impl Into<Vec<u8>>,
        member: impl Into<Vec<u8>>,
        delta: f64,
    ) -> Of<kv::SortedSetIncrementRequest, f64> {
        let request = kv::SortedSetIncrementRequest {
            database: self.database,
            key: encoded(key),
            member: encoded(member),
            delta: Some(delta),
            ..Default::default()
        };
        self.call(request, |response| response.score)
    }

    /// Removes members atomically and returns how many were removed.
    pub fn sorted_set_remove(
        &self,
        key: impl Into<Vec<u8>>,
        members: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SortedSetRemoveRequest, u64> {
        let members = encoded_all(members);
        let request =
            kv::SortedSetRemoveRequest { database: self.database, key: encoded(key), members, ..Default::default() };
        self.call(request, |response| response.removed)
    }

    /// Removes the members of a range atomically and returns how many were removed.
    pub fn sorted_set_remove_range(
        &self,
        key: impl Into<Vec<u8>>,
        within: Members,
    ) -> Of<kv::SortedSetRemoveRequest, u64> {
        use sorted_set_remove_request::Range;
        let range = Some(match within.0 {
            Within::Rank(range) => Range::Rank(range),
            Within::Score(range) => Range::Score(range),
            Within::Text(range) => Range::Text(range),
        });
        let request =
            kv::SortedSetRemoveRequest { database: self.database, key: encoded(key), range, ..Default::default() };
        self.call(request, |response| response.removed)
    }

    /// Returns the score of each member.
    pub fn sorted_set_score(
        &self,
        key: impl Into<Vec<u8>>,
        members: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SortedSetScoreRequest, Vec<Option<f64>>> {
        let members = encoded_all(members);
        let request =
            kv::SortedSetScoreRequest { database: self.database, key: encoded(key), members, ..Default::default() };
        self.call(request, |response| response.lookups.into_iter().map(|lookup| lookup.score).collect())
    }

    /// Returns the rank of a member, counted from 0 at the lowest score.
    pub fn sorted_set_rank(
        &self,
        key: impl Into<Vec<u8>>,
        member: impl Into<Vec<u8>>,
    ) -> Of<kv::SortedSetRankRequest, Option<u64>> {
        let member = encoded(member);
        let request =
            kv::SortedSetRankRequest { database: self.database, key: encoded(key), member, ..Default::default() };
        self.call(request, |response| response.rank)
    }

    /// Returns the members in a range with their scores, ordered by score.
    pub fn sorted_set_range(
        &self,
        key: impl Into<Vec<u8>>,
        within: Members,
    ) -> Of<kv::SortedSetRangeRequest, Vec<ScoredMember>> {
        use sorted_set_range_request::Range;
        let range = Some(match within.0 {
            Within::Rank(range) => Range::Rank(range),
            Within::Score(range) => Range::Score(range),
            Within::Text(range) => Range::Text(range),
        });
        let request =
            kv::SortedSetRangeRequest { database: self.database, key: encoded(key), range, ..Default::default() };
        self.call(request, |response| response.entries)
    }

    /// Returns the number of members of a sorted set.
    pub fn sorted_set_count(&self, key: impl Into<Vec<u8>>) -> Of<kv::SortedSetCountRequest, u64> {
        let request = kv::SortedSetCountRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| response.count)
    }

    /// Pops the member with the lowest score from the first non-empty sorted set, and returns the set's key and the
    /// popped members.
    pub fn sorted_set_pop(
        &self,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SortedSetPopRequest, Option<(Bytes, Vec<ScoredMember>)>> {
        let request =
            kv::SortedSetPopRequest { database: self.database, keys: encoded_all(keys), ..Default::default() };
        self.call(request, |response| response.key.map(|key| (key, response.entries)))
    }
}

impl<R, T> Call<kv::SortedSetAddRequest, R, T> {
    /// Sets each member's score only if a condition holds, like NX, XX, GT and LT of ZADD.
    pub fn only(mut self, condition: ScoreCondition) -> Self {
        self.request.set_condition(condition);
        self
    }
}

impl<R, T> Call<kv::SortedSetRankRequest, R, T> {
    /// Counts from the highest score.
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }
}

impl<R, T> Call<kv::SortedSetRangeRequest, R, T> {
    /// Returns the highest scores first. Rank 0 is then the highest score.
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }

    /// Sets an offset and the maximum number of results. Not allowed for a range of ranks.
    pub fn limit(mut self, offset: u64, limit: u32) -> Self {
        (self.request.offset, self.request.limit) = (offset, limit);
        self
    }
}

impl<R, T> Call<kv::SortedSetCountRequest, R, T> {
    /// Counts only the members in a score range or lexicographic range. With a range of ranks, the call fails.
    pub fn within(mut self, members: Members) -> Self {
        use sorted_set_count_request::Range;
        self.request.range = match members.0 {
            Within::Score(range) => Some(Range::Score(range)),
            Within::Text(range) => Some(Range::Text(range)),
            Within::Rank(_) => {
                self.invalid = Some(Error::invalid("members can be counted by score or by text, not by rank"));
                None
            }
        };
        self
    }
}

impl<R, T> Call<kv::SortedSetPopRequest, R, T> {
    /// Pops the members with the highest scores instead of the lowest.
    pub fn highest(mut self) -> Self {
        self.request.highest = true;
        self
    }

    /// Pops up to `count` members instead of one.
    pub fn count(mut self, count: u32) -> Self {
        self.request.count = count;
        self
    }
}
