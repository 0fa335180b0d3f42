//! The listener that serves the file buckets to BucketFS clients, on the address in the setting
//! `files.listen`. It moves to the new address when a settings reload changes that setting.

use crate::engine::Engine;
use crate::program::daemon_run_error::DaemonRunError;
use parking_lot::Mutex;
use std::net::SocketAddr;
use tiebeamd_front::{ApiListenerHandle, ApiServer};

#[derive(Default)]
pub struct BucketFsHttpListener(Mutex<Option<(SocketAddr, ApiListenerHandle)>>);

fn bind(address: SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener)
}

impl BucketFsHttpListener {
    /// Opens, moves or closes the listener so that it matches the setting `files.listen`.
    ///
    /// # Errors
    /// The new address cannot be bound. The node then keeps listening on the old address.
    pub async fn rebind_if_address_changed(
        &self,
        engine: &Engine,
        front: &ApiServer,
    ) -> Result<(), DaemonRunError> {
        let wanted = engine.settings.load().files.listen;
        let current = self.0.lock().as_ref().map(|(address, _)| *address);
        if current == wanted {
            return Ok(());
        }
        let serve = |address| match bind(address) {
            Ok(listener) => Ok((address, front.serve_bucketfs(listener, engine.tls.clone()))),
            Err(error) => Err(DaemonRunError::Listen(address, error)),
        };
        // If the port stays the same, close the old listener before binding the new one. The two
        // addresses may conflict, for example if one is a wildcard.
        let overlapping = current.filter(|old| wanted.is_some_and(|new| new.port() == old.port()));
        let old = self.0.lock().take_if(|_| overlapping.is_some());
        if let Some((_, listener)) = old {
            listener.close();
            listener.wait_until_ended().await;
        }
        let new = wanted.map(serve).transpose().inspect_err(|_| {
            if let Some(old) = overlapping {
                *self.0.lock() = serve(old).ok();
            }
        })?;
        self.close();
        *self.0.lock() = new;
        Ok(())
    }

    pub fn close(&self) {
        if let Some((_, listener)) = self.0.lock().take() {
            listener.close();
        }
    }
}
