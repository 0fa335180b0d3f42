//! Black-box tests of `Front` with real sockets, real TLS and a test double for the service.
//!
//! `service` contains the double and `client` the raw client. Each test starts its own `Front` on
//! its own port.

mod calls;
mod client;
mod connections;
mod order;
mod service;
mod websocket;
