//! Leases and locks.
//!
//! A lease ends unless it is kept alive, and so does what is held by it: keys that were stored with it, and locks. It
//! is kept alive by a task beside the program. If no node can be reached for too long, or the program was paused, it is
//! lost: others may hold the locks then. It is reported as lost no later than it ends, provided that this machine's
//! clock runs at the right rate.

use std::{
    future::{Future, IntoFuture},
    pin::{Pin, pin},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{Either, select};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tonic::Code;

use crate::{
    calls::Call,
    client::Client,
    commands::encoded,
    error::{Error, Failure},
    pages::Pages,
    strings::{Of, duration},
    stubs::kv::{self, KeyPlace},
};

/// How long one call waits for a lock; a longer wait takes several calls.
const LONGEST_WAIT: Duration = Duration::from_secs(86_400);
const NOT_KEPT_ALIVE: &str = "it was not kept alive in time";
/// A lease that is gone before its time has not expired.
const REVOKED: &str = "it was revoked";

/// A TTL shared by keys and locks, renewed in the background. Closing or dropping the lease deletes its keys and
/// releases its locks.
///
/// If the program exits or loses its connection, the lease expires after its TTL.
#[must_use = "a lease ends when it is dropped"]
#[derive(Debug)]
pub struct Lease {
    id: u64,
    /// Until when the cluster will not let it end, by the clock of this process.
    ends: watch::Receiver<Instant>,
    /// Dropping it ends the task, and the lease with it.
    open: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

impl Lease {
    /// Returns the lease id. Pass it to `.lease(…)` of a write to attach the key to this lease.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns whether the lease is lost: it has expired, or may have.
    pub fn is_lost(&self) -> bool {
        *self.ends.borrow() <= Instant::now()
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        let mut ends = self.ends.clone();
        while !self.is_lost() {
            let end = *ends.borrow_and_update();
            if let Ok(Err(_)) = timeout_at(end, ends.changed()).await {
                sleep_until(end).await; // nobody keeps it alive any more
            }
        }
    }

    /// Revokes the lease, which deletes its keys and releases its locks. Returns [`Error::LeaseLost`] if it was already
    /// lost.
    pub async fn close(self) -> Result<(), Error> {
        drop(self.open);
        self.task.await.unwrap_or_else(|error| Err(Error::lost(Code::Cancelled, error.to_string())))
    }
}

/// Keeps a lease alive until its owner releases it, and ends it then.
async fn keep_alive(
    client: Client,
    id: u64,
    mut ttl: Duration,
    ends: watch::Sender<Instant>,
    mut open: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let lost = |why: &str| {
        let text = format!("lease {id} has ended: {why}");
        let reason = "LEASE_NOT_FOUND".to_owned();
        Error::LeaseLost(Box::new(Failure { reason, ..Failure::new(Code::NotFound, text) }))
    };
    loop {
        let left = ends.borrow().saturating_duration_since(Instant::now());
        if timeout(left.saturating_sub(ttl * 2 / 3).max(ttl / 30), &mut open).await.is_ok() {
            break;
        }
        let asked = Instant::now();
        let renewed = match select(pin!(client.keep_alive(id).into_future()), &mut open).await {
            Either::Left((renewed, _)) => renewed,
            Either::Right(_) => break,
        };
        let is_over = *ends.borrow() <= Instant::now();
        match renewed {
            Ok(lives) if !is_over => {
                ttl = lives;
                ends.send_replace(asked + ttl);
            }
            Err(Error::NotApplied(_) | Error::OutcomeUnknown(_)) if !is_over => {}
            renewed => {
                ends.send_replace(asked);
                return Err(match renewed {
                    Err(Error::LeaseLost(_)) if !is_over => lost(REVOKED),
                    Err(error) if !is_over => lost(&format!("its renewal was refused: {error}")),
                    _ => lost(NOT_KEPT_ALIVE),
                });
            }
        }
    }
    if *ends.borrow() <= Instant::now() {
        return Err(lost(NOT_KEPT_ALIVE));
    }
    match client.revoke_lease(id).await {
        // It ends by itself.
        Ok(_) | Err(Error::NotApplied(_) | Error::OutcomeUnknown(_)) => Ok(()),
        Err(Error::LeaseLost(_)) => Err(lost(if *ends.borrow() <= Instant::now() { NOT_KEPT_ALIVE } else { REVOKED })),
        Err(error) => Err(error),
    }
}

impl Client {
    /// Creates a lease and renews it until the returned [`Lease`] is closed or dropped. If the program exits or loses
    /// its connection, the lease expires after `ttl`, which must be between 1 second and 30 days.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// use std::time::Duration;
    ///
    /// let lease = client.lease(Duration::from_secs(10)).await?;
    /// client.set("workers:1", "here").lease(lease.id()).await?;
    /// lease.close().await?; // the key is gone
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let asked = Instant::now();
        let (id, ttl) = self.grant_lease(ttl).await?;
        let (ends, until) = watch::channel(asked + ttl);
        let (open, closed) = oneshot::channel();
        // Several attempts, also at a node that hangs, before the lease ends.
        let limits = self.settings;
        let quick = self.with_timeouts(limits.timeout.min(ttl / 3), limits.attempt_timeout.min(ttl / 6));
        let task = tokio::spawn(keep_alive(quick, id, ttl, ends, closed));
        Ok(Lease { id, ends: until, open, task })
    }

    /// Acquires a distributed lock. By default, it waits until the lock is free.
    ///
    /// ```no_run
    /// # async fn example(client: redan_client::Client) -> Result<(), redan_client::Error> {
    /// use std::time::Duration;
    ///
    /// let lock = client.lock("jobs").wait(Duration::from_secs(5)).await?;
    /// // The next holder gets a greater token, so this write is skipped if the lock was lost.
    /// client.transaction().expect_lock("jobs", lock.token()).success(["SET", "next", "7"]).await?;
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl Into<Vec<u8>>) -> Locking {
        Locking { client: self.clone(), name: encoded(name), ttl: Duration::from_secs(10), wait: None }
    }
}

/// The options for acquiring a lock; created by [`Client::lock`]. Await it to acquire the lock.
#[must_use = "a lock is taken when this is awaited"]
#[derive(Debug)]
pub struct Locking {
    client: Client,
    name: Bytes,
    ttl: Duration,
    wait: Option<Duration>,
}

impl Locking {
    /// Sets how long the lock stays held after this program exits or loses its connection; 10 seconds by default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Limits the wait for the lock. When it times out, the call fails with [`Error::LockHeld`].
    pub fn wait(mut self, time: Duration) -> Self {
        self.wait = Some(time);
        self
    }
}

impl IntoFuture for Locking {
    type Output = Result<Lock, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let began = Instant::now();
            let lease = self.client.lease(self.ttl).await?;
            loop {
                let left = self.wait.map(|wait| wait.saturating_sub(began.elapsed()));
                let wait = left.unwrap_or(LONGEST_WAIT).min(LONGEST_WAIT);
                if let Some(token) = self.client.acquire_lock(self.name.clone(), lease.id).wait(wait).await? {
                    return Ok(Lock { lease, token });
                }
                if left.is_some_and(|left| left <= wait) {
                    let text = format!("another lease holds the lock {:?}", self.name);
                    let reason = "LOCK_HELD".to_owned();
                    return Err(Error::LockHeld(Box::new(Failure { reason, ..Failure::new(Code::Aborted, text) })));
                }
            }
        })
    }
}

/// A lock that is held until this is released or dropped.
#[must_use = "a lock is released when it is dropped"]
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    token: u64,
}

impl Lock {
    /// Returns the fencing token, which is greater than that of every earlier holder. Send it with writes, so that
    /// those of an earlier holder can be rejected; see [`expect_lock`](crate::Transaction::expect_lock).
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lease that holds it.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns whether the lock is lost: its lease has expired or may have, so another client may hold the lock.
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits until the lock is lost; see [`is_lost`](Self::is_lost).
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Releases the lock. Returns [`Error::LeaseLost`] if it was already lost.
    pub async fn release(self) -> Result<(), Error> {
        self.lease.close().await
    }
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseInfo {
    /// The time until the lease expires, unless it is renewed.
    pub remaining: Duration,
    /// The full TTL, which each renewal restores.
    pub ttl: Duration,
    /// The keys attached to the lease.
    pub keys: Vec<KeyPlace>,
    /// The names of the locks that the lease holds.
    pub locks: Vec<Bytes>,
}

/// The state of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// The lease that holds it; 0 if the lock is free.
    pub lease_id: u64,
    /// The holder's fencing token; 0 if the lock is free.
    pub token: u64,
    /// The number of clients waiting for the lock.
    pub waiting: u32,
}

/// Low-level lease and lock calls, for programs that renew their leases themselves.
impl Client {
    /// Creates a lease and returns its id and TTL. The client does not renew it; call [`keep_alive`](Self::keep_alive).
    pub fn grant_lease(&self, ttl: Duration) -> Of<kv::LeaseGrantRequest, (u64, Duration)> {
        let request = kv::LeaseGrantRequest { ttl: Some(duration(ttl)), ..Default::default() };
        self.call(request, |response| (response.lease_id, time(response.ttl)))
    }

    /// Renews a lease and returns its TTL.
    pub fn keep_alive(&self, lease_id: u64) -> Of<kv::LeaseKeepAliveRequest, Duration> {
        self.call(kv::LeaseKeepAliveRequest { lease_id }, |response| time(response.ttl))
    }

    /// Revokes a lease, which deletes its keys and releases its locks. Returns the number of deleted keys.
    pub fn revoke_lease(&self, lease_id: u64) -> Of<kv::LeaseRevokeRequest, u64> {
        self.call(kv::LeaseRevokeRequest { lease_id, ..Default::default() }, |response| response.deleted)
    }

    /// Returns the state of a lease.
    pub fn get_lease(&self, lease_id: u64) -> Of<kv::LeaseGetRequest, LeaseInfo> {
        let request = kv::LeaseGetRequest { lease_id, with_attached: true, ..Default::default() };
        self.call(request, |response| LeaseInfo {
            remaining: time(response.remaining),
            ttl: time(response.ttl),
            keys: response.keys,
            locks: response.locks,
        })
    }

    /// Lists the ids of all leases, in the order of their creation.
    pub fn list_leases(&self) -> Pages<kv::LeaseListRequest> {
        Pages::new(self, kv::LeaseListRequest::default())
    }

    /// Acquires a lock with a lease and returns the fencing token, or `None` if another lease holds it.
    pub fn acquire_lock(&self, name: impl Into<Vec<u8>>, lease_id: u64) -> Of<kv::LockRequest, Option<u64>> {
        let request = kv::LockRequest { name: encoded(name), lease_id, wait: None };
        self.call(request, |response| response.acquired.then_some(response.token))
    }

    /// Releases a lock and returns whether the lease held it.
    pub fn release_lock(&self, name: impl Into<Vec<u8>>, lease_id: u64) -> Of<kv::UnlockRequest, bool> {
        self.call(kv::UnlockRequest { name: encoded(name), lease_id }, |response| response.released)
    }

    /// Returns the holder of a lock and the number of waiting clients.
    pub fn get_lock(&self, name: impl Into<Vec<u8>>) -> Of<kv::LockGetRequest, LockInfo> {
        let request = kv::LockGetRequest { name: encoded(name), ..Default::default() };
        self.call(request, |response| LockInfo {
            lease_id: response.lease_id,
            token: response.token,
            waiting: response.waiting,
        })
    }
}

impl<R, T> Call<kv::LockRequest, R, T> {
    /// Waits up to the given time for the lock. The lease has to be kept alive meanwhile.
    pub fn wait(mut self, time: Duration) -> Self {
        self.request.wait = (!time.is_zero()).then(|| duration(time));
        self.waits = time;
        self
    }
}

fn time(sent: Option<prost_types::Duration>) -> Duration {
    sent.and_then(|time| time.try_into().ok()).unwrap_or_default()
}
