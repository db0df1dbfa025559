//! What the client does when nodes fail, against stand-ins that answer as a test tells them.

mod connections;
mod pipelines;
mod retries;
mod scan_streams;
mod stand_in;
#[cfg(feature = "tls")]
mod tls;
mod watches_and_leases;
