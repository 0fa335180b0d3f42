//! Security, tested on a running node through the wire alone.
//!
//! `table` asks every method and job as every kind of caller in every form, and `doors` every path;
//! `hostile` sends what no client should; `canaries` plants secrets and looks for them everywhere;
//! `visibility` holds users' jobs apart; `login` is about passwords and tokens; `throughput_shape`
//! holds that finished jobs cost nothing. `forms` and `people` are what they share.

pub(crate) mod canaries;
mod doors;
pub(crate) mod forms;
mod hostile;
mod login;
mod people;
mod table;
mod throughput_shape;
mod visibility;
