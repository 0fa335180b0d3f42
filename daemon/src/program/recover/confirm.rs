//! Asks the operator to confirm an irreversible step with the cluster's name.

use std::io::{BufRead, IsTerminal, Write};

#[derive(Debug, thiserror::Error)]
pub enum RecoverConfirmationError {
    /// The name that the operator entered is not the cluster's name.
    #[error("this is cluster {expected:?}, not {given:?}")]
    Name {
        /// The cluster's name.
        expected: String,
        given: String,
    },
    /// There is no terminal to prompt on.
    #[error("standard input is no terminal: give the cluster's name with --cluster")]
    NoTerminal,
    /// The terminal cannot be read.
    #[error("the terminal cannot be read")]
    Terminal(#[source] std::io::Error),
}

/// Prints the explanation and requires the cluster's name as confirmation.
///
/// # Errors
/// See [`RecoverConfirmationError`].
pub fn confirm_cluster_name(
    cluster: &str,
    given: Option<&str>,
    explain: impl FnOnce() -> String,
) -> Result<(), RecoverConfirmationError> {
    eprint!("{}", explain());
    let typed = match given {
        Some(name) => name.to_owned(),
        None if std::io::stdin().is_terminal() => {
            prompt_for_name().map_err(RecoverConfirmationError::Terminal)?
        }
        None => return Err(RecoverConfirmationError::NoTerminal),
    };
    if typed == cluster {
        return Ok(());
    }
    Err(RecoverConfirmationError::Name { expected: cluster.to_owned(), given: typed })
}

fn prompt_for_name() -> std::io::Result<String> {
    eprint!("type the cluster's name to go on: ");
    std::io::stderr().flush()?;
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// The name of the OS user who runs the command, for the history record.
pub fn os_user() -> String {
    let uid = nix::unistd::getuid();
    let name = match nix::unistd::User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        _ => uid.to_string(),
    };
    match std::env::var("SUDO_USER") {
        Ok(sudo_user) if uid.is_root() && !sudo_user.is_empty() && sudo_user.len() <= 32 => {
            format!("{name} (sudo by {})", tiebeam_proto::report::one_line(&sudo_user))
        }
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_confirms() {
        assert!(confirm_cluster_name("prod", Some("prod"), String::new).is_ok());
        for other in ["Prod", "prod ", "", "test"] {
            let error = confirm_cluster_name("prod", Some(other), String::new).expect_err(other);
            assert!(error.to_string().contains("prod"), "{error}");
        }
    }
}
