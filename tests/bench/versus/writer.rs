//! Writes to one member, without waiting for the answers to earlier writes.

use crate::client::{Connection, Connector};
use crate::system::System;
use crate::window::Client;
use crate::{etcd, grpc, nodes};
use parking_lot::Mutex;
use std::sync::Arc;

/// Connections that are opened beforehand, so that a short gap includes no handshake.
const SPARE_CONNECTIONS: usize = 10;

/// Clones share their connections.
#[derive(Clone)]
pub enum Writer {
    /// HTTP/1.1 needs a connection for each open call. The list has the idle ones.
    Tiebeam(Connector, Arc<Mutex<Vec<Connection>>>),
    Etcd(grpc::Connection),
}

impl Writer {
    /// Connects to member `nth`, which must be up.
    pub async fn connect(system: &System<'_>, nth: usize) -> Writer {
        match system {
            System::Tiebeam(nodes) => {
                let connector = nodes.connectors().swap_remove(nth);
                let mut idle = connector.connect_all(SPARE_CONNECTIONS).await;
                // A restarted node hashes the password once. etcd's clients have none.
                idle[0].metrics().await;
                Writer::Tiebeam(connector, Arc::new(Mutex::new(idle)))
            }
            System::Etcd(etcd) => Writer::Etcd(etcd.connect(nth).await.expect("it listens")),
        }
    }

    /// Sets the first client's key to `number`. Succeeds once a majority has the write.
    pub async fn write(self, number: usize) -> Result<(), String> {
        match self {
            Writer::Tiebeam(connector, idle) => {
                let spare = idle.lock().pop();
                let mut connection = match spare {
                    Some(connection) => connection,
                    None => connector.try_connect().await.map_err(|error| error.to_string())?,
                };
                let result = connection.send(nodes::body("start", 0, number)).await;
                // A redirect or a refusal leaves the connection usable.
                if result.as_ref().err().is_none_or(|error| error.starts_with("HTTP/")) {
                    idle.lock().push(connection);
                }
                result
            }
            Writer::Etcd(mut connection) => {
                connection.send((etcd::PUT, etcd::put_request(0, number))).await
            }
        }
    }
}
