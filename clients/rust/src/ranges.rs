//! The client's methods for ranges, prefixes and compare-and-swap.

use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo};

use bytes::Bytes;

use crate::{
    calls::Call,
    client::Client,
    commands::encoded,
    pages::Pages,
    strings::Of,
    stubs::kv::{self, KeyRange, delete_range_request, range_request, watch_request},
};

/// Selects keys: one key, a prefix, or a range in byte order such as `"a".."c"`, `"a"..` or `..`.
#[derive(Clone, Debug, PartialEq)]
pub struct Keys(Which);

#[derive(Clone, Debug, PartialEq)]
enum Which {
    One(Bytes),
    Prefix(Bytes),
    Range(KeyRange),
}

impl Keys {
    /// One key.
    pub fn one(key: impl Into<Vec<u8>>) -> Self {
        Self(Which::One(encoded(key)))
    }

    /// All keys that start with `prefix`.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Self {
        Self(Which::Prefix(encoded(prefix)))
    }

    /// The keys from the first on and before the end.
    fn between(first: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        let (first, end) = (encoded(first), encoded(end));
        // The server reads an empty end as unbounded, whereas here it means an empty range. It refuses a range without
        // keys.
        if end.is_empty() {
            return Self::between([0], [0]);
        }
        Self(Which::Range(KeyRange { first, end }))
    }

    /// Returns the smallest key that is greater than this one.
    fn after(key: impl Into<Vec<u8>>) -> Vec<u8> {
        let mut next = key.into();
        next.push(0);
        next
    }

    /// Returns a prefix or a range.
    fn several(self) -> Result<Bytes, KeyRange> {
        match self.0 {
            Which::Prefix(prefix) => Ok(prefix),
            Which::Range(range) => Err(range),
            Which::One(key) => Err(KeyRange { end: Self::after(key.clone()).into(), first: key }),
        }
    }

    pub(crate) fn watched(self) -> watch_request::Keys {
        match self.0 {
            Which::One(key) => watch_request::Keys::Key(key),
            Which::Prefix(prefix) => watch_request::Keys::Prefix(prefix),
            Which::Range(range) => watch_request::Keys::Range(range),
        }
    }
}

impl From<RangeFull> for Keys {
    fn from(_: RangeFull) -> Self {
        Self::prefix("")
    }
}

impl<K: Into<Vec<u8>>> From<RangeFrom<K>> for Keys {
    fn from(range: RangeFrom<K>) -> Self {
        Self(Which::Range(KeyRange { first: encoded(range.start), end: Bytes::new() }))
    }
}

impl<K: Into<Vec<u8>>> From<RangeTo<K>> for Keys {
    fn from(range: RangeTo<K>) -> Self {
        Self::between("", range.end)
    }
}

impl<K: Into<Vec<u8>>> From<Range<K>> for Keys {
    fn from(range: Range<K>) -> Self {
        Self::between(range.start, range.end)
    }
}

impl<K: Into<Vec<u8>>> From<RangeInclusive<K>> for Keys {
    fn from(range: RangeInclusive<K>) -> Self {
        let (first, last) = range.into_inner();
        Self::between(first, Self::after(last))
    }
}

/// The result of a [`compare_and_swap`](Client::compare_and_swap).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// Whether the key was as expected, so that it was changed.
    pub swapped: bool,
    /// The key's current value if the swap failed; `None` if there is none, or if `swapped` is true.
    pub current: Option<Bytes>,
}

impl Client {
    /// Lists keys in byte order, with the values of string keys. A key that exists throughout the iteration is listed
    /// exactly once.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// use redan_client::Keys;
    ///
    /// let mut users = client.range(Keys::prefix("user:")).limit(100);
    /// while let Some(entry) = users.next().await {
    ///     println!("{:?}", entry?.key);
    /// }
    /// let last = client.range("a".."c").reverse().limit(1).collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn range(&self, keys: impl Into<Keys>) -> Pages<kv::RangeRequest> {
        let keys = keys.into().several().map_or_else(range_request::Keys::Range, range_request::Keys::Prefix);
        Pages::new(self, kv::RangeRequest { database: self.database, keys: Some(keys), ..Default::default() })
    }

    /// Atomically removes the keys in a range, whatever their type, and returns how many were removed. Without a limit,
    /// the call fails if the range has more than 100,000 keys.
    pub fn delete_range(&self, keys: impl Into<Keys>) -> Of<kv::DeleteRangeRequest, u64> {
        use delete_range_request::Keys;
        let keys = keys.into().several().map_or_else(Keys::Range, Keys::Prefix);
        let request = kv::DeleteRangeRequest { database: self.database, keys: Some(keys), ..Default::default() };
        self.call(request, |response| response.deleted)
    }

    /// Stores a string atomically if the key has the expected value. If `expected` is `None`, the key must not exist.
    /// If `value` is `None`, the key is deleted.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// let swap = client.compare_and_swap("state", Some(b"idle"), Some(b"busy")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn compare_and_swap(
        &self,
        key: impl Into<Vec<u8>>,
        expected: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Of<kv::CompareAndSwapRequest, Swap> {
        let request = kv::CompareAndSwapRequest {
            database: self.database,
            key: encoded(key),
            expected: expected.map(encoded),
            value: value.map(encoded),
            ..Default::default()
        };
        self.call(request, |response| Swap { swapped: response.swapped, current: response.current })
    }
}

impl Pages<kv::RangeRequest> {
    /// Returns the keys in descending order.
    pub fn reverse(self) -> Self {
        self.having(|request| request.reverse = true)
    }

    /// Returns the keys without their values.
    pub fn keys_only(self) -> Self {
        self.having(|request| request.keys_only = true)
    }

    /// Sets the maximum number of keys in one response.
    pub fn page_size(self, size: u32) -> Self {
        self.having(|request| request.limit = size)
    }
}

impl<R, T> Call<kv::DeleteRangeRequest, R, T> {
    /// Removes only the first `limit` keys of the range.
    pub fn limit(mut self, limit: u32) -> Self {
        self.request.limit = limit;
        self
    }
}
