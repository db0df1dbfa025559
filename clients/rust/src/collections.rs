//! The client's methods for hashes, lists and sets. A collection is deleted with its last element.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    calls::Call,
    client::Client,
    commands::{encoded, encoded_all},
    pages::Pages,
    policy::Repetition,
    strings::{Of, duration, values},
    stubs::kv::{self, FieldValue, ListEnd, SetOperation},
};

/// Hashes.
impl Client {
    /// Sets fields of a hash atomically and returns how many are new.
    pub fn hash_set<F: Into<Vec<u8>>, V: Into<Vec<u8>>>(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Of<kv::HashSetRequest, u64> {
        let entries =
            fields.into_iter().map(|(field, value)| FieldValue { field: encoded(field), value: encoded(value) });
        let request = kv::HashSetRequest {
            database: self.database,
            key: encoded(key),
            entries: entries.collect(),
            ..Default::default()
        };
        self.call(request, |response| response.added)
    }

    /// Returns the value of a field.
    pub fn hash_get(
        &self,
        key: impl Into<Vec<u8>>,
        field: impl Into<Vec<u8>>,
    ) -> Of<kv::HashGetRequest, Option<Bytes>> {
        self.call(self.hash_get_request(key, [field]), |response| values(response.lookups).pop().flatten())
    }

    /// Returns the values of several fields, read atomically.
    pub fn hash_get_many(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::HashGetRequest, Vec<Option<Bytes>>> {
        self.call(self.hash_get_request(key, fields), |response| values(response.lookups))
    }

    fn hash_get_request(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> kv::HashGetRequest {
        let fields = encoded_all(fields);
        kv::HashGetRequest { database: self.database, key: encoded(key), fields, ..Default::default() }
    }

    /// Returns all fields of a hash, read atomically.
    pub fn hash_get_all(&self, key: impl Into<Vec<u8>>) -> Of<kv::HashGetAllRequest, HashMap<Bytes, Bytes>> {
        let request = kv::HashGetAllRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| response.entries.into_iter().map(|entry| (entry.field, entry.value)).collect())
    }

    /// Removes fields atomically and returns how many were removed.
    pub fn hash_delete(
        &self,
        key: impl Into<Vec<u8>>,
        fields: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::HashDeleteRequest, u64> {
        let fields = encoded_all(fields);
        let request =
            kv::HashDeleteRequest { database: self.database, key: encoded(key), fields, ..Default::default() };
        self.call(request, |response| response.deleted)
    }

    /// Increments the integer in a field (0 if missing) and returns the new value.
    pub fn hash_increment(
        &self,
        key: impl Into<Vec<u8>>,
        field: impl Into<Vec<u8>>,
        delta: i64,
    ) -> Of<kv::HashIncrementRequest, i64> {
        let request = kv::HashIncrementRequest {
            database: self.database,
            key: encoded(key),
            field: encoded(field),
            delta: Some(delta),
            ..Default::default()
        };
        self.call(request, |response| response.value)
    }

    /// Lists the fields that match a Redis glob pattern, with their values, like HSCAN.
    pub fn hash_scan(&self, key: impl Into<Vec<u8>>, pattern: impl Into<Vec<u8>>) -> Pages<kv::HashScanRequest> {
        let (key, pattern) = (encoded(key), encoded(pattern));
        let request = kv::HashScanRequest { database: self.database, key, r#match: pattern, ..Default::default() };
        Pages::new(self, request)
    }
}

impl<R, T> Call<kv::HashSetRequest, R, T> {
    /// Sets the field only if it does not exist. The call must have exactly one field.
    pub fn if_absent(mut self) -> Self {
        self.request.if_absent = true;
        self
    }
}

/// Lists. By default, values are pushed onto the tail and popped from the head, which makes a FIFO queue.
impl Client {
    /// Pushes values onto the tail of a list, in order, and returns its new length.
    pub fn list_push(
        &self,
        key: impl Into<Vec<u8>>,
        values: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::ListPushRequest, u64> {
        let values = encoded_all(values);
        let request = kv::ListPushRequest { database: self.database, key: encoded(key), values, ..Default::default() };
        self.call(request, |response| response.length)
    }

    /// Pops a value from the head of the first non-empty list, and returns the list's key and the popped values.
    pub fn list_pop(
        &self,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::ListPopRequest, Option<(Bytes, Vec<Bytes>)>> {
        let request = kv::ListPopRequest { database: self.database, keys: encoded_all(keys), ..Default::default() };
        self.call(request, |response| response.key.map(|key| (key, response.values)))
    }

    /// Moves a value from the head of one list to the tail of another, and returns it. The two may be the same list.
    pub fn list_move(
        &self,
        source: impl Into<Vec<u8>>,
        destination: impl Into<Vec<u8>>,
    ) -> Of<kv::ListMoveRequest, Option<Bytes>> {
        let (source, destination) = (encoded(source), encoded(destination));
        let request = kv::ListMoveRequest { database: self.database, source, destination, ..Default::default() };
        self.call(request, |response| response.value)
    }

    /// Returns the values between two indexes, inclusive; -1 is the last.
    pub fn list_range(&self, key: impl Into<Vec<u8>>, start: i64, stop: i64) -> Of<kv::ListRangeRequest, Vec<Bytes>> {
        let request = kv::ListRangeRequest {
            database: self.database,
            key: encoded(key),
            start,
            stop: Some(stop),
            ..Default::default()
        };
        self.call(request, |response| response.values)
    }

    /// Returns how many values a list has.
    pub fn list_length(&self, key: impl Into<Vec<u8>>) -> Of<kv::ListLengthRequest, u64> {
        let request = kv::ListLengthRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| response.length)
    }

    /// Keeps only the values from index start to stop, inclusive, like LTRIM.
    pub fn list_trim(&self, key: impl Into<Vec<u8>>, start: i64, stop: i64) -> Of<kv::ListTrimRequest, ()> {
        let request = kv::ListTrimRequest {
            database: self.database,
            key: encoded(key),
            start,
            stop: Some(stop),
            ..Default::default()
        };
        self.call(request, |_| ())
    }
}

impl<R, T> Call<kv::ListPushRequest, R, T> {
    /// Chooses the end to push onto; the tail by default.
    pub fn end(mut self, end: ListEnd) -> Self {
        self.request.set_end(end);
        self
    }

    /// Writes only if the list exists.
    pub fn if_present(mut self) -> Self {
        self.request.if_present = true;
        self
    }
}

/// Makes a pop block until there is an element.
macro_rules! waits {
    ($($request:ident)*) => {$(
        impl<R, T> Call<kv::$request, R, T> {
            /// Blocks for up to the given time if there is no element to pop, like BLPOP. A blocking call is not
            /// retried if its outcome is unknown.
            pub fn wait(mut self, time: Duration) -> Self {
                self.request.wait = Some(duration(time));
                self.waits = time;
                self.repetition = Repetition::Doubles;
                self
            }
        }
    )*};
}

waits!(ListPopRequest ListMoveRequest SortedSetPopRequest);

impl<R, T> Call<kv::ListPopRequest, R, T> {
    /// Chooses the end to pop from; the head by default.
    pub fn end(mut self, end: ListEnd) -> Self {
        self.request.set_end(end);
        self
    }

    /// Pops up to `count` values instead of one.
    pub fn count(mut self, count: u32) -> Self {
        self.request.count = count;
        self
    }
}

impl<R, T> Call<kv::ListMoveRequest, R, T> {
    /// Chooses both ends; by default the value moves from the head to the tail.
    pub fn ends(mut self, source: ListEnd, destination: ListEnd) -> Self {
        self.request.set_source_end(source);
        self.request.set_destination_end(destination);
        self
    }
}

/// Sets.
impl Client {
    /// Adds members to a set atomically and returns how many are new.
    pub fn set_add(
        &self,
        key: impl Into<Vec<u8>>,
        members: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SetAddRequest, u64> {
        let members = encoded_all(members);
        let request = kv::SetAddRequest { database: self.database, key: encoded(key), members, ..Default::default() };
        self.call(request, |response| response.added)
    }

    /// Removes members of a set atomically and returns how many were removed.
    pub fn set_remove(
        &self,
        key: impl Into<Vec<u8>>,
        members: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SetRemoveRequest, u64> {
        let members = encoded_all(members);
        let request =
            kv::SetRemoveRequest { database: self.database, key: encoded(key), members, ..Default::default() };
        self.call(request, |response| response.removed)
    }

    /// Returns for each member whether it is in the set.
    pub fn set_contains(
        &self,
        key: impl Into<Vec<u8>>,
        members: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SetContainsRequest, Vec<bool>> {
        let members = encoded_all(members);
        let request =
            kv::SetContainsRequest { database: self.database, key: encoded(key), members, ..Default::default() };
        self.call(request, |response| response.contained)
    }

    /// Returns all members of a set, read atomically.
    pub fn set_members(&self, key: impl Into<Vec<u8>>) -> Of<kv::SetMembersRequest, HashSet<Bytes>> {
        let request = kv::SetMembersRequest { database: self.database, key: encoded(key), ..Default::default() };
        self.call(request, |response| response.members.into_iter().collect())
    }

    /// Lists the members that match a Redis glob pattern, like SSCAN.
    pub fn set_scan(&self, key: impl Into<Vec<u8>>, pattern: impl Into<Vec<u8>>) -> Pages<kv::SetScanRequest> {
        let (key, pattern) = (encoded(key), encoded(pattern));
        let request = kv::SetScanRequest { database: self.database, key, r#match: pattern, ..Default::default() };
        Pages::new(self, request)
    }

    /// Removes and returns up to `count` random members of a set.
    pub fn set_pop(&self, key: impl Into<Vec<u8>>, count: u32) -> Of<kv::SetPopRequest, HashSet<Bytes>> {
        let request = kv::SetPopRequest { database: self.database, key: encoded(key), count, ..Default::default() };
        self.call(request, |response| response.members.into_iter().collect())
    }

    /// Returns the union of sets, their intersection, or their difference.
    pub fn set_combine(
        &self,
        operation: SetOperation,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SetCombineRequest, HashSet<Bytes>> {
        let call =
            self.call(self.set_combine_request(operation, keys), |response| response.members.into_iter().collect());
        Call { repetition: Repetition::Reads, ..call }
    }

    /// Stores the union, intersection or difference of sets at `destination`, and returns its number of members.
    pub fn set_store(
        &self,
        destination: impl Into<Vec<u8>>,
        operation: SetOperation,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> Of<kv::SetCombineRequest, u64> {
        let request = self.set_combine_request(operation, keys);
        let request = kv::SetCombineRequest { destination: Some(encoded(destination)), ..request };
        self.call(request, |response| response.count)
    }

    fn set_combine_request(
        &self,
        operation: SetOperation,
        keys: impl IntoIterator<Item = impl Into<Vec<u8>>>,
    ) -> kv::SetCombineRequest {
        let (keys, operation) = (encoded_all(keys), operation.into());
        kv::SetCombineRequest { database: self.database, keys, operation, ..Default::default() }
    }
}
