//! `tiebeam login` and `logout`: store and revoke a token, so that calls need no password.

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::global_options::GlobalCliOptions;
use crate::cli::args::time_parsing::whole_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::output::prompt;
use crate::cli::session::CliSession;
use crate::cli::session::node_address_cache;
use crate::connection_target::{
    self, ClientConfigFile, ClientConnectionSettingSources, ClusterConnectionTarget,
};
use crate::private_file;
use crate::{Error, Login, Secret, StartOptions, blocking};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tiebeam_proto::{ErrorCode, RpcError, jobfile, sign_on};

/// Log in and keep a token, so that further calls need no flags
///
/// Asks for the password (or reads --password-file), and writes the addresses, the CA and the
/// user to ~/.config/tiebeam/client.yaml and the token to a file beside it, readable by you only.
/// It is for this cluster: a call to another one (--url, --ca) does not send it.
/// A new user gives the one-time secret as the password, and then chooses a password.
/// A user with a second factor is asked for its code, on standard input.
///
///   tiebeam login admin --url n11 --url n12 --ca ca.pem
///   tiebeam login --sso --url n11 --ca ca.pem
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "login", verbatim_doc_comment)]
pub struct LoginCommand {
    /// The user (default: --user, then TIEBEAM_USER, then the client file)
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Seconds until the token expires, at most 24 hours (default: 8 hours)
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = whole_seconds)]
    ttl: Option<u64>,
    /// Log in by single sign-on: print a URL for any browser, and read the code that it shows
    #[arg(long, conflicts_with_all = ["name", "ttl"])]
    sso: bool,
    /// Set your first password from this file, and give the one-time secret as the password
    #[arg(long, value_name = "FILE", conflicts_with = "sso")]
    new_password_file: Option<PathBuf>,
    /// Set up a second factor, even if your groups need none
    #[arg(long, conflicts_with = "sso")]
    enrol: bool,
}

/// Revoke the token of the last login
///
/// The token is refused from then on, on every node; its file is removed.
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "logout", verbatim_doc_comment)]
pub struct LogoutCommand {}

impl RunnableSubcommand for LoginCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let mut options = session.options.clone();
        options.user = self.name.clone().or(options.user);
        let mut target = connection_target::resolve_target(
            &options.overrides(),
            &ClientConnectionSettingSources::from_process(&options.overrides())?,
        )?;
        let user = target.user.take().filter(|_| !self.sso);
        if user.is_none() && !self.sso {
            return Err(CliError::usage_with_hint("no user is named", "`tiebeam login NAME`"));
        }
        if target.urls.is_empty() {
            return Err(CliError::usage_with_hint(
                "a login needs an address; the local socket needs no login",
                "--url https://HOST:20003 --ca FILE",
            ));
        }
        let password_file = target.password_file.take();
        // Ignore the saved token. The login request must not carry an old token, and the token's
        // file may no longer exist.
        (target.token_file, target.token_command) = (None, None);
        // Present the saved client certificate even if it belongs to another user. The cluster may
        // require a certificate for the connection, and `user_login` identifies the user by name
        // and password, not by the certificate.
        target.foreign_cert = false;
        let client = target.clone().into_client(&options)?;
        let (user, login) = match user {
            Some(user) => {
                let login = self.by_password(&client, &user, password_file)?;
                (user, login)
            }
            None => single_sign_on(&client, &session.screen)?,
        };
        let file =
            save_login(&options, &target, fetch_node_addresses(&client), &user, &login.token)?;
        let reply = json!({"user": user, "expires": login.expires, "file": file});
        session.print(&render_login_message(&reply, &session.screen))?;
        Ok(CliExitStatus::Ok)
    }
}

impl LoginCommand {
    fn by_password(
        &self,
        client: &blocking::Client,
        user: &str,
        file: Option<PathBuf>,
    ) -> Result<Login, CliError> {
        let lifetime = self.ttl.map(Duration::from_secs);
        let log_in = |password| client.login(user, password, lifetime);
        let finish = |password, first| {
            super::login_code::finish(client, (user, password), (lifetime, self.enrol), first)
        };
        let given = read_password(user, file.clone())?;
        let chosen = match self.new_password_file.clone() {
            Some(new_file) => read_password(user, Some(new_file))?,
            None => match log_in(&given) {
                Err(Error::Login { .. }) if file.is_none() && may_be_one_time_secret(&given) => {
                    choose_password()?
                }
                Err(error @ Error::Login { .. }) if may_be_one_time_secret(&given) => {
                    return Err(refusal(
                        &error.to_string(),
                        "a one-time secret needs --new-password-file",
                    ));
                }
                ended => return finish(&given, ended),
            },
        };
        match client.call("user_init", json!([user, given.expose().trim(), chosen.expose()]), false)
        {
            Err(error) if error.code() == Some(ErrorCode::LoginRequired) => Err(refusal(
                "the one-time secret is wrong, used or expired",
                &format!("an administrator can set a password with `tiebeam user passwd {user}`"),
            )),
            ended => finish(&chosen, ended.and_then(|_| log_in(&chosen))),
        }
    }
}

fn refusal(message: &str, hint: &str) -> CliError {
    Error::Rpc(RpcError::new(ErrorCode::LoginRequired, message).hint(hint)).into()
}

/// The cluster does not say why it refuses a login, so only the form can tell.
fn may_be_one_time_secret(given: &Secret) -> bool {
    URL_SAFE_NO_PAD.decode(given.expose().trim()).is_ok_and(|bytes| bytes.len() == 32)
}

fn choose_password() -> Result<Secret, CliError> {
    let first = prompt::read_password("That looks like a one-time secret.\nNew password: ")?;
    if prompt::read_password("Repeat it: ")?.expose() != first.expose() {
        return Err(CliError::usage_with_hint(
            "the passwords differ",
            "log in again with the same secret",
        ));
    }
    Ok(first)
}

fn read_password(user: &str, file: Option<PathBuf>) -> Result<Secret, CliError> {
    match file {
        Some(path) => {
            Secret::read(&path).map_err(|source| CliError::File { what: "read", path, source })
        }
        None => prompt::read_password(&format!("Password of {user}: ")),
    }
}

/// The code is read from standard input, so the browser may be on another machine.
fn single_sign_on(
    client: &blocking::Client,
    screen: &OutputSettings,
) -> Result<(String, Login), CliError> {
    let mut random = [0; 32];
    let filled = rustls::crypto::ring::default_provider().secure_random.fill(&mut random);
    filled.map_err(|_| CliError::Failed { message: "no random bytes".to_owned(), hint: None })?;
    let verifier = URL_SAFE_NO_PAD.encode(random);
    let begun = client.call("oidc_begin", json!([sign_on::challenge(&verifier)]), true)?;
    let url = screen.escape_to_single_line(begun["url"].as_str().unwrap_or_default());
    let code = prompt::read_line(&format!("Log in at this address:\n\n{url}\n\nCode: "))?;
    if code.trim().is_empty() {
        return Err(CliError::usage("no code was given: paste the one that the browser shows"));
    }
    let reply =
        client.call("oidc_finish", json!([code.trim(), verifier, begun["redirect_uri"]]), false)?;
    let text = |key: &str| reply[key].as_str().unwrap_or_default().to_owned();
    let login = Login { token: Secret::new(text("token")), expires: text("expires") };
    client.inner().use_token(login.token.clone());
    Ok((text("user"), login))
}

impl RunnableSubcommand for LogoutCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        // Authenticate the logout with the token that it revokes, and ignore any other user,
        // password or certificate.
        let mut options =
            GlobalCliOptions { user: None, password_file: None, ..session.options.clone() };
        let certificate = options.cert.take().zip(options.key.take());
        let mut environment = ClientConnectionSettingSources::from_process(&options.overrides())?;
        environment.variables.retain(|name, _| name != "USER" && name != "PASSWORD_FILE");
        let mut target = connection_target::resolve_target(&options.overrides(), &environment)?;
        target.certificate = certificate.or(target.certificate);
        let Some(path) = target.token_file.clone() else {
            return Err(match target.login_cluster {
                Some(login_cluster) => CliError::usage_with_hint(
                    format!("the kept login is for {login_cluster}"),
                    "name that cluster by --url and --ca",
                ),
                None => CliError::usage("there is no token: nobody is logged in"),
            });
        };
        let token = Secret::read(&path).map_err(|source| CliError::File {
            what: "read",
            path: path.clone(),
            source,
        })?;
        match target.into_client(&options)?.logout(&token) {
            // A rejected token is already invalid, so the logout has succeeded.
            Ok(()) | Err(Error::Login { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        std::fs::remove_file(&path).map_err(|source| CliError::File {
            what: "remove",
            path,
            source,
        })?;
        session.print_value(&json!("logged out"))?;
        Ok(CliExitStatus::Ok)
    }
}

/// Fetches the addresses of all nodes, which are saved with the login. The token is valid on every
/// node, so later commands can use any node that responds.
fn fetch_node_addresses(client: &blocking::Client) -> Vec<String> {
    let listed = client.run("node_list", json!({}), &StartOptions::volatile());
    node_address_cache::node_addresses(
        &listed.ok().and_then(|result| result.result_output).unwrap_or_default(),
    )
}

/// Writes the client configuration file (`client.yaml`), and the token file in the same directory.
fn save_login(
    options: &GlobalCliOptions,
    target: &ClusterConnectionTarget,
    members: Vec<String>,
    user: &str,
    token: &Secret,
) -> Result<PathBuf, CliError> {
    let file = connection_target::client_file_path(&options.overrides())?.ok_or_else(|| {
        CliError::usage_with_hint(
            "there is no home directory to keep the login in",
            "set HOME, or XDG_CONFIG_HOME to a full path",
        )
    })?;
    let folder = file.parent().unwrap_or(Path::new(".")).to_owned();
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| CliError::File { what: "write", path, source }
    };
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&folder)
        .map_err(failed(&folder))?;
    let token_file = folder.join("token");
    let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
    let content = ClientConfigFile {
        url: target.urls.clone(),
        members,
        ca: target.ca.as_ref().map(absolute),
        user: Some(user.to_owned()),
        token_file: Some(token_file.clone()),
        // Save the client certificate too. A cluster that requires client certificates also
        // requires them for calls with a token.
        cert: target.certificate.as_ref().map(|(cert, _)| absolute(cert)),
        key: target.certificate.as_ref().map(|(_, key)| absolute(key)),
        ..ClientConfigFile::default()
    };
    let content = serde_json::to_value(&content).map_err(|e| CliError::usage(e.to_string()))?;
    let text = jobfile::yaml(&content);
    if std::fs::read_to_string(&file).ok().as_deref() != Some(text.as_str()) {
        // Delete the old token before rewriting `client.yaml`, which may now name another cluster.
        // If writing the new token then failed, later commands would otherwise send the old token
        // to that other cluster.
        match std::fs::remove_file(&token_file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(failed(&token_file)(error));
            }
            _ => {}
        }
        private_file::write(&file, &text).map_err(failed(&file))?;
    }
    private_file::write(&token_file, token.expose()).map_err(failed(&token_file))?;
    Ok(file)
}

/// Renders `{user, expires, file}` as a sentence.
pub fn render_login_message(reply: &Value, screen: &OutputSettings) -> String {
    if screen.json {
        return screen.render_value(reply);
    }
    let text = |key: &str| {
        screen.escape_to_single_line(reply[key].as_str().unwrap_or_default()).into_owned()
    };
    let mut until = screen.format_time(&text("expires"));
    if screen.terminal {
        until.push_str(&format!(" {}", screen.time_zone_name()));
    }
    format!("logged in as {} until {until}, kept in {}\n", text("user"), text("file"))
}
