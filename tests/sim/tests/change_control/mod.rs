//! Simulates plans, confirmations and schedules. Admission, jobs, the schedule timer and apply are
//! the product's. Raft is a log that takes proposals late, twice or never, as masters die.

mod confirmations;
mod plans;
mod schedule_rules;
mod schedule_year;
mod site;
