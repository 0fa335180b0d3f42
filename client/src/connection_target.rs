//! Determines the cluster's address and the credentials. The order of precedence is flags,
//! `TIEBEAM_*` variables, the client file (`client.yaml`), and the local socket.
//!
//! Defines this order and the format of the client file. Resolution is pure, and takes its inputs
//! from [`ClientConnectionSettingSources`]. The login in the file is bound to the file's addresses
//! and CA, and is never sent to another cluster.

use crate::error::Error;
use crate::node_address::NodeAddress;
use crate::{Client, ClientBuilder};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The node's socket, unless `TIEBEAM_SOCKET` names another.
pub const DEFAULT_SOCKET: &str = "/var/lib/tiebeam/tiebeam.sock";

/// `~/.config/tiebeam/client.yaml`, as `tiebeam login` writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientConfigFile {
    /// Members' addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub url: Vec<String>,
    /// The addresses of all nodes at login time. The login is valid for these too. If this is
    /// empty, the login is valid only for `url`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// The cluster's CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// A file with the password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// A file with a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// A client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// The private key of the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
}

/// What the flags of the command line say. They come before all other sources.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    pub url: Vec<String>,
    pub ca: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub socket: Option<PathBuf>,
    pub cluster: Option<String>,
}

fn invalid(message: impl Into<String>) -> Error {
    Error::Settings { message: message.into(), hint: None }
}

impl ClientBuilder {
    /// Finds the cluster and the login as the command line does: by the `TIEBEAM_*` variables, the
    /// login of `tiebeam login`, or the local node's socket.
    ///
    /// # Errors
    /// [`Error::NoAddress`] if none of them is there, or a source cannot be read.
    pub fn from_environment() -> Result<ClientBuilder, Error> {
        let none = Overrides::default();
        let sources = ClientConnectionSettingSources::from_process(&none)?;
        let target = resolve_target(&none, &sources)?;
        target.refuse_ignored_login(&none, &sources)?;
        Ok(target.into_client_builder())
    }
}

impl Client {
    /// Builds [`ClientBuilder::from_environment`] with the default timeouts.
    ///
    /// # Errors
    /// As there, and as [`ClientBuilder::build`].
    pub fn from_environment() -> Result<Client, Error> {
        ClientBuilder::from_environment()?.build()
    }
}

/// The inputs from which the target is resolved.
#[derive(Clone, Debug, Default)]
pub struct ClientConnectionSettingSources {
    /// The `TIEBEAM_*` environment variables, keyed by their names without that prefix, such as
    /// `URL`.
    pub variables: BTreeMap<String, String>,
    /// The client file.
    pub file: ClientConfigFile,
    /// Whether a flag or variable names a different CA certificate than the client file
    /// (`client.yaml`) does.
    pub other_ca: bool,
    /// The local node's socket, if there is one.
    pub socket: Option<PathBuf>,
}

/// The resolved cluster and login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConnectionTarget {
    /// Members' addresses; empty with a socket.
    pub urls: Vec<String>,
    /// A local node's socket.
    pub socket: Option<PathBuf>,
    /// The CA.
    pub ca: Option<PathBuf>,
    /// The user.
    pub user: Option<String>,
    /// A file with the password.
    pub password_file: Option<PathBuf>,
    /// A file with a token.
    pub token_file: Option<PathBuf>,
    /// A line for `sh` that prints a token.
    pub token_command: Option<String>,
    /// Client certificate and key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// Whether to withhold the client certificate that is saved in `client.yaml`. It is withheld if
    /// the caller names a different user than that file does and gives no credentials. The cluster
    /// would otherwise log the caller in as the certificate's owner instead of the named user.
    pub foreign_cert: bool,
    /// Describes the cluster that the saved login belongs to. Set only if the saved login was
    /// ignored because the call goes to a different cluster.
    pub login_cluster: Option<String>,
}

impl ClientConnectionSettingSources {
    /// Reads the inputs of this process: its variables, the client file and the local socket.
    ///
    /// # Errors
    /// The client file or a variable cannot be read.
    pub fn from_process(options: &Overrides) -> Result<ClientConnectionSettingSources, Error> {
        let mut variables = read_tiebeam_env_vars()?;
        // Use an explicitly named socket even if it does not exist yet, because its node may still
        // be starting.
        let named = variables.get("SOCKET").map(PathBuf::from);
        // The stored login may be that of production, and the socket that of a trial copy.
        let prefers_socket = named.as_ref().is_some_and(|path| path.exists())
            && selected_cluster_name(options).is_none()
            && urls_from_flag_or_env(options, &variables).is_empty();
        let socket =
            named.or_else(|| Some(PathBuf::from(DEFAULT_SOCKET)).filter(|path| path.exists()));
        let mut file = client_file_path(options)?
            .filter(|_| !prefers_socket)
            .map_or(Ok(ClientConfigFile::default()), |path| read_client_file(&path))?;
        // Fail if the user selected a cluster by name but no address is saved for that name. A
        // mistyped name would otherwise send the command to the cluster that the environment
        // variables or the local socket point to.
        if let Some(name) = selected_cluster_name(options)
            && file.url.is_empty()
            && options.url.is_empty()
            && (options.cluster.is_some() || urls_from_flag_or_env(options, &variables).is_empty())
        {
            let hint = format!("tiebeam login NAME --cluster {name} --url URL --ca FILE");
            return Err(Error::Settings {
                message: format!("no login is kept for the cluster {name}"),
                hint: Some(hint),
            });
        }
        // `--cluster` overrides the variables, which may describe another cluster.
        if options.cluster.is_some() && !file.url.is_empty() {
            variables.clear();
        }
        // Ignore a token file that is missing, as it is after `tiebeam logout`. The call is then
        // sent without credentials, and its error asks the user to log in.
        file.token_file = file.token_file.filter(|path| path.exists());
        let named = options.ca.clone().or_else(|| variables.get("CA").map(PathBuf::from));
        let both = named.as_ref().zip(file.ca.as_ref());
        let other_ca = both.is_some_and(|(named, stored)| !is_same_path_or_content(named, stored));
        if options.socket.is_none() && !other_ca {
            file.add_host_aliases(&urls_from_flag_or_env(options, &variables));
        }
        Ok(ClientConnectionSettingSources { variables, file, other_ca, socket })
    }
}

/// The non-empty `TIEBEAM_*` variables of this process. Other variables are skipped, because they
/// may not be UTF-8.
fn read_tiebeam_env_vars() -> Result<BTreeMap<String, String>, Error> {
    let mut variables = BTreeMap::new();
    for (key, value) in std::env::vars_os() {
        if let Some(name) = key.to_str().and_then(|key| key.strip_prefix("TIEBEAM_")) {
            let value = value.into_string();
            let value = value.map_err(|_| invalid(format!("TIEBEAM_{name} is no UTF-8")))?;
            variables.insert(name.to_owned(), value);
        }
    }
    variables.retain(|_, value| !value.is_empty());
    Ok(variables)
}

/// The addresses from `--url`, or else from `TIEBEAM_URL`.
fn urls_from_flag_or_env(options: &Overrides, variables: &BTreeMap<String, String>) -> Vec<String> {
    if !options.url.is_empty() {
        return options.url.clone();
    }
    let text = variables.get("URL").map_or("", String::as_str);
    split_urls(text)
}

/// Splits a variable's value into addresses, at commas and spaces.
fn split_urls(text: &str) -> Vec<String> {
    text.split([',', ' ']).filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

/// Whether two paths are equal or their files have the same content.
fn is_same_path_or_content(one: &Path, other: &Path) -> bool {
    let read = |path: &Path| std::fs::read(path).ok();
    one == other || read(one).is_some_and(|content| read(other) == Some(content))
}

impl ClientConfigFile {
    /// Whether this file describes the cluster at `urls`. One known address is enough, because all
    /// of `urls` belong to one cluster. A file without addresses matches any cluster.
    fn matches_cluster(&self, urls: &[String]) -> bool {
        let read = |url: &String| NodeAddress::parse(url).ok();
        let known: Vec<NodeAddress> =
            self.url.iter().chain(&self.members).filter_map(read).collect();
        let is_known = |url: &String| read(url).is_some_and(|address| known.contains(&address));
        self.url.is_empty() || urls.iter().any(is_known)
    }

    /// The cluster's addresses: first the addresses used at login, then the other nodes as
    /// fallbacks.
    fn urls_with_fallbacks(&self) -> Vec<String> {
        let mut urls = self.url.clone();
        for member in self.members.iter().filter(|_| !self.url.is_empty()) {
            let address = NodeAddress::parse(member).ok();
            if !urls.iter().any(|url| NodeAddress::parse(url).ok() == address) {
                urls.push(member.clone());
            }
        }
        urls
    }

    /// Adds each of `urls` to `members` if it resolves to the IP address of a known node. The saved
    /// login is sent only to known addresses. The cluster usually reports those as IP addresses, so
    /// a host name that the user types would otherwise count as a different cluster.
    fn add_host_aliases(&mut self, urls: &[String]) {
        if self.describe_saved_login_cluster().is_none() || self.matches_cluster(urls) {
            return;
        }
        for url in urls {
            let resolved = NodeAddress::parse(url)
                .map(|address| address.resolve_ip_addresses())
                .unwrap_or_default();
            if self.matches_cluster(&resolved) {
                self.members.push(url.clone());
            }
        }
    }

    /// Describes the cluster that the file's login belongs to. Returns `None` if the file has no
    /// login.
    fn describe_saved_login_cluster(&self) -> Option<String> {
        let mut parts = self.url.clone();
        parts.extend(self.ca.iter().map(|ca| format!("CA {}", ca.display())));
        let names = [&self.token_file, &self.password_file, &self.cert];
        names.iter().any(|name| name.is_some()).then(|| parts.join(", "))
    }
}

/// Returns the path `tiebeam/client.yaml` below `$XDG_CONFIG_HOME` or `~/.config`, or `None`
/// without a home directory. The working directory is no fallback, because a file there cannot be
/// trusted.
pub fn default_client_file() -> Option<PathBuf> {
    let folder = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let folder = folder.filter(|path| path.is_absolute());
    Some(folder.or_else(|| Some(home_directory()?.join(".config")))?.join("tiebeam/client.yaml"))
}

/// The user's home directory, from `$HOME` or the user database.
pub fn home_directory() -> Option<PathBuf> {
    std::env::home_dir().filter(|path| path.is_absolute())
}

fn read_client_file(path: &Path) -> Result<ClientConfigFile, Error> {
    let decode =
        |bytes: Vec<u8>| tiebeam_proto::text::decode(&bytes).map_err(std::io::Error::other);
    match std::fs::read(path).and_then(decode) {
        Ok(text) if text.trim().is_empty() => Ok(ClientConfigFile::default()),
        Ok(text) => tiebeam_proto::yaml::from_str(&text).map_err(|error| {
            invalid(format!("{} is not as it should be: {error}", path.display()))
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Ok(ClientConfigFile::default())
        }
        Err(source) => {
            Err(Error::File { what: "client file", path: path.into(), source: source.into() })
        }
    }
}

/// Resolves the target. Each value comes from the first source that has it. Password and token
/// count as one value, so a token in the file does not override a password from a flag. The file's
/// login is ignored for another user, with a client certificate, or for another cluster.
///
/// # Errors
/// No source names an address.
pub fn resolve_target(
    options: &Overrides,
    env: &ClientConnectionSettingSources,
) -> Result<ClusterConnectionTarget, Error> {
    let variable = |key: &str| env.variables.get(key).cloned();
    let path = |key: &str| variable(key).map(PathBuf::from);
    let file = &env.file;
    let mut target = ClusterConnectionTarget {
        ca: options.ca.clone().or(path("CA")).or(file.ca.clone()),
        user: options.user.clone().or(variable("USER")).or(file.user.clone()),
        ..ClusterConnectionTarget::default()
    };
    let named = urls_from_flag_or_env(options, &env.variables);
    if let Some(socket) = &options.socket {
        target.socket = Some(socket.clone());
    } else if let Some(urls) =
        [named, file.urls_with_fallbacks()].into_iter().find(|urls| !urls.is_empty())
    {
        target.urls = urls;
        // If `TIEBEAM_URL` gives the address, `TIEBEAM_MEMBERS` may list the other nodes.
        if options.url.is_empty() {
            let more = split_urls(&variable("MEMBERS").unwrap_or_default());
            target.urls.extend(more.into_iter().filter(|_| variable("URL").is_some()));
        }
    } else if let Some(socket) = &env.socket {
        target.socket = Some(socket.clone());
    } else {
        return Err(Error::NoAddress);
    }
    let known = target.socket.is_none() && !env.other_ca && file.matches_cluster(&target.urls);
    let other = file.user.is_some() && target.user != file.user;
    let logins = [
        (options.token_file.clone(), options.password_file.clone()),
        (path("TOKEN_FILE"), path("PASSWORD_FILE")),
        match known && !other && options.cert.is_none() {
            true => (file.token_file.clone(), file.password_file.clone()),
            false => (None, None),
        },
    ];
    let given = options.cert.clone().zip(options.key.clone());
    let stored = file.cert.clone().zip(file.key.clone()).filter(|_| known);
    let has_file = |(token, password): &(Option<PathBuf>, Option<PathBuf>)| {
        token.is_some() || password.is_some()
    };
    target.token_command = variable("TOKEN_COMMAND").filter(|_| !logins[..2].iter().any(has_file));
    let login = match target.token_command {
        Some(_) => Some((None, None)),
        None => logins.into_iter().find(has_file),
    };
    target.foreign_cert = other && given.is_none() && login.is_none();
    if !known && given.is_none() && login.is_none() {
        target.login_cluster = file.describe_saved_login_cluster();
    }
    target.certificate = given.or(stored);
    (target.token_file, target.password_file) = login.unwrap_or_default();
    Ok(target)
}

impl ClusterConnectionTarget {
    /// A socket would ignore the login, and give the system user's rights, which may be root's.
    /// Only the flag `--socket` says that the variables are not meant.
    pub(crate) fn refuse_ignored_login(
        &self,
        options: &Overrides,
        env: &ClientConnectionSettingSources,
    ) -> Result<(), Error> {
        let has = |name: &str| options.socket.is_none() && env.variables.contains_key(name);
        let logins = [
            ("token", options.token_file.is_some() || has("TOKEN_FILE") || has("TOKEN_COMMAND")),
            ("password", options.password_file.is_some() || has("PASSWORD_FILE")),
            ("certificate", self.certificate.is_some()),
            ("user name", options.user.is_some() || has("USER")),
        ];
        match logins.into_iter().find(|(_, is_given)| *is_given && self.socket.is_some()) {
            None => Ok(()),
            Some((login, _)) => Err(Error::Settings {
                message: format!("a {login} is given, but no URL to use it with"),
                hint: Some(format!(
                    "give --url and --ca, or TIEBEAM_URL and TIEBEAM_CA. To act as your system \
                     user on the socket, leave out the {login}"
                )),
            }),
        }
    }

    /// A builder for this target.
    pub fn into_client_builder(self) -> ClientBuilder {
        let mut builder = ClientBuilder::default();
        for url in self.urls {
            builder = builder.url(url);
        }
        if let Some(path) = self.socket {
            return builder.unix_socket(path);
        }
        if let Some(path) = self.ca {
            builder = builder.ca_file(path);
        }
        if let Some(user) = self.user {
            builder = builder.user(user);
        }
        if let Some(line) = self.token_command {
            builder = builder.token_command(crate::Secret::new(line));
        }
        if let Some(path) = self.token_file {
            builder = builder.token_file(path);
        }
        if let Some(path) = self.password_file {
            builder = builder.password_file(path);
        }
        if let (Some((certificate, key)), false) = (self.certificate, self.foreign_cert) {
            builder = builder.client_certificate(certificate, key);
        }
        builder
    }
}

fn selected_cluster_name(options: &Overrides) -> Option<String> {
    options
        .cluster
        .clone()
        .or(std::env::var("TIEBEAM_CLUSTER").ok().filter(|name| !name.is_empty()))
}

/// The path of the named cluster's client file, or else of the default one.
pub fn client_file_path(options: &Overrides) -> Result<Option<PathBuf>, Error> {
    let Some(name) = selected_cluster_name(options) else { return Ok(default_client_file()) };
    if !name.starts_with(char::is_alphanumeric) || name.contains('/') {
        return Err(invalid("the name of a cluster begins with a letter, and has no `/`"));
    }
    Ok(default_client_file()
        .map(|path| path.with_file_name("clusters").join(name).join("client.yaml")))
}

#[cfg(test)]
mod tests;
