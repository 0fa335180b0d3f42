//! Determines the cluster's address and the credentials. The order of precedence is flags,
//! `TIEBEAM_*` variables, the client file (`client.yaml`), and the local socket.
//!
//! Defines this order and the format of the client file. Resolution is pure, and takes its inputs
//! from [`ClientConnectionSettingSources`]. The login in the file is bound to the file's addresses
//! and CA, and is never sent to another cluster.

use crate::cli::args::global_options::GlobalCliOptions;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::progress_bar;
use crate::error::Error;
use crate::node_address::NodeAddress;
use crate::{ClientBuilder, blocking};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_proto::{ErrorCode, RpcError};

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

/// The delay after which a failing call prints why it is waiting.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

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
    pub fn from_process(
        options: &GlobalCliOptions,
    ) -> Result<ClientConnectionSettingSources, CliError> {
        let mut variables = read_tiebeam_env_vars()?;
        // Use an explicitly named socket even if it does not exist yet, because its node may still
        // be starting.
        let named = variables.get("SOCKET").map(PathBuf::from);
        let socket =
            named.or_else(|| Some(PathBuf::from(DEFAULT_SOCKET)).filter(|path| path.exists()));
        let mut file = client_file_path(options)?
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
            return Err(CliError::usage_with_hint(
                format!("no login is kept for the cluster {name}"),
                hint,
            ));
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
fn read_tiebeam_env_vars() -> Result<BTreeMap<String, String>, CliError> {
    let mut variables = BTreeMap::new();
    for (key, value) in std::env::vars_os() {
        if let Some(name) = key.to_str().and_then(|key| key.strip_prefix("TIEBEAM_")) {
            let value = value.into_string();
            let value =
                value.map_err(|_| CliError::usage(format!("TIEBEAM_{name} is no UTF-8")))?;
            variables.insert(name.to_owned(), value);
        }
    }
    variables.retain(|_, value| !value.is_empty());
    Ok(variables)
}

/// The addresses from `--url`, or else from `TIEBEAM_URL`.
fn urls_from_flag_or_env(
    options: &GlobalCliOptions,
    variables: &BTreeMap<String, String>,
) -> Vec<String> {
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

/// Builds the error for a call to `address` when the stored login belongs to another cluster.
pub fn wrong_cluster_error(address: &str, login_cluster: &str) -> CliError {
    let text = format!("nobody is logged in at {address}: the kept login is for {login_cluster}");
    let hint = format!("`tiebeam login NAME --url {address} --ca FILE` logs in there");
    CliError::Call(Error::Rpc(RpcError::new(ErrorCode::LoginRequired, text).hint(hint)))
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

fn read_client_file(path: &Path) -> Result<ClientConfigFile, CliError> {
    match std::fs::read_to_string(path) {
        Ok(text) if text.trim().is_empty() => Ok(ClientConfigFile::default()),
        Ok(text) => tiebeam_proto::yaml::from_str(&text).map_err(|error| {
            CliError::usage(format!("{} is not as it should be: {error}", path.display()))
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Ok(ClientConfigFile::default())
        }
        Err(source) => Err(CliError::File { what: "read", path: path.into(), source }),
    }
}

/// Resolves the target. Each value comes from the first source that has it. Password and token
/// count as one value, so a token in the file does not override a password from a flag. The file's
/// login is ignored for another user, with a client certificate, or for another cluster.
///
/// # Errors
/// No source names an address.
pub fn resolve_target(
    options: &GlobalCliOptions,
    env: &ClientConnectionSettingSources,
) -> Result<ClusterConnectionTarget, CliError> {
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
        return Err(CliError::Call(Error::NoAddress));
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
    let login = logins.into_iter().find(|(token, password)| token.is_some() || password.is_some());
    target.foreign_cert = other && given.is_none() && login.is_none();
    if !known && given.is_none() && login.is_none() {
        target.login_cluster = file.describe_saved_login_cluster();
    }
    target.certificate = given.or(stored);
    (target.token_file, target.password_file) = login.unwrap_or_default();
    Ok(target)
}

impl ClusterConnectionTarget {
    /// A builder for this target.
    pub fn into_client_builder(self, options: &GlobalCliOptions) -> ClientBuilder {
        let mut builder = ClientBuilder::default().retry_for(options.retry_timeout());
        if progress_bar::is_stderr_interactive() {
            builder = builder.when_waiting(WAIT_NOTICE_DELAY, |error| {
                crate::cli::output::output_settings::print_stderr(&format!(
                    "{error}; waiting for a member that answers …\n"
                ));
            });
        }
        // Disable node discovery, which would be useless here: discovery runs after a call, and by
        // then this program is about to exit.
        builder = builder.learn_members(false);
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

    /// A client for this target.
    ///
    /// # Errors
    /// The target cannot be used.
    pub fn into_client(self, options: &GlobalCliOptions) -> Result<blocking::Client, CliError> {
        blocking::Client::new(self.into_client_builder(options).build()?)
            .map_err(|source| CliError::Terminal { what: "start a runtime", source })
    }
}

fn selected_cluster_name(options: &GlobalCliOptions) -> Option<String> {
    options
        .cluster
        .clone()
        .or(std::env::var("TIEBEAM_CLUSTER").ok().filter(|name| !name.is_empty()))
}

/// The path of the named cluster's client file, or else of the default one.
pub fn client_file_path(options: &GlobalCliOptions) -> Result<Option<PathBuf>, CliError> {
    let Some(name) = selected_cluster_name(options) else { return Ok(default_client_file()) };
    if !name.starts_with(char::is_alphanumeric) || name.contains('/') {
        return Err(CliError::usage("the name of a cluster begins with a letter, and has no `/`"));
    }
    Ok(default_client_file()
        .map(|path| path.with_file_name("clusters").join(name).join("client.yaml")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment() -> ClientConnectionSettingSources {
        ClientConnectionSettingSources {
            variables: [("URL", "n1,n2"), ("CA", "/env/ca"), ("PASSWORD_FILE", "/env/pw")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            file: ClientConfigFile {
                url: vec!["n3".into()],
                user: Some("filed".into()),
                token_file: Some("/file/token".into()),
                ..ClientConfigFile::default()
            },
            other_ca: false,
            socket: Some(DEFAULT_SOCKET.into()),
        }
    }

    #[test]
    fn flags_beat_variables_beat_the_file_beats_the_socket() {
        let options = GlobalCliOptions { url: vec!["n0".into()], ..GlobalCliOptions::default() };
        assert_eq!(resolve_target(&options, &environment()).unwrap().urls, ["n0"]);
        let found = resolve_target(&GlobalCliOptions::default(), &environment()).unwrap();
        assert_eq!(found.urls, ["n1", "n2"]);
        assert_eq!(found.user.as_deref(), Some("filed"));
        assert_eq!((found.password_file, found.token_file), (Some("/env/pw".into()), None));
        let alice = GlobalCliOptions { user: Some("alice".into()), ..GlobalCliOptions::default() };
        let by_certificate =
            GlobalCliOptions { cert: Some("c".into()), ..GlobalCliOptions::default() };
        let filed = ClientConnectionSettingSources {
            variables: [("URL".into(), "n3".into())].into(),
            ..environment()
        };
        assert!(resolve_target(&GlobalCliOptions::default(), &filed).unwrap().token_file.is_some());
        for other in [alice, by_certificate] {
            assert_eq!(
                resolve_target(&other, &filed).unwrap().token_file,
                None,
                "that is not theirs"
            );
        }
        let mut bare = ClientConnectionSettingSources {
            socket: Some(DEFAULT_SOCKET.into()),
            ..ClientConnectionSettingSources::default()
        };
        assert_eq!(
            resolve_target(&GlobalCliOptions::default(), &bare).unwrap().socket,
            Some(DEFAULT_SOCKET.into())
        );
        bare.socket = None;
        assert!(matches!(
            resolve_target(&GlobalCliOptions::default(), &bare),
            Err(CliError::Call(Error::NoAddress))
        ));
    }

    /// Resolves the target for `url` against a client file that has a login and a certificate.
    fn target_for(url: &str, user: Option<&str>, other_ca: bool) -> ClusterConnectionTarget {
        let cert = Some("/file/cert".into());
        let key = Some("/file/key".into());
        let members = vec!["10.0.0.4:20003".into()];
        let file = ClientConfigFile { members, cert, key, ..environment().file };
        let env = ClientConnectionSettingSources {
            file,
            other_ca,
            ..ClientConnectionSettingSources::default()
        };
        let user = user.map(str::to_owned);
        resolve_target(
            &GlobalCliOptions { url: vec![url.into()], user, ..GlobalCliOptions::default() },
            &env,
        )
        .unwrap()
    }

    #[test]
    fn login_is_bound_to_its_cluster() {
        for url in ["n3", "https://n3:20003/", "10.0.0.4"] {
            let own = target_for(url, None, false);
            assert!(own.token_file.is_some() && own.certificate.is_some(), "{url}");
            assert_eq!(own.login_cluster, None);
        }
        for (url, other_ca) in [("n9", false), ("n3:443", false), ("n3", true)] {
            let foreign = target_for(url, None, other_ca);
            assert_eq!((foreign.token_file, foreign.certificate), (None, None), "{url}");
            assert_eq!(foreign.login_cluster.as_deref(), Some("n3"));
        }
    }

    #[test]
    fn login_falls_back_to_other_nodes() {
        let members = ["10.0.0.3:20003", "https://n3:20003", "10.0.0.4:20003"].map(str::to_owned);
        let file = ClientConfigFile { members: members.into(), ..environment().file };
        let env =
            ClientConnectionSettingSources { file, ..ClientConnectionSettingSources::default() };
        let found = resolve_target(&GlobalCliOptions::default(), &env).unwrap();
        assert_eq!(found.urls, ["n3", "10.0.0.3:20003", "10.0.0.4:20003"]);
        assert!(found.token_file.is_some());
    }

    #[test]
    fn cluster_matches_by_any_node_or_host_name() {
        let members = vec!["127.0.0.1:20003".into(), "[::1]:20003".into()];
        let mut file = ClientConfigFile { members, ..environment().file };
        let [new, name] = ["10.0.0.9", "localhost"].map(str::to_owned);
        assert!(!file.matches_cluster(std::slice::from_ref(&new)), "it was added after the login");
        assert!(file.matches_cluster(&[new, "n3".to_owned()]));
        file.add_host_aliases(&["localhost:7".to_owned(), name.clone()]);
        assert_eq!(file.members[2..], [name]);
    }

    #[test]
    fn stored_certificate_is_not_used_for_another_user() {
        assert!(!target_for("n3", Some("filed"), false).foreign_cert);
        assert!(target_for("n3", Some("alice"), false).foreign_cert);
    }
}
