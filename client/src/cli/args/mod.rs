//! Parsing of the command line: global options, `name: value` parameters, files and times.

pub mod argv;
pub mod coerce;
pub mod example;
pub mod file_values;
pub mod options;
pub mod params;
pub mod time;
