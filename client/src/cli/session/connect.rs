//! Builds the command line's client.

use crate::cli::args::global_options::GlobalCliOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::progress_bar;
use crate::connection_target::ClusterConnectionTarget;
use crate::{Error, blocking};
use std::io::IsTerminal;
use std::time::Duration;
use tiebeam_proto::{ErrorCode, RpcError};

/// The delay after which a failing call prints why it is waiting.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

impl ClusterConnectionTarget {
    pub(crate) fn into_client(
        self,
        options: &GlobalCliOptions,
    ) -> Result<blocking::Client, CliError> {
        let mut builder = self.into_client_builder().retry_for(options.retry_timeout());
        if progress_bar::is_stderr_interactive() {
            builder = builder.when_waiting(WAIT_NOTICE_DELAY, |error| {
                crate::cli::output::output_settings::print_stderr(&format!(
                    "{error}; waiting for a member that answers …\n"
                ));
            });
        }
        // A script's standard input is not for codes.
        if std::io::stdin().is_terminal() {
            builder = builder.when_code_required(|refusal| {
                let code = crate::cli::output::prompt::read_line(&format!("{}: ", refusal.message));
                code.ok().filter(|code| !code.trim().is_empty())
            });
        }
        // Disable node discovery, which would be useless here: discovery runs after a call, and by
        // then this program is about to exit.
        builder = builder.learn_members(false);
        blocking::Client::new(builder.build()?)
            .map_err(|source| CliError::Terminal { what: "start a runtime", source })
    }
}

/// Builds the error for a call to `address` when the stored login belongs to another cluster.
pub fn wrong_cluster_error(address: &str, login_cluster: &str) -> CliError {
    let text = format!("nobody is logged in at {address}: the kept login is for {login_cluster}");
    let hint = format!("`tiebeam login NAME --url {address} --ca FILE` logs in there");
    CliError::Call(Error::Rpc(RpcError::new(ErrorCode::LoginRequired, text).hint(hint)))
}
