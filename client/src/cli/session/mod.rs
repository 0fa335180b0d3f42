//! The context of a running command: its global options, its output settings, and a client that is
//! built on first use.

mod connect;
pub mod node_address_cache;
pub mod support_bundle_reader;
pub mod support_bundle_timeline;

use super::args::global_options::GlobalCliOptions;
use super::output::cli_error::CliError;
use super::output::output_settings::OutputSettings;
use super::output::output_settings::print_stderr;
use super::session::node_address_cache::NodeAddressCacheFile;
use crate::error::Error;
use crate::{blocking, connection_target};
use serde_json::{Value, json};
use std::io::Write;

/// The state of one run of the program.
#[derive(Debug)]
pub struct CliSession {
    /// The options that every command has.
    pub options: GlobalCliOptions,
    /// The output settings for standard output.
    pub screen: OutputSettings,
    client: Option<blocking::Client>,
    login_cluster: Option<String>,
    members: Option<NodeAddressCacheFile>,
}

impl CliSession {
    /// A session without a connection.
    pub fn new(options: GlobalCliOptions, screen: OutputSettings) -> CliSession {
        CliSession { options, screen, client: None, login_cluster: None, members: None }
    }

    /// Returns the client. The first call builds it from the flags, the environment and the client
    /// file.
    ///
    /// # Errors
    /// No cluster is configured, or its settings are invalid.
    pub fn client(&mut self) -> Result<blocking::Client, CliError> {
        if self.client.is_none() {
            let environment = connection_target::ClientConnectionSettingSources::from_process(
                &self.options.overrides(),
            )?;
            let mut target =
                connection_target::resolve_target(&self.options.overrides(), &environment)?;
            // `login_cluster` enables an error hint which says that the saved login belongs to
            // another cluster. Leave it unset for a unix socket, because calls over a socket need
            // no login.
            self.login_cluster = target.login_cluster.clone().filter(|_| target.socket.is_none());
            target.refuse_ignored_login(&self.options.overrides(), &environment)?;
            self.members = NodeAddressCacheFile::for_target(&target);
            target.urls.extend(self.members.iter().flat_map(NodeAddressCacheFile::addresses));
            self.client = Some(target.into_client(&self.options)?);
        }
        self.client.clone().ok_or(CliError::Call(Error::NoAddress))
    }

    /// A new client for a command that runs for months. It learns the other nodes' addresses.
    ///
    /// # Errors
    /// As [`client`](Self::client).
    pub fn long_lived_client(&self) -> Result<crate::Client, CliError> {
        let overrides = self.options.overrides();
        let environment =
            connection_target::ClientConnectionSettingSources::from_process(&overrides)?;
        let target = connection_target::resolve_target(&overrides, &environment)?;
        target.refuse_ignored_login(&overrides, &environment)?;
        // A proxy answers the pings for a frozen node, so only this limit leads to another one.
        let builder = target.into_client_builder().answer_within(std::time::Duration::from_secs(5));
        let client = builder.retry_for(self.options.retry_timeout()).build()?;
        client.caller.roster.choose_random_reader();
        Ok(client)
    }

    /// Caches the addresses of the cluster's nodes, so that the next invocation can connect even if
    /// the configured node is down.
    pub fn refresh_node_address_cache(&self) {
        if let (Some(members), Some(client)) = (&self.members, &self.client) {
            members.refresh_if_stale(client);
        }
    }

    /// The refresh needs a master, and would wait for one.
    pub fn skip_node_address_refresh(&mut self) {
        self.members = None;
    }

    /// Extends a login error with a hint if the saved login belongs to a different cluster. Other
    /// errors are returned unchanged.
    pub fn add_login_hint(&self, failure: CliError) -> CliError {
        let Some(login_cluster) = &self.login_cluster else { return failure };
        match failure {
            CliError::Call(Error::Login { address }) => {
                connect::wrong_cluster_error(&address, login_cluster)
            }
            failure => failure,
        }
    }

    /// Prints text that is already rendered.
    ///
    /// # Errors
    /// Standard output cannot be written, for example because the pipe is closed.
    pub fn print(&self, text: &str) -> Result<(), CliError> {
        self.print_bytes(text.as_bytes())
    }

    /// Prints bytes as they are.
    ///
    /// # Errors
    /// As [`print`](Self::print).
    pub fn print_bytes(&self, bytes: &[u8]) -> Result<(), CliError> {
        let mut out = std::io::stdout().lock();
        out.write_all(bytes)
            .and_then(|()| out.flush())
            .map_err(|source| CliError::Terminal { what: "write to standard output", source })
    }

    /// Prints a job's result. A closed pipe is ignored, so that the exit status is still the job's.
    ///
    /// # Errors
    /// Standard output cannot be written.
    pub fn print_result(&self, text: &str) -> Result<(), CliError> {
        match self.print(text) {
            Err(failure) if failure.is_broken_pipe() => Ok(()),
            printed => printed,
        }
    }

    /// Prints a value: YAML or a bare string, JSON with `-j`.
    ///
    /// # Errors
    /// As [`print`](Self::print).
    pub fn print_value(&self, value: &Value) -> Result<(), CliError> {
        self.print(&self.screen.render_value(value))
    }

    /// Prints a line on standard error.
    pub fn print_note_to_stderr(&self, text: &str) {
        let screen = OutputSettings::for_stderr(false);
        print_stderr(&format!("{}\n", screen.escape_text(text)));
    }

    /// Prints warnings on standard error.
    pub fn print_warnings(&self, warnings: Vec<String>) {
        let screen = OutputSettings::for_stderr(false);
        for warning in warnings {
            print_stderr(&crate::cli::output::output_settings::render_warning_line(
                &warning, &screen,
            ));
        }
    }
}

impl CliSession {
    /// Returns the given job id, or else the id of the caller's newest job that is neither
    /// read-only nor a child job.
    pub fn job_id_or_newest(&mut self, named: Option<String>) -> Result<String, CliError> {
        if let Some(job) = named {
            return Ok(job);
        }
        let client = self.client()?;
        let filter = [
            ("user".to_owned(), client.state()?["user"].take()),
            ("limit".to_owned(), json!(1000)),
        ];
        for page in client.history_pages(filter.into_iter().collect()) {
            let is_own = |record: &Value| {
                record["stage"].is_string() && record["kind"] != "read" && record["whole"].is_null()
            };
            let ids = page?
                .records
                .into_iter()
                .filter(is_own)
                .filter_map(|record| Some(record["job"].as_str()?.to_owned()));
            if let Some(id) = ids.max_by_key(|id| id.rsplit('.').next()?.parse::<u64>().ok()) {
                return Ok(id);
            }
        }
        Err(CliError::usage_with_hint("you have no job yet", "name one by its id"))
    }
}
