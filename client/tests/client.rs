//! The client crate's only test binary. It covers rendering (golden files), calls to a small TLS
//! server that misbehaves on demand, and the CLI as a process.

#[path = "client/calls.rs"]
mod calls;
#[path = "client/events.rs"]
mod events;
#[path = "client/golden.rs"]
mod golden;
#[path = "client/lost_answers.rs"]
mod lost_answers;
#[path = "client/program.rs"]
mod program;
#[path = "client/replies.rs"]
mod replies;
#[path = "client/stub.rs"]
mod stub;
