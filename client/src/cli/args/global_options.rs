//! The global options: the cluster's address, the login and the output format.

use crate::cli::args::time_parsing::whole_seconds;
use crate::connection_target::Overrides;
use clap::{Args, FromArgMatches};
use std::path::PathBuf;
use std::time::Duration;

/// Options of every command, at any position.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Target and output (every command)")]
pub struct GlobalCliOptions {
    /// Address of a cluster node, https://HOST[:PORT] or HOST[:PORT]; may be repeated
    /// (default: TIEBEAM_URL, then the client file, then the local socket)
    #[arg(long, value_name = "URL", global = true)]
    pub url: Vec<String>,
    /// The cluster's CA certificate (PEM); no other CA is trusted (default: TIEBEAM_CA)
    #[arg(long, value_name = "FILE", global = true)]
    pub ca: Option<PathBuf>,
    /// Log in as this user (default: TIEBEAM_USER)
    #[arg(long, value_name = "NAME", global = true)]
    pub user: Option<String>,
    /// File with the user's password (default: TIEBEAM_PASSWORD_FILE)
    #[arg(long, value_name = "FILE", global = true)]
    pub password_file: Option<PathBuf>,
    /// File with a token from `tiebeam login`
    #[arg(long, value_name = "FILE", global = true)]
    pub token_file: Option<PathBuf>,
    /// Client certificate (PEM) to log in with
    #[arg(long, value_name = "FILE", global = true, requires = "key")]
    pub cert: Option<PathBuf>,
    /// Key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", global = true, requires = "cert")]
    pub key: Option<PathBuf>,
    /// Unix socket of a local node, which needs no login (default: TIEBEAM_SOCKET)
    #[arg(long, value_name = "PATH", global = true, conflicts_with = "url")]
    pub socket: Option<PathBuf>,
    /// Seconds to keep retrying while no node responds or there is no master
    #[arg(long, value_name = "SECONDS", global = true, default_value_t = 30)]
    #[arg(value_parser = whole_seconds)]
    pub retry_for: u64,
    /// Print JSON
    #[arg(short, long, global = true)]
    pub json: bool,
    /// Format for lists that a job returns (default: a table on a terminal, YAML in a pipe)
    #[arg(short, long, value_name = "FORM", global = true, conflicts_with = "json")]
    pub output: Option<crate::cli::output::list_formats::CliOutputFormat>,
    /// Use or create the saved login with this name (default: TIEBEAM_CLUSTER)
    #[arg(long, value_name = "NAME", global = true)]
    pub cluster: Option<String>,
}

impl GlobalCliOptions {
    /// Extracts the global options from clap's matches.
    pub fn from_matches(matches: &clap::ArgMatches) -> GlobalCliOptions {
        // The innermost subcommand's matches hold the global options, at whichever level they were
        // given.
        let mut innermost = matches;
        while let Some((_, sub)) = innermost.subcommand() {
            innermost = sub;
        }
        GlobalCliOptions::from_arg_matches(innermost).unwrap_or_default()
    }

    pub(crate) fn overrides(&self) -> Overrides {
        let GlobalCliOptions {
            url,
            ca,
            user,
            password_file,
            token_file,
            cert,
            key,
            socket,
            cluster,
            ..
        } = self.clone();
        Overrides { url, ca, user, password_file, token_file, cert, key, socket, cluster }
    }

    /// The time to keep retrying.
    pub fn retry_timeout(&self) -> Duration {
        Duration::from_secs(self.retry_for)
    }
}
