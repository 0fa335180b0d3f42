//! What both the daemon and the renderer need from the operating system.

pub mod crash_point;
pub mod durable_file;
pub mod pipe;

use nix::unistd::{Gid, Uid, initgroups, setresgid, setresuid};
use std::ffi::CString;

/// Makes this process the user for good, with that user's groups.
///
/// # Errors
/// The step that the kernel has refused.
pub fn switch_user(name: &str, uid: u32, gid: u32) -> Result<(), String> {
    let name = CString::new(name).map_err(|why| format!("the user's name: {why}"))?;
    let uid = Uid::from_raw(uid);
    let gid = Gid::from_raw(gid);
    initgroups(&name, gid).map_err(|why| format!("the user's groups: {why}"))?;
    setresgid(gid, gid, gid).map_err(|why| format!("the user's group: {why}"))?;
    setresuid(uid, uid, uid).map_err(|why| format!("the user: {why}"))
}
