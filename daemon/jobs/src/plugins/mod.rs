//! The jobs that manage plug-ins.

pub(crate) mod plugin_add;
pub(crate) mod plugin_lookup;
pub(crate) mod plugin_remove;
