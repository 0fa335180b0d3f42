//! `tiebeam render`: keeps a template's files up to date on a server that is not a node.

pub(super) mod cache;
mod report;
mod signals;
pub(super) mod step;
pub(super) mod systemd;
mod template;
pub(super) mod values;
mod watch;

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing::parse_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::values::Reading;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;
use template::Template;
use tiebeam_render::server::Refusal;
use values::{Secrets, Snapshot};

/// Render a template's files on this server, which need not be a node
///
/// FILE is a template as for `tiebeam template set`. The cluster supplies only the values. After a
/// failed `check`, `reload` or `verify`, the old files come back. Equal files run no command.
/// Watchers of a template with `verify` or `batch` take a change in turn.
///
///   TIEBEAM_TOKEN_FILE=token tiebeam render web.yaml --watch --settle 2s
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "render", verbatim_doc_comment)]
pub struct RenderCommand {
    /// YAML with `reads`, `files`, and perhaps `check`, `reload` and `verify`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Keep running, render after each change, and report to the cluster
    #[arg(long)]
    watch: bool,
    /// Only print the diff
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    /// Wait until the values have stayed the same for this time, but at most five times as long
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, requires = "watch")]
    settle: Option<Duration>,
    /// After a change, wait for a random time up to this
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, requires = "watch")]
    splay: Option<Duration>,
    /// Overwrite files that somebody else has written, and keep copies; end a hold after a restore
    #[arg(long)]
    force: bool,
    /// Skip `reload` and `verify`, because the service has yet to start
    #[arg(long, conflicts_with = "watch")]
    no_reload: bool,
    /// The directory for the old versions (default: /var/lib/tiebeam-render for root, and else
    /// ~/.local/state/tiebeam-render)
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Give the texts a local value as `node.KEY`; the key `name` replaces the host's name
    #[arg(long, value_name = "KEY=VALUE")]
    var: Vec<String>,
    /// Only check the template's keys and syntax, without the cluster
    #[arg(long, conflicts_with_all = ["watch", "dry_run"])]
    validate: bool,
    /// Keep the values in this file, with secrets in clear, and use them while the cluster is off
    #[arg(long, value_name = "FILE", conflicts_with = "dry_run")]
    cache: Option<PathBuf>,
}

impl RenderCommand {
    fn state_directory(&self) -> Result<PathBuf, CliError> {
        let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let base = match rustix::process::geteuid().is_root() {
            true => Some("/var/lib".into()),
            false => {
                variable("XDG_STATE_HOME").or(variable("HOME").map(|it| it.join(".local/state")))
            }
        };
        let hint = "name a directory that this user may write with --state";
        let path = self.state.clone().or(base.map(|base: PathBuf| base.join("tiebeam-render")));
        let path = path.ok_or_else(|| CliError::usage_with_hint("HOME is not set", hint))?;
        if !self.dry_run {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(
                |why| {
                    CliError::usage_with_hint(
                        format!("cannot create {}: {why}", path.display()),
                        hint,
                    )
                },
            )?;
        }
        Ok(path)
    }

    async fn read(
        &self,
        client: &crate::Client,
        template: &Template,
        snapshot: &mut Snapshot,
        secrets: &mut Secrets,
    ) -> Result<Reading, CliError> {
        let read = async {
            snapshot.refresh(client).await?;
            secrets.reveal(client, snapshot).await
        };
        cache::or_cached(client, self.cache.as_deref(), &template.reads, read).await
    }

    async fn once(&self, session: &CliSession, template: &Template) -> Result<(), CliError> {
        let mut request = step::request(self, template)?;
        let client = session.long_lived_client()?;
        let mut snapshot = Snapshot::new(&template.reads);
        let mut secrets = Secrets::default();
        loop {
            let reading = self.read(&client, template, &mut snapshot, &mut secrets).await?;
            step::set_values(&mut request, template, &reading);
            let report = step::run(request).await?;
            let is_installed = report.result.error.is_none() && !report.is_skipped;
            if is_installed {
                cache::at(self.cache.as_deref()).store(&reading);
            }
            if report.refusal != Some(Refusal::Outdated) {
                if !is_installed && !reading.is_cached {
                    step::restore_missing_files(self, template, &reading).await;
                }
                if let Some(path) = template.missing_path().filter(|_| !self.dry_run) {
                    step::warn(&[format!("{path} is missing")]);
                }
                return step::conclude(self, session, (template, &reading.masked), report.result);
            }
            if reading.is_cached {
                return step::keep_newer_files(template);
            }
            request = step::request(self, template)?;
            request.server.is_reread = true;
        }
    }

    fn render(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let template = Template::read(&self)?;
        step::warn(&template.warnings);
        if self.validate {
            return Ok(CliExitStatus::Ok);
        }
        self.state_directory()?;
        // A core dump would have the secrets.
        let none = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
        let _ = rustix::process::setrlimit(rustix::process::Resource::Core, none);
        block_on(async {
            if self.watch {
                return watch::until_stopped(&self, session, template).await;
            }
            self.once(session, &template).await.map(|()| CliExitStatus::Ok)
        })
    }
}

/// Runs `work` to its end, and does not wait for a name lookup that hangs.
pub(super) fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|source| CliError::Terminal { what: "start a runtime", source })?;
    let ended = runtime.block_on(work);
    runtime.shutdown_background();
    ended
}

impl RunnableSubcommand for RenderCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        self.render(session).inspect_err(|_| systemd::announce(systemd::Priority::Error))
    }
}
