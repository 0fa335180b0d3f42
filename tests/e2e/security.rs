//! Black-box security tests against a running node.
//!
//! `table` calls every method and job as every kind of caller in every protocol form, and
//! `endpoints` and `consul` do so for every HTTP path. `hostile` sends malicious input. `canaries`
//! plants secrets and searches for leaks. `visibility` checks that users' jobs are isolated.
//! `login` covers passwords and tokens. `scaling` checks that finished jobs add no cost.
//! `protocols` and `principals` are shared helpers.

pub(crate) mod canaries;
mod consul;
mod endpoints;
mod hostile;
mod login;
mod principals;
pub(crate) mod protocols;
mod scaling;
mod table;
mod visibility;
