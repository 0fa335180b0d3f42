//! Spreads a client's open requests over several HTTP/2 connections to each node.
//!
//! A hyper pool has one such connection to a node, and queues what exceeds its streams. A hundred
//! waits would then hold up every further call.

use crate::http_transport::RequestBody;
use crate::tls_connector::ClientTlsConnector;
use hyper_util::client::legacy::{Builder, Client};
use parking_lot::Mutex;
use std::sync::Arc;

/// A node allows 100 streams, and nginx 128. The rest is for answers whose bodies are being read.
const REQUESTS_MAX: usize = 80;

type Pool = Client<ClientTlsConnector, RequestBody>;

#[derive(Debug)]
pub(crate) struct ConnectionPools {
    builder: Builder,
    connector: ClientTlsConnector,
    pools: Mutex<Vec<Arc<Pool>>>,
}

impl ConnectionPools {
    pub(crate) fn new(builder: Builder, connector: ClientTlsConnector) -> ConnectionPools {
        ConnectionPools { builder, connector, pools: Mutex::default() }
    }

    /// A pool with room for one request, which counts as open until the result is dropped.
    pub(crate) fn lease(&self) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.iter().find(|pool| Arc::strong_count(pool) <= REQUESTS_MAX) {
            return pool.clone();
        }
        let pool = Arc::new(self.builder.build(self.connector.clone()));
        pools.push(pool.clone());
        pool
    }
}
