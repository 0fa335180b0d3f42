//! `tiebeam agent`: forwards the calls of Consul's clients from a local port to the nodes.
//!
//! The nodes keep all rules for keys. The agent never builds an answer from values.

mod cache;
mod callers;
mod nodes;
mod routes;
mod server;

use super::render::{block_on, step, systemd};
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::node_address::NodeAddress;
use http::uri::Authority;
use hyper::body::Bytes;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Serve Consul's clients on this machine, without TLS or a token
///
/// The agent calls the nodes with its own login. While they are off, it answers a read as they did
/// last. With --consul, it passes all but keys on to Consul.
///
///   TIEBEAM_TOKEN_FILE=token tiebeam agent --users shop --cache /var/lib/tiebeam-agent
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "agent", verbatim_doc_comment)]
pub struct AgentCommand {
    /// The system users who may use the agent's login, or `all`; root always may
    #[arg(long, value_name = "USERS", value_delimiter = ',', required = true)]
    users: Vec<String>,
    /// A loopback address; repeat it for a second one
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8500")]
    #[arg(value_parser = parse_loopback)]
    listen: Vec<SocketAddr>,
    /// Keep the last answers in this directory, with secrets in clear (default: only in memory)
    #[arg(long, value_name = "DIR")]
    cache: Option<PathBuf>,
    /// The Consul agent that gets all other calls, e.g. http://127.0.0.1:8510
    #[arg(long, value_name = "URL", value_parser = parse_consul)]
    consul: Option<Authority>,
    /// The prefixes of the keys that stay in Consul, e.g. service/
    #[arg(long, value_name = "PREFIXES", value_delimiter = ',', requires = "consul")]
    #[arg(value_parser = parse_prefix)]
    keep: Vec<String>,
}

fn parse_loopback(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse::<SocketAddr>().ok().filter(|it| it.ip().is_loopback());
    address.ok_or("give a loopback address with its port, such as 127.0.0.1:8500")
}

/// An empty prefix would send each write to the old store.
fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let prefix = Some(text.trim_start_matches('/')).filter(|it| !it.is_empty());
    prefix.map(str::to_owned).ok_or("a prefix is empty, and would keep all keys")
}

fn parse_consul(text: &str) -> Result<Authority, &'static str> {
    let authority =
        text.strip_prefix("http://").and_then(|it| it.trim_end_matches('/').parse().ok());
    authority.ok_or("give http://HOST:PORT")
}

type Answer = http::Response<Bytes>;

fn refusal(status: http::StatusCode, text: impl Into<String>) -> Answer {
    let mut answer = Answer::new(text.into().into());
    *answer.status_mut() = status;
    answer
}

fn warn(text: String) {
    step::warn(&[text]);
}

impl AgentCommand {
    fn check_consul(&self) -> Result<(), CliError> {
        let consul = self.consul.as_ref().map(Authority::as_str);
        let is_own = |own: &SocketAddr| {
            [own.to_string(), format!("localhost:{}", own.port())]
                .iter()
                .any(|it| Some(&**it) == consul)
        };
        match self.listen.iter().any(is_own) {
            true => {
                Err(CliError::usage("--consul is this agent's own address: move Consul's port"))
            }
            false => Ok(()),
        }
    }
}

impl RunnableSubcommand for AgentCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        self.check_consul()?;
        // A command that hangs would hold up all callers, and one that fails would stop the start.
        if std::env::var_os("TIEBEAM_TOKEN_COMMAND").is_some_and(|it| !it.is_empty()) {
            return Err(CliError::usage(
                "the agent runs no TIEBEAM_TOKEN_COMMAND: set TIEBEAM_TOKEN_FILE",
            ));
        }
        let users = callers::Users::parse(&self.users)?;
        let client = session.long_lived_client()?;
        // The socket would give each caller the rights of the agent's system user.
        if client.caller.roster.configured().iter().any(|it| matches!(it, NodeAddress::Unix(_))) {
            return Err(CliError::usage("set TIEBEAM_URL, TIEBEAM_CA and TIEBEAM_TOKEN_FILE"));
        }
        let cache = cache::Cache::open(self.cache.clone()).map_err(|source| CliError::File {
            what: "use the cache",
            path: self.cache.clone().unwrap_or_default(),
            source,
        })?;
        let nodes = nodes::Nodes::new(client, cache);
        block_on(async {
            let mut listeners = Vec::new();
            for address in &self.listen {
                listeners.push(server::listen(*address, &users)?);
            }
            systemd::notify_ready();
            server::Server::new(nodes, users, self.consul, self.keep).serve(listeners).await
        })
    }
}
