//! `tiebeam render`: keeps a template's files up to date on a server that is not a node.

mod template;
mod values;
mod watch;

use super::subcommand_trait::RunnableSubcommand;
use crate::cli::args::time_parsing::parse_seconds;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::config_diff::render_unified;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;
use template::Template;
use tiebeam_proto::rollout::TemplateRolloutStep;
use values::{Masked, Secrets, Snapshot};

/// Render a template's files on this server, which need not be a node
///
/// FILE is a template as for `tiebeam template set`. The cluster supplies only the values. After a
/// failed `check`, `reload` or `verify`, the old files come back. Equal files run no command.
///
///   TIEBEAM_TOKEN_FILE=token tiebeam render web.yaml --watch --settle 2s --splay 30s
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "render", verbatim_doc_comment)]
pub struct RenderCommand {
    /// YAML with `reads`, `files`, and perhaps `check`, `reload` and `verify`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Keep running, render after each change, and retry after each error
    #[arg(long)]
    watch: bool,
    /// Only print the diff
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    /// Wait until the values have stayed the same for this time, but at most five times as long
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, requires = "watch")]
    settle: Option<Duration>,
    /// After a change, wait for a random time up to this, so that servers reload one by one
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, requires = "watch")]
    splay: Option<Duration>,
    /// Overwrite files that somebody else has written, and keep copies
    #[arg(long)]
    force: bool,
    /// Skip `reload` and `verify`, because the service has yet to start
    #[arg(long, conflicts_with = "watch")]
    no_reload: bool,
    /// The directory for the old versions (default: /var/lib/tiebeam-render for root, and else
    /// ~/.local/state/tiebeam-render)
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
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
}

fn install(
    session: &CliSession,
    template: &mut Template,
    [masked, plain]: [&Masked; 2],
) -> Result<(), CliError> {
    let failed = |message| CliError::Failed { message, hint: None };
    let request = &mut template.request;
    request.job = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S.%6fZ").to_string();
    request.masked_values = values::variables(&request.values["node"], masked);
    request.values = values::variables(&request.values["node"], plain);
    // A check of this template may quote the secret in a file of any other on this server.
    let others = request.record_folder.parent().and_then(|all| all.read_dir().ok());
    let others = others.into_iter().flatten().flatten();
    request.siblings = others.filter_map(|it| it.file_name().into_string().ok()).collect();
    let report = tiebeam_render::standalone::run(request)
        .map_err(|why| failed(format!("the renderer has failed: {why}")))?;
    session.print_warnings(report.warnings);
    let paths = Vec::from_iter(request.files.iter().map(|file| file.path.to_string_lossy()));
    let result = if report.is_changed { "changed" } else { "unchanged" };
    let screen = &session.screen;
    session.print_result(&match request.step {
        TemplateRolloutStep::Diff if !screen.json => render_unified(&report.diff, "", screen),
        _ if report.error.is_some() => String::new(),
        _ if screen.json => {
            format!(
                "{}\n",
                serde_json::json!({"result": result, "files": paths, "diff": report.diff})
            )
        }
        _ => format!("{result}: {}\n", screen.escape_text(&paths.join(", "))),
    })?;
    let absent = masked.iter().find(|(_, value)| value.is_none());
    let hint = absent.map(|(path, _)| format!("the cluster has nothing at {path}"));
    report.error.map_or(Ok(()), |message| Err(CliError::Failed { message, hint }))
}

impl RunnableSubcommand for RenderCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let mut template = Template::read(&self.file, &self.state_directory()?)?;
        session.print_warnings(std::mem::take(&mut template.warnings));
        template.request.force = self.force;
        if self.dry_run {
            template.request.step = TemplateRolloutStep::Diff;
        }
        if self.no_reload {
            (template.request.reload, template.request.verify) = (None, None);
        }
        // A core dump would have the secrets.
        let none = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
        let _ = rustix::process::setrlimit(rustix::process::Resource::Core, none);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|source| CliError::Terminal { what: "start a runtime", source })?;
        runtime.block_on(async {
            if self.watch {
                match watch::for_ever(&self, session, template).await {}
            }
            let client = session.long_lived_client()?;
            let mut snapshot = Snapshot::new(&template.reads);
            snapshot.refresh(&client).await?;
            let masked = snapshot.masked;
            let plain = Secrets::default().reveal(&client, &masked).await?;
            install(session, &mut template, [&masked, &plain]).map(|()| CliExitStatus::Ok)
        })
    }
}
