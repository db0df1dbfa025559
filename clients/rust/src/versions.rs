//! Keys with their versions, which transactions compare.

use bytes::Bytes;

use crate::{
    client::Client,
    commands::{Value, encoded},
    strings::Of,
    stubs::kv::{GetRequest, Versioning},
};

/// A key's version, type and content, read atomically.
#[derive(Clone, Debug, PartialEq)]
pub struct Versioned {
    /// The key's version, for [`Transaction::expect_version`](crate::Transaction::expect_version); 0 if the key does
    /// not exist.
    pub version: u64,
    /// One of string, hash, list, set, zset, stream and none.
    pub r#type: String,
    /// The string, if the key holds one.
    pub value: Option<Bytes>,
    /// The whole content of a key that is not a string, as HGETALL, LRANGE and similar commands return it.
    pub collection: Option<Value>,
}

impl Client {
    /// Reads a key of any type together with its version.
    pub fn get_versioned(&self, key: impl Into<Vec<u8>>) -> Of<GetRequest, Versioned> {
        self.call(self.version_request(key, Versioning::WithContent), |response| Versioned {
            version: response.version,
            r#type: response.r#type,
            value: response.value,
            collection: response.collection.map(Value::from),
        })
    }

    /// Returns the version of a key of any type, 0 if it does not exist. Every change increases it.
    pub fn version(&self, key: impl Into<Vec<u8>>) -> Of<GetRequest, u64> {
        self.call(self.version_request(key, Versioning::WithoutContent), |response| response.version)
    }

    fn version_request(&self, key: impl Into<Vec<u8>>, versioning: Versioning) -> GetRequest {
        GetRequest { database: self.database, key: encoded(key), versioning: versioning.into(), ..Default::default() }
    }
}
