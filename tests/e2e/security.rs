//! Security, tested on a running node through the wire alone.
//!
//! `table` asks every method and job as every kind of caller in every form, and `endpoints` every
//! path; `hostile` sends what no client should; `canaries` plants secrets and looks for them;
//! `visibility` holds users' jobs apart; `login` is about passwords and tokens; `scaling`
//! holds that finished jobs cost nothing. `protocols` and `principals` are what they share.

pub(crate) mod canaries;
mod endpoints;
mod hostile;
mod login;
mod principals;
pub(crate) mod protocols;
mod scaling;
mod table;
mod visibility;
