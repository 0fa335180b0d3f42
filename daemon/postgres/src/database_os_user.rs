//! Switches the process to the system user that runs PostgreSQL.

use nix::unistd::{Uid, User, getgrouplist, setgroups, setresgid, setresuid};
use std::ffi::CString;
use tiebeam_databases::node_requests::DatabaseNodeSettings;

/// The group that may use the daemon's unix socket.
const DAEMON_GROUP: &str = "tiebeam";

/// The system user that runs PostgreSQL. If the daemon does not run as root, this is the daemon's
/// own user.
pub(crate) fn database_user(settings: &DatabaseNodeSettings) -> Result<User, String> {
    let own = Uid::effective();
    if !own.is_root() {
        let user = User::from_uid(own).ok().flatten();
        return user.ok_or_else(|| format!("uid {own} has no name, which PostgreSQL needs"));
    }
    let name = &settings.user;
    match User::from_name(name).ok().flatten() {
        Some(user) if !user.uid.is_root() => Ok(user),
        Some(_) => Err("PostgreSQL does not run as root: change the setting databases.user".into()),
        None => Err(format!("there is no user {name}: create it, or change databases.user")),
    }
}

/// Drops root privileges permanently and switches to `user`. Does nothing if the process already
/// runs as `user`.
pub(crate) fn become_user(user: &User) -> Result<(), String> {
    if Uid::effective() == user.uid {
        return Ok(());
    }
    let switch = || {
        let name = CString::new(user.name.as_str()).unwrap_or_default();
        let daemon_group = nix::unistd::Group::from_name(DAEMON_GROUP)?.map(|group| group.gid);
        let mut groups = getgrouplist(&name, user.gid)?;
        groups.retain(|group| Some(*group) != daemon_group);
        setgroups(&groups)?;
        setresgid(user.gid, user.gid, user.gid)?;
        setresuid(user.uid, user.uid, user.uid)
    };
    switch().map_err(|error| format!("cannot become the user {}: {error}", user.name))
}
