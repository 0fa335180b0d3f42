//! Builds a client from addresses, a CA certificate, credentials and timeouts.

use crate::async_client::Client;
use crate::credentials::{ClientCredentials, TokenSource, run_token_command};
use crate::error::Error;
use crate::http_transport::ClientHttpTransport;
use crate::known_nodes::KnownClusterNodes;
use crate::node_address::NodeAddress;
use crate::rpc_caller::{CallTimeouts, RetryingRpcSender};
use crate::secret::Secret;
use crate::tls_config::{self, ClientCertificatePaths};
use std::path::PathBuf;
use std::time::Duration;

/// Builds a [`Client`]. At least one [`url`](Self::url) with a [`ca_file`](Self::ca_file), or a
/// [`unix_socket`](Self::unix_socket), is needed.
#[derive(Clone, Debug, Default)]
pub struct ClientBuilder {
    urls: Vec<String>,
    socket: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    certificate: Option<ClientCertificatePaths>,
    user: Option<String>,
    password: Option<ClientCredentialSource>,
    token: Option<ClientCredentialSource>,
    timeouts: CallTimeouts,
    no_discovery: bool,
}

#[derive(Clone, Debug)]
enum ClientCredentialSource {
    Given(Secret),
    File(PathBuf),
    Command(Secret),
}

impl ClientCredentialSource {
    /// The path stays valid if the program changes its working directory.
    fn renewable(&self) -> Option<TokenSource> {
        match self {
            ClientCredentialSource::Given(_) => None,
            ClientCredentialSource::File(path) => {
                std::path::absolute(path).ok().map(TokenSource::File)
            }
            ClientCredentialSource::Command(line) => Some(TokenSource::Command(line.clone())),
        }
    }

    fn read(self, what: &'static str) -> Result<Secret, Error> {
        match self {
            ClientCredentialSource::Given(secret) => Ok(secret),
            ClientCredentialSource::Command(line) => run_token_command(&line),
            ClientCredentialSource::File(path) => Secret::read(&path)
                .map_err(|source| Error::File { what, path, source: source.into() }),
        }
    }
}

impl ClientBuilder {
    /// Adds a node's address: `https://host[:port]` or `host[:port]`. The default port is 20003.
    /// With several addresses, the client uses any node that responds.
    #[must_use]
    pub fn url(mut self, url: impl Into<String>) -> Self {
        self.urls.push(url.into());
        self
    }

    /// Connects to the local node's unix socket instead of a URL. The socket needs no TLS or login,
    /// and never redirects.
    #[must_use]
    pub fn unix_socket(mut self, path: impl Into<PathBuf>) -> Self {
        self.socket = Some(path.into());
        self
    }

    /// Sets the PEM file with the cluster's CA certificate. Certificates of any other CA are
    /// refused.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(path.into());
        self
    }

    /// A client certificate and its key, PEM files.
    #[must_use]
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.certificate =
            Some(ClientCertificatePaths { certificate: certificate.into(), key: key.into() });
        self
    }

    /// The user to log in as, with a password.
    #[must_use]
    pub fn user(mut self, user: impl Into<String>) -> Self {
        self.user = Some(user.into());
        self
    }

    /// The user's password.
    #[must_use]
    pub fn password(mut self, password: Secret) -> Self {
        self.password = Some(ClientCredentialSource::Given(password));
        self
    }

    /// A file that holds the user's password.
    #[must_use]
    pub fn password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.password = Some(ClientCredentialSource::File(path.into()));
        self
    }

    /// A bearer token from `user_login`. It takes precedence over user and password.
    #[must_use]
    pub fn token(mut self, token: Secret) -> Self {
        self.token = Some(ClientCredentialSource::Given(token));
        self
    }

    /// A file that holds a token. It is read again when the cluster refuses that token, and before
    /// each call if it holds a JWT.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token = Some(ClientCredentialSource::File(path.into()));
        self
    }

    pub(crate) fn token_command(mut self, line: Secret) -> Self {
        self.token = Some(ClientCredentialSource::Command(line));
        self
    }

    /// The time to keep retrying while no node is reachable or there is no master, counted from the
    /// first failure. Default: 30 s, which outlasts an election many times over.
    #[must_use]
    pub fn retry_for(mut self, within: Duration) -> Self {
        self.timeouts.retry_for = within;
        self
    }

    /// Sets a callback that runs once per call if the call has been failing for `after`. It
    /// receives the last error, so that a program can show the user why it is waiting.
    #[must_use]
    pub fn when_waiting(mut self, after: Duration, callback: fn(&Error)) -> Self {
        self.timeouts.on_waiting = Some((after, callback));
        self
    }

    /// Lets `ask` supply a code of the second factor when a job needs a fresh one. The call is then
    /// repeated. Without a code, it fails with `code_required`.
    #[must_use]
    pub fn when_code_required(
        mut self,
        ask: fn(&tiebeam_proto::RpcError) -> Option<String>,
    ) -> Self {
        self.timeouts.ask_for_code = Some(ask);
        self
    }

    /// The timeout for one response, on top of the time that the call itself asks to wait. Default:
    /// 60 s.
    #[must_use]
    pub fn answer_within(mut self, within: Duration) -> Self {
        self.timeouts.response_timeout = within;
        self
    }

    /// Whether to discover the cluster's other nodes (the default), and to fail over to them if the
    /// configured ones are unreachable. Discovery runs after a call, at most once a minute.
    /// Discovered nodes are verified against the same CA.
    #[must_use]
    pub fn learn_members(mut self, learn: bool) -> Self {
        self.no_discovery = !learn;
        self
    }

    /// Reads the files and builds the client. No connection is opened yet.
    ///
    /// # Errors
    /// An address is missing or invalid, a password has no user, a file is unreadable, or the TLS
    /// settings are inconsistent.
    pub fn build(self) -> Result<Client, Error> {
        let mut members = Vec::new();
        if let Some(path) = &self.socket {
            members.push(NodeAddress::Unix(path.clone()));
        } else {
            for url in &self.urls {
                let address = NodeAddress::parse(url)?;
                // Skip duplicate addresses. For example, the command line passes both the addresses
                // that the user configured and those that it cached in earlier runs.
                if !members.contains(&address) {
                    members.push(address);
                }
            }
        }
        if members.is_empty() {
            return Err(Error::NoAddress);
        }
        let tls = match (&self.socket, &self.ca_file) {
            (Some(_), _) => None,
            (None, Some(ca_file)) => {
                Some(tls_config::ReloadingConfig::new(ca_file, self.certificate.as_ref())?)
            }
            (None, None) => {
                return Err(Error::Tls {
                    source: "the cluster's CA file is not given; without it the server's identity \
                        cannot be verified"
                        .into(),
                });
            }
        };
        let credentials = match (self.token, self.user, self.password) {
            (Some(token), _, _) => ClientCredentials::Token {
                source: token.renewable(),
                token: token.read("token file")?,
            },
            (None, Some(user), Some(password)) => {
                ClientCredentials::Password { user, password: password.read("password file")? }
            }
            (None, None, Some(_)) => return Err(Error::NoUser),
            (None, _, None) => ClientCredentials::None,
        };
        let transport = ClientHttpTransport::new(tls);
        // A unix socket needs no discovery, because the local node forwards calls to the master.
        let discovers = self.socket.is_none() && !self.no_discovery;
        let roster = KnownClusterNodes::new(members, discovers);
        Ok(Client::new(RetryingRpcSender::new(roster, transport, credentials, self.timeouts)))
    }
}
