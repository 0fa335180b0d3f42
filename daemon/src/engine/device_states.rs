//! The result of the master's periodic probe of all devices.

use std::collections::BTreeMap;

/// The state of each device by its name, such as `up` or `off`.
pub type ProbedDeviceStates = BTreeMap<String, String>;
