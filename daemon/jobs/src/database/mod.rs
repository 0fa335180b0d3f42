//! The jobs of the group `database`. They change the configuration by the child job `db_set`, and
//! then wait for the instances, which the agents and the master's controller move.

mod creation_checks;
pub mod db_create;
pub mod db_delete;
pub mod db_failover;
pub mod db_info;
pub mod db_list;
pub mod db_set;
pub mod db_start;
pub mod db_state;
pub mod db_stop;
mod lookup_and_wait;
