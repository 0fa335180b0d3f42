//! A template's file, with its owner and group as this machine numbers them.

use nix::unistd::{Gid, Group, Uid, User};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Clone, Serialize, Deserialize)]
pub struct FileSpec {
    /// The file's destination. On a node, the daemon has checked it against `files.allow`.
    pub path: PathBuf,
    pub text: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: Option<u32>,
    /// Whether `uid` is only the default for a new file, because the template names no owner.
    #[serde(default)]
    pub adopts_owner: bool,
    #[serde(default)]
    pub adopts_group: bool,
}

impl FileSpec {
    /// # Errors
    /// The unknown account, as `no user "www"`.
    pub fn new(
        path: PathBuf,
        text: String,
        [owner, group]: [Option<&str>; 2],
        mode: Option<u32>,
    ) -> Result<FileSpec, String> {
        // To `chown`, the highest id means "no change".
        let number = |name: &str| name.parse::<u32>().ok().filter(|id| *id != u32::MAX);
        let find_user = |name: &str| {
            let by_id = || User::from_uid(number(name)?.into()).ok().flatten();
            let user = User::from_name(name).ok().flatten().or_else(by_id);
            let uid = user.as_ref().map(|user| user.uid).or(number(name).map(Uid::from));
            Ok::<_, String>((uid.ok_or(format!("no user {name:?}"))?, user.map(|user| user.gid)))
        };
        let find_group = |name: &str| {
            let gid = Group::from_name(name).ok().flatten().map(|group| group.gid);
            gid.or(number(name).map(Gid::from)).ok_or(format!("no group {name:?}"))
        };
        let (uid, primary_gid) = owner.map(find_user).transpose()?.unzip();
        let gid = group.map(find_group).transpose()?;
        Ok(FileSpec {
            path,
            text,
            uid: uid.unwrap_or_else(Uid::effective).as_raw(),
            gid: gid.or(primary_gid.flatten()).unwrap_or_else(Gid::effective).as_raw(),
            mode,
            adopts_owner: uid.is_none(),
            adopts_group: gid.is_none(),
        })
    }
}
