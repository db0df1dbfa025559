//! The client's methods for keys of any type and with strings.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::{
    calls::{Call, Method},
    client::Client,
    commands::{Command, Value, encoded, encoded_all},
    pages::Pages,
    stubs::kv::{self, ExpireCondition, Lookup, SetCondition, compare_and_swap_request, expire_request, set_request},
};

pub(crate) type Of<Q, T> = Call<Q, <Q as Method>::Response, T>;

/// The TTL of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    NoKey,
    /// It has no expiry time.
    Forever,
    /// It expires after this time.
    Left(Duration),
}

impl Client {
    /// Returns the string at a key.
    pub fn get(&self, key: impl Into<Vec<u8>>) -> Of<kv::GetRequest, Option<Bytes>> {
        let request = kv::GetRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| response.value)
    }

    /// Stores a string and returns true, or false if a condition prevented the write.
    pub fn set(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Of<kv::SetRequest, bool> {
        self.call(self.set_request(key, value), |response| response.applied)
    }

    /// Stores a string and returns the previous value.
    pub fn swap(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Of<kv::SetRequest, Option<Bytes>> {
        let request = kv::SetRequest { return_previous: true, ..self.set_request(key, value) };
        self.call(request, |response| response.previous)
    }

    fn set_request(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> kv::SetRequest {
        kv::SetRequest { database: self.database, key: encoded(key), value: encoded(value), ..Default::default() }
    }

    /// Removes keys atomically and returns how many were removed.
    pub fn delete(&self, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Of<kv::DeleteRequest, u64> {
        let request = kv::DeleteRequest { database: self.database, keys: encoded_all(keys), ..Default::default() };
        self.call(request, |response| response.deleted)
    }

    /// Returns how many of the keys exist.
    pub fn exists(&self, keys: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Of<kv::ExistsRequest, u64> {
        let request = kv::ExistsRequest { database: self.database, keys: encoded_all(keys), ..Default::default() };
        self.call(request, |response| response.count)
    }

    /// Increments the integer at a key (0 if missing) and returns the new value.
    pub fn increment(&self, key: impl Into<Vec<u8>>, delta: i64) -> Of<kv::IncrementRequest, i64> {
        let request = kv::IncrementRequest {
            database: self.database,
            key: encoded(key),
            delta: Some(delta),
            ..Default::default()
        };
        self.call(request, |response| response.value)
    }

    /// Sets the TTL of a key, and returns false if the key does not exist.
    pub fn expire(&self, key: impl Into<Vec<u8>>, after: Duration) -> Of<kv::ExpireRequest, bool> {
        self.expire_request(key, expire_request::Expiry::Ttl(duration(after)))
    }

    /// Sets the expiry time of a key, and returns false if the key does not exist.
    pub fn expire_at(&self, key: impl Into<Vec<u8>>, at: SystemTime) -> Of<kv::ExpireRequest, bool> {
        self.expire_request(key, expire_request::Expiry::ExpireAt(at.into()))
    }

    /// Removes the expiry time of a key and returns whether there was one.
    pub fn persist(&self, key: impl Into<Vec<u8>>) -> Of<kv::ExpireRequest, bool> {
        self.expire_request(key, expire_request::Expiry::Persist(true))
    }

    fn expire_request(&self, key: impl Into<Vec<u8>>, expiry: expire_request::Expiry) -> Of<kv::ExpireRequest, bool> {
        let request = kv::ExpireRequest {
            database: self.database,
            key: encoded(key),
            expiry: Some(expiry),
            ..Default::default()
        };
        self.call(request, |response| response.applied)
    }

    /// Returns the TTL of a key.
    pub fn ttl(&self, key: impl Into<Vec<u8>>) -> Of<kv::TtlRequest, Ttl> {
        let request = kv::TtlRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| match response.ttl {
            _ if !response.exists => Ttl::NoKey,
            None => Ttl::Forever,
            Some(left) => Ttl::Left(left.try_into().unwrap_or_default()),
        })
    }

    /// Returns the strings at several keys, read atomically.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::MultiGetRequest, Vec<Option<Bytes>>> {
        let request = kv::MultiGetRequest { database: self.database, keys: encoded_all(keys), ..Default::default() };
        self.call(request, |response| values(response.lookups))
    }

    /// Stores several strings atomically and returns whether they were stored.
    pub fn set_many<K: Into<Vec<u8>>, V: Into<Vec<u8>>>(
        &self,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Of<kv::MultiSetRequest, bool> {
        let entries = entries.into_iter().map(|(key, value)| kv::KeyValue { key: encoded(key), value: encoded(value) });
        let request = kv::MultiSetRequest { database: self.database, entries: entries.collect(), ..Default::default() };
        self.call(request, |response| response.applied)
    }

    /// Lists the keys that match a Redis glob pattern, all if it is empty. A key that exists throughout the iteration
    /// is listed at least once.
    pub fn scan(&self, pattern: impl Into<Vec<u8>>) -> Pages<kv::ScanRequest> {
        let request = kv::ScanRequest { database: self.database, r#match: encoded(pattern), ..Default::default() };
        Pages::new(self, request)
    }

    /// Runs any command of the Redis API and returns its reply.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// use redan_client::Command;
    ///
    /// let length = client.execute(["APPEND", "greeting", "!"]).await?;
    /// let bit = client.execute(Command::new("SETBIT").arg("flags").text(7).text(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn execute(&self, command: impl Into<Command>) -> Of<kv::ExecuteRequest, Value> {
        let command = command.into();
        let repetition = command.repetition();
        let request = kv::ExecuteRequest { database: self.database, args: command.args, ..Default::default() };
        let call = self.call(request, |response| response.value.unwrap_or_default().into());
        Call { repetition, ..call }
    }
}

impl<R, T> Call<kv::SetRequest, R, T> {
    /// Stores only if the key does not exist.
    pub fn if_absent(mut self) -> Self {
        self.request.set_condition(SetCondition::IfAbsent);
        self
    }

    /// Stores only if the key exists.
    pub fn if_present(mut self) -> Self {
        self.request.set_condition(SetCondition::IfPresent);
        self
    }
}

/// Says when a key that is written expires. Without one of these it does not, and an earlier expiry time is removed.
macro_rules! expires {
    ($request:ident, $expiry:path) => {
        impl<R, T> Call<kv::$request, R, T> {
            /// Sets the TTL of the key.
            pub fn ttl(mut self, after: Duration) -> Self {
                self.request.expiry = Some(<$expiry>::Ttl(duration(after)));
                self
            }

            /// Sets the expiry time of the key.
            pub fn expire_at(mut self, at: SystemTime) -> Self {
                self.request.expiry = Some(<$expiry>::ExpireAt(at.into()));
                self
            }

            /// Keeps the current expiry time of the key.
            pub fn keep_ttl(mut self) -> Self {
                self.request.expiry = Some(<$expiry>::KeepTtl(true));
                self
            }

            /// Attaches the key to a lease.
            pub fn lease(mut self, lease_id: u64) -> Self {
                self.request.expiry = Some(<$expiry>::LeaseId(lease_id));
                self
            }
        }
    };
}

expires!(SetRequest, set_request::Expiry);
expires!(CompareAndSwapRequest, compare_and_swap_request::Expiry);

impl<R, T> Call<kv::ExpireRequest, R, T> {
    /// Applies the change only if the key's current expiry time meets a condition, like NX, XX, GT and LT of EXPIRE.
    pub fn only(mut self, condition: ExpireCondition) -> Self {
        self.request.set_condition(condition);
        self
    }
}

impl<R, T> Call<kv::MultiSetRequest, R, T> {
    /// Stores only if none of the keys exists.
    pub fn if_all_absent(mut self) -> Self {
        self.request.if_all_absent = true;
        self
    }
}

impl Pages<kv::ScanRequest> {
    /// Also returns the values of string keys.
    pub fn with_values(self) -> Self {
        self.having(|request| request.with_values = true)
    }

    /// Sets roughly how many keys to examine per page, like COUNT of SCAN.
    pub fn page_size(self, size: u32) -> Self {
        self.having(|request| request.page_size = size)
    }
}

/// Returns a time as it is sent. One that is longer than the server takes stays so, and is refused there.
pub(crate) fn duration(time: Duration) -> prost_types::Duration {
    time.try_into().unwrap_or(prost_types::Duration { seconds: i64::MAX, nanos: 0 })
}

pub(crate) fn values(lookups: Vec<Lookup>) -> Vec<Option<Bytes>> {
    lookups.into_iter().map(|lookup| lookup.value).collect()
}
