//! Accepts connections: sockets, TLS, limits and timeouts.

pub mod connection_limits;
pub mod idle_timeout;
pub mod tcp;
pub mod tls_config;
pub mod tls_handshake;
pub mod unix;
