//! The listener on `files.listen`, which follows that setting while the node runs.

use crate::cluster::lock;
use crate::engine::Engine;
use crate::program::node_error::DaemonRunError;
use std::net::SocketAddr;
use std::sync::Mutex;
use tiebeamd_front::{ApiServer, ListenerHandle};

#[derive(Default)]
pub struct BucketFsListener(Mutex<Option<(SocketAddr, ListenerHandle)>>);

fn bind(address: SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener)
}

impl BucketFsListener {
    /// # Errors
    /// The new address cannot be bound. The old listener stays then.
    pub fn follow_settings(
        &self,
        engine: &Engine,
        front: &ApiServer,
    ) -> Result<(), DaemonRunError> {
        let wanted = engine.settings.load().files.listen;
        if lock(&self.0).as_ref().map(|(address, _)| *address) == wanted {
            return Ok(());
        }
        let serve = |address| match bind(address) {
            Ok(listener) => Ok((address, front.serve_bucketfs(listener, engine.tls.clone()))),
            Err(error) => Err(DaemonRunError::Listen(address, error)),
        };
        let new = wanted.map(serve).transpose()?;
        self.close();
        *lock(&self.0) = new;
        Ok(())
    }

    pub fn close(&self) {
        if let Some((_, listener)) = lock(&self.0).take() {
            listener.close();
        }
    }
}
