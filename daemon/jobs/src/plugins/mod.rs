//! The jobs that manage plug-ins.

pub(crate) mod plugin_add;
pub(crate) mod plugin_list_and_info;
pub(crate) mod plugin_remove;
