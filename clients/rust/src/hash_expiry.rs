//! The client's methods for hash fields that expire.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::{
    calls::Call,
    client::Client,
    commands::{encoded, encoded_all},
    strings::{Of, Ttl, duration, values},
    stubs::kv::{
        self, ExpireCondition, FieldValue, SetCondition, hash_expire_request, hash_get_and_expire_request,
        hash_set_with_expiry_request,
    },
};

/// Hash fields that expire.
impl Client {
    /// Sets the TTL of fields. Returns for each field whether it was set.
    pub fn hash_expire(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
        after: Duration,
    ) -> Of<kv::HashExpireRequest, Vec<bool>> {
        self.hash_expire_request(key, fields, hash_expire_request::Expiry::Ttl(duration(after)))
    }

    /// Sets the expiry time of fields. Returns for each field whether it was set.
    pub fn hash_expire_at(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
        at: SystemTime,
    ) -> Of<kv::HashExpireRequest, Vec<bool>> {
        self.hash_expire_request(key, fields, hash_expire_request::Expiry::ExpireAt(at.into()))
    }

    /// Removes the expiry times of fields. Returns for each field whether it had one.
    pub fn hash_persist(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::HashExpireRequest, Vec<bool>> {
        self.hash_expire_request(key, fields, hash_expire_request::Expiry::Persist(true))
    }

    fn hash_expire_request(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
        expiry: hash_expire_request::Expiry,
    ) -> Of<kv::HashExpireRequest, Vec<bool>> {
        let request = kv::HashExpireRequest {
            database: self.database,
            key: encoded(key),
            fields: encoded_all(fields),
            expiry: Some(expiry),
            ..Default::default()
        };
        self.call(request, |response| response.applied)
    }

    /// Returns the TTLs of fields; [`Ttl::NoKey`] for one that does not exist.
    pub fn hash_ttl(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::HashTtlRequest, Vec<Ttl>> {
        let fields = encoded_all(fields);
        let request = kv::HashTtlRequest { database: self.database, key: encoded(key), fields, ..Default::default() };
        self.call(request, |response| {
            let ttl_of = |field: kv::FieldTtl| match field.ttl {
                _ if !field.exists => Ttl::NoKey,
                None => Ttl::Forever,
                Some(left) => Ttl::Left(left.try_into().unwrap_or_default()),
            };
            response.ttls.into_iter().map(ttl_of).collect()
        })
    }

    /// Sets fields and their expiry time atomically, and returns whether it did. It needs one of `.ttl(…)`,
    /// `.expire_at(…)` and `.keep_ttl()`.
    pub fn hash_set_with_expiry<F: Into<Vec<u8>>, V: Into<Vec<u8>>>(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Of<kv::HashSetWithExpiryRequest, bool> {
        let entries =
            fields.into_iter().map(|(field, value)| FieldValue { field: encoded(field), value: encoded(value) });
        let request = kv::HashSetWithExpiryRequest {
            database: self.database,
            key: encoded(key),
            entries: entries.collect(),
            ..Default::default()
        };
        self.call(request, |response| response.applied)
    }

    /// Returns the values of fields, and atomically sets their TTL. `None` removes their expiry times.
    pub fn hash_get_and_expire(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
        after: Option<Duration>,
    ) -> Of<kv::HashGetAndExpireRequest, Vec<Option<Bytes>>> {
        use hash_get_and_expire_request::Expiry;
        let request = kv::HashGetAndExpireRequest {
            database: self.database,
            key: encoded(key),
            fields: encoded_all(fields),
            expiry: Some(after.map_or(Expiry::Persist(true), |after| Expiry::Ttl(duration(after)))),
            ..Default::default()
        };
        self.call(request, |response| values(response.lookups))
    }

    /// Removes fields and returns their values.
    pub fn hash_get_and_delete(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::HashGetAndDeleteRequest, Vec<Option<Bytes>>> {
        let fields = encoded_all(fields);
        let request =
            kv::HashGetAndDeleteRequest { database: self.database, key: encoded(key), fields, ..Default::default() };
        self.call(request, |response| values(response.lookups))
    }
}

impl<R, T> Call<kv::HashExpireRequest, R, T> {
    /// Changes only the fields whose current expiry time meets a condition.
    pub fn only(mut self, condition: ExpireCondition) -> Self {
        self.request.set_condition(condition);
        self
    }
}

impl<R, T> Call<kv::HashSetWithExpiryRequest, R, T> {
    /// Sets the TTL of the fields.
    pub fn ttl(mut self, after: Duration) -> Self {
        self.request.expiry = Some(hash_set_with_expiry_request::Expiry::Ttl(duration(after)));
        self
    }

    /// Sets the expiry time of the fields.
    pub fn expire_at(mut self, at: SystemTime) -> Self {
        self.request.expiry = Some(hash_set_with_expiry_request::Expiry::ExpireAt(at.into()));
        self
    }

    /// Keeps the expiry time of each field.
    pub fn keep_ttl(mut self) -> Self {
        self.request.expiry = Some(hash_set_with_expiry_request::Expiry::KeepTtl(true));
        self
    }

    /// Sets the fields only if none of them exists.
    pub fn if_absent(mut self) -> Self {
        self.request.set_condition(SetCondition::IfAbsent);
        self
    }

    /// Sets the fields only if all of them exist.
    pub fn if_present(mut self) -> Self {
        self.request.set_condition(SetCondition::IfPresent);
        self
    }
}
