//! The operating system's user who runs the tests. The default tier must pass without root.

use crate::TestNode;
use nix::unistd::{Uid, User};

/// Whether root runs the tests.
pub fn is_root() -> bool {
    Uid::effective().is_root()
}

fn own_name() -> String {
    let own = Uid::effective();
    User::from_uid(own).ok().flatten().map_or_else(|| own.to_string(), |user| user.name)
}

/// The user that commands run as. Only root can change to `nobody`.
pub fn command_user() -> String {
    if is_root() { "nobody".to_owned() } else { own_name() }
}

/// Makes the tests' user an administrator at the node's unix socket. Root is one already.
pub fn allow_socket_login(node: &TestNode) {
    if !is_root() {
        node.create_user(&own_name(), Uid::effective().as_raw(), "exaadm");
    }
}
