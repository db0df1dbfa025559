//! Which node to ask: the leader if it is known, because any other node would forward to it; else any reachable one.
//!
//! A node that failed is asked again only when no other is left, or after a while. The addresses that the caller gave
//! are never forgotten, because those that the cluster advertises may be unreachable from here. They also
//! define the cluster: any other address is trusted only with a cluster id that was learned through them.

use std::{collections::HashMap, time::Duration};

use http::uri::Authority;
use tokio::time::Instant;

use crate::{
    error::Error,
    stubs::{cluster::StatusResponse, kv::ResponseHeader},
};

/// About as long as a node needs to restart, and longer than an election.
const AVOID: Duration = Duration::from_secs(2);
const DEFAULT_PORT: &str = "7400";

/// The nodes as one client knows them.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    pub given: Vec<String>,
    /// The id of the cluster, or those of its shards.
    cluster_ids: Vec<String>,
    members: Vec<String>,
    avoided: HashMap<String, Instant>,
    target: Option<String>,
    term: u64,
}

impl Routes {
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let mut given: Vec<String> = Vec::new();
        for some in addresses {
            for address in some.as_ref().split(',') {
                let address = with_port(address.trim())?;
                if !given.contains(&address) {
                    given.push(address);
                }
            }
        }
        if given.is_empty() {
            return Err(Error::invalid("at least one address is needed"));
        }
        Ok(Self { given, ..Self::default() })
    }

    /// Returns the node to ask, if that need not be found out first.
    pub fn target(&self) -> Option<String> {
        self.target.clone()
    }

    /// Returns the nodes to ask for the leader, with those that failed recently last.
    pub fn candidates(&self, now: Instant) -> Vec<String> {
        let new = self.members.iter().filter(|member| !self.given.contains(member));
        let mut known: Vec<String> = self.given.iter().chain(new).cloned().collect();
        known.sort_by_key(|address| self.avoided.get(address).copied().filter(|until| *until > now));
        known
    }

    /// Notes that a node should not be asked next.
    pub fn failed(&mut self, address: &str, now: Instant) {
        self.avoided.insert(address.to_owned(), now + AVOID);
        if self.target.as_deref() == Some(address) {
            self.target = None;
        }
    }

    /// Returns whether a node with this cluster id may be used.
    pub fn is_own(&self, cluster_id: &str) -> bool {
        self.cluster_ids.iter().any(|own| own == cluster_id)
    }

    /// Records the cluster id at a given address. A new one, as after a restore, replaces the old.
    pub fn adopt(&mut self, cluster_id: &str) {
        if !self.is_own(cluster_id) {
            self.cluster_ids = vec![cluster_id.to_owned()];
        }
    }

    /// Records the ids of all shards, as a node of the cluster has listed them.
    pub fn learned_shards(&mut self, cluster_ids: Vec<String>) {
        if !cluster_ids.is_empty() {
            self.cluster_ids = cluster_ids;
        }
    }

    /// Records the cluster status that the node at an address returned, and returns the node to ask.
    pub fn learned(&mut self, address: &str, status: &StatusResponse, now: Instant) -> String {
        let reachable = status.members.iter().filter(|member| !member.grpc_address.is_empty());
        self.members = reachable.clone().map(|member| member.grpc_address.clone()).collect();
        self.term = self.term.max(status.term);
        let mut leaders = reachable.filter(|member| member.leader && status.node != status.leader);
        let leader = leaders.find(|member| self.avoided.get(&member.grpc_address).is_none_or(|until| *until <= now));
        self.choose(leader.map_or(address, |member| &member.grpc_address))
    }

    /// Chooses a node until it fails, and returns it.
    pub fn choose(&mut self, address: &str) -> String {
        self.target.insert(address.to_owned()).clone()
    }

    /// Notes a response: in a new term there may be a new leader, which has to be found out.
    pub fn answered(&mut self, header: &ResponseHeader) {
        if header.term > self.term {
            self.term = header.term;
            self.target = None;
        }
    }
}

/// Returns `host:port` of an address that may lack the port.
fn with_port(address: &str) -> Result<String, Error> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port),
        _ => (address, DEFAULT_PORT),
    };
    let is_host = !host.is_empty() && (!host.contains(':') || host.starts_with('['));
    let whole = format!("{host}:{port}");
    if !is_host || !port.parse::<u16>().is_ok_and(|port| port > 0) || whole.parse::<Authority>().is_err() {
        return Err(Error::invalid(format!("invalid address {address:?}: expected host:port")));
    }
    Ok(whole)
}
