//! The loop of `tiebeam render --watch`.

use super::signals::{self, Stop};
use super::systemd::{self, Priority};
use super::template::Template;
use super::values::{Secrets, Snapshot};
use super::{RenderCommand, cache, step};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::OutputSettings;
use crate::cli::session::CliSession;
use crate::values::{ByPath, Reading, random_part_of};
use crate::{Client, Error, ErrorCode};
use std::convert::Infallible;
use std::time::Duration;
use tiebeam_proto::rollout::{COMMAND_TIMEOUT_S, Origin};
use tiebeam_render::Report;
use tiebeam_render::server::{Mode, Refusal};
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Each new try may reload the service twice, so those tries become rare.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(600)];
/// A step that is refused runs no command. It is repeated to notice a release or a run by hand.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// A try may start the service three times, and systemd allows five starts in 10 s.
const PAUSE_AFTER_COMMAND: Duration = Duration::from_secs(12);
/// The pause between the runs of `verify` for a service that may be starting.
const VERIFY_PAUSE: Duration = Duration::from_secs(2);
/// A step or a stop waits only this long for its report to arrive.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const SETTLE_FACTOR: u32 = 5;

struct Watcher<'a> {
    options: &'a RenderCommand,
    session: &'a CliSession,
    template: Template,
    secrets: Secrets,
    snapshot: Snapshot,
    /// The values of the last installation, whatever its outcome.
    tried: Option<(ByPath, Option<Origin>)>,
    /// The reason why the last step touched no file. It is logged once.
    refusal: Option<Refusal>,
    /// The last step's outcome, for systemd.
    status: String,
    hangups: Signal,
    /// The client of the last round, which also takes the last report.
    client: Option<Client>,
    /// The time of the first step with the present values.
    began: Instant,
    /// Whether a step was given up in its wait for a turn. An undo then brings no other news.
    is_step_due: bool,
    /// Whether a reload of the unit has asked for another try.
    tries_again: bool,
    /// `--force` ends a hold only at the start, so that it does not disable holds for good.
    ends_hold: bool,
    /// When a failed installation is repeated, and the pause before that.
    retry: Option<(Instant, Duration)>,
    /// The error that has interrupted the watch. It is logged once.
    outage: Option<String>,
    /// Whether the node had no place for the last watch. A good read does not end that outage.
    is_refused: bool,
}

fn lacks_place(watched: &Result<(), Error>) -> bool {
    watched.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::TooBusy))
}

/// Goes on calling the cluster during `work`, so that it knows this server after a node is lost.
async fn reporting<T>(
    snapshot: &mut Snapshot,
    client: &Client,
    work: impl Future<Output = T>,
) -> T {
    let calls = async {
        loop {
            sleep(FIRST_PAUSE).await;
            let _ = snapshot.next(client).await;
        }
    };
    tokio::select! {
        result = work => result,
        never = calls => never,
    }
}

impl Watcher<'_> {
    fn describe(&self, error: &CliError) -> String {
        // People read this log, also in a pipe.
        error.render(&OutputSettings {
            terminal: true,
            ..OutputSettings::for_stderr(self.session.screen.json)
        })
    }

    async fn send_report(&self, client: &Client) {
        let _ = timeout(REPORT_TIMEOUT, self.snapshot.report_only(client)).await;
    }

    fn read_template(&mut self) -> Result<(), CliError> {
        self.template = Template::read(self.options)?;
        step::warn(&self.template.warnings);
        self.snapshot.set_paths(&self.template.reads);
        self.snapshot.report.set_names(&self.template, &self.options.state_directory()?);
        Ok(())
    }

    fn reload(&mut self) {
        match self.read_template() {
            Ok(()) => (self.tried, self.tries_again) = (None, true),
            Err(error) => {
                systemd::log(Priority::Error, &self.describe(&error));
                step::warn(&["the watcher goes on with the template that it had".to_owned()]);
            }
        }
    }

    /// Waits for `--settle` and `--splay`, and takes the newest values.
    async fn delay(&mut self, client: &Client) -> Result<(), Error> {
        if let Some(quiet) = self.options.settle {
            let begun = Instant::now();
            while let Some(left) = quiet.saturating_mul(SETTLE_FACTOR).checked_sub(begun.elapsed())
                && let Ok(watched) = timeout(quiet.min(left), self.snapshot.next(client)).await
            {
                // A server without a place must still get the change.
                if lacks_place(&watched) {
                    break;
                }
                watched?;
            }
        }
        let Some(splay) = self.options.splay else { return Ok(()) };
        reporting(&mut self.snapshot, client, sleep(random_part_of(splay))).await;
        self.snapshot.refresh(client).await
    }

    /// Waits for the next change, or until a failed installation is due again.
    async fn wait(&mut self, client: &Client) -> Result<(), Error> {
        let probation = self.is_refused.then(|| Instant::now() + 2 * FIRST_PAUSE);
        let end = self.retry.map(|(at, _)| at).into_iter().chain(probation).min();
        let next = async {
            match end {
                Some(end) => timeout_at(end, self.snapshot.next(client)).await.ok(),
                None => Some(self.snapshot.next(client).await),
            }
        };
        let watched = tokio::select! {
            watched = next => watched,
            _ = self.hangups.recv() => {
                self.reload();
                return Ok(());
            }
        };
        self.is_refused = watched.as_ref().is_some_and(lacks_place);
        match watched {
            Some(watched) => watched,
            None => self.snapshot.refresh(client).await,
        }
    }

    async fn reveal(&mut self, client: &Client) -> Result<Reading, CliError> {
        let plain = self.secrets.reveal(client, &mut self.snapshot).await;
        if let Err(CliError::Call(error)) = &plain
            && error.code() == Some(ErrorCode::Forbidden)
        {
            self.snapshot.report.tried = self.snapshot.version();
            self.snapshot.report.installing = None;
            self.snapshot.report.retried = self.snapshot.retried();
            self.snapshot.report.set_error(Some("its permit lacks `reveal: true`"));
            self.tried = None;
        }
        plain
    }

    async fn step(
        &mut self,
        client: &Client,
        reading: &Reading,
        is_reread: bool,
    ) -> Result<Report, CliError> {
        let lacks_turn = self.lacks_turn();
        let mut request = step::request(self.options, &self.template)?;
        step::set_values(&mut request, &self.template, reading);
        request.server.mode = Mode::Watch;
        request.server.is_reread = is_reread;
        request.server.ends_hold = self.ends_hold;
        request.server.tries_again = self.tries_again;
        request.server.lacks_turn = lacks_turn && !reading.is_cached;
        reporting(&mut self.snapshot, client, step::run(request)).await
    }

    /// `--force` passes only at the start, as it does for a hold.
    fn lacks_turn(&self) -> bool {
        self.snapshot.must_wait() && !self.snapshot.report.has_turn && !self.ends_hold
    }

    /// Returns false if the values or the template have changed meanwhile.
    async fn wait_for_turn(
        &mut self,
        client: &Client,
        version: Option<String>,
    ) -> Result<bool, Error> {
        systemd::set_status("waiting for its turn: see `tiebeam template servers`");
        self.snapshot.report.wants.clone_from(&version);
        while self.snapshot.version() == version {
            tokio::select! {
                asked = self.snapshot.ask_for_turn(client) => asked?,
                _ = self.hangups.recv() => {
                    self.reload();
                    break;
                }
            }
            if !self.snapshot.must_wait() && self.snapshot.version() == version {
                let retried = self.snapshot.retried();
                let revision = self.snapshot.origin().map(|it| it.revision);
                let report = &mut self.snapshot.report;
                (report.wants, report.installing, report.retried) = (None, version, retried);
                report.begin_turn(revision);
                // A turn of which no node knows would be given again by the next master.
                return self.snapshot.report_only(client).await.map(|()| true);
            }
        }
        // A turn that came with other values was not given for those.
        self.snapshot.forget_turn();
        systemd::set_status(&self.status);
        Ok(false)
    }

    /// Runs the step, in a turn if it needs one. Returns `None` if it has become outdated before.
    async fn step_in_turn(
        &mut self,
        client: &Client,
        reading: &mut Reading,
        is_reread: bool,
    ) -> Result<Option<Result<Report, CliError>>, Error> {
        let version = self.snapshot.version();
        let mut ended = Some(self.step(client, reading, is_reread).await);
        if matches!(ended, Some(Ok(Report { refusal: Some(Refusal::NoTurn), .. }))) {
            let has_turn = self.wait_for_turn(client, version).await;
            ended = None;
            if matches!(has_turn, Ok(true)) {
                reading.origin = self.snapshot.origin();
                ended = Some(self.step(client, reading, is_reread).await);
            } else {
                self.snapshot.report.installing = None;
            }
            self.snapshot.report.end_turn();
            has_turn?;
        }
        Ok(ended)
    }

    /// Whether files that were written before a service's start have failed `verify` so early that
    /// the service may still be starting.
    fn is_service_starting(&self, ended: &Result<Report, CliError>) -> bool {
        let patience = Duration::from_secs(self.template.timeout_s.unwrap_or(COMMAND_TIMEOUT_S));
        ended.as_ref().is_ok_and(|report| report.is_unverified) && self.began.elapsed() < patience
    }

    fn wait_for_service(&mut self) {
        (self.tries_again, self.ends_hold, self.refusal) = (false, false, None);
        self.retry = Some((Instant::now() + VERIFY_PAUSE, VERIFY_PAUSE));
        self.status = "the files are written, and have not passed `verify` yet".to_owned();
        systemd::set_status(&self.status);
    }

    /// Logs a step's outcome, puts it into the report, and plans the next try.
    fn conclude(&mut self, ended: Result<Report, CliError>, reading: &Reading, is_new: bool) {
        // After an edit of the template, a failure is not that of the values.
        let was_well = self.snapshot.report.is_well() && self.tried.is_some();
        let (refusal, cause) =
            ended.as_ref().map_or((None, None), |it| (it.refusal, it.cause.clone()));
        let ended = ended.and_then(|report| {
            step::conclude(
                self.options,
                self.session,
                (&self.template, &reading.masked),
                report.result,
            )
        });
        let has_run_command = cause.is_some();
        let cause =
            cause.as_deref().unwrap_or("the files cannot be rendered or written; see its log");
        if ended.is_ok() {
            self.snapshot.report.set_well(reading.origin.map(|it| it.revision));
        } else if has_run_command && refusal.is_none() && was_well {
            self.snapshot.report.set_broken(reading.origin.map(|it| it.revision));
        }
        self.snapshot.report.set_error(ended.is_err().then_some(cause));
        self.snapshot.report.installing = None;
        self.snapshot.report.is_held = refusal == Some(Refusal::Held);
        let is_repeated = std::mem::replace(&mut self.refusal, refusal) == refusal && !is_new;
        let last_retry = self.retry.take().filter(|_| !is_new);
        (self.tries_again, self.ends_hold) = (false, false);
        self.status = "the files are up to date".to_owned();
        if let Err(error) = ended {
            self.status = self.describe(&error);
            if refusal.is_none() || !is_repeated {
                systemd::log(Priority::Error, &self.status);
            }
            let [first, longest] = RETRY_PAUSES;
            let first = if has_run_command { PAUSE_AFTER_COMMAND } else { first };
            let pause = last_retry.map_or(first, |it| longest.min(2 * it.1));
            let pause = refusal.map_or(pause, |_| REFUSED_PAUSE);
            self.retry = Some((Instant::now() + pause, pause));
        }
        systemd::set_status(&self.status);
    }

    /// The error is one of the cluster. A failed step is logged and retried.
    async fn install(&mut self, client: &Client, is_new: bool) -> Result<(), CliError> {
        for is_reread in [false, true] {
            let mut reading = self.reveal(client).await?;
            // The snapshot moves on during the step.
            let version = self.snapshot.version();
            self.snapshot.report.retried = self.snapshot.retried();
            if is_new {
                // The values may take this server down, and the cluster must know that it had them.
                self.began = Instant::now();
                if !self.lacks_turn() {
                    self.snapshot.report.installing.clone_from(&version);
                    self.send_report(client).await;
                }
            }
            self.is_step_due = true;
            let Some(mut ended) = self.step_in_turn(client, &mut reading, is_reread).await? else {
                break;
            };
            self.is_step_due = false;
            if ended.as_ref().is_ok_and(|report| report.refusal == Some(Refusal::Outdated)) {
                let Err(error) = self.read_template() else {
                    self.snapshot.refresh(client).await?;
                    continue;
                };
                ended = Err(error);
            }
            self.snapshot.report.installing.clone_from(&version);
            if self.is_service_starting(&ended) {
                self.wait_for_service();
            } else {
                self.conclude(ended, &reading, is_new);
            }
            if is_new && self.retry.is_some() {
                let restore = step::restore_missing_files(self.options, &self.template, &reading);
                reporting(&mut self.snapshot, client, restore).await;
            }
            self.cache_if_installed(&reading);
            self.tried = Some((reading.masked, reading.origin));
            self.snapshot.report.tried = version;
            if self.retry.is_none() {
                self.snapshot.report.set_installed();
            }
            break;
        }
        Ok(())
    }

    fn cache_if_installed(&self, reading: &Reading) {
        if self.retry.is_none() {
            cache::at(self.options.cache.as_deref()).store(reading);
        }
    }

    /// Installs the cached values if the cluster is off. The first round reports any other error.
    async fn start_from_cache(&mut self) -> Result<(), CliError> {
        let Ok(client) = self.session.long_lived_client() else { return Ok(()) };
        let read =
            self.options.read(&client, &self.template, &mut self.snapshot, &mut self.secrets);
        let Ok(reading @ Reading { is_cached: true, .. }) = read.await else { return Ok(()) };
        let report = self.step(&client, &reading, false).await?;
        if report.refusal == Some(Refusal::Outdated) {
            return step::keep_newer_files(&self.template);
        }
        step::conclude(self.options, self.session, (&self.template, &reading.masked), report.result)
    }

    /// Whether the files may change, as they do on all servers at once.
    fn has_change(&self) -> bool {
        let release = |origin: Option<Origin>| origin.and_then(|it| it.released);
        self.tried.as_ref().is_some_and(|(masked, origin)| {
            let is_retried =
                self.retry.is_some() && self.snapshot.retried() != origin.and_then(|it| it.retried);
            *masked != self.snapshot.masked
                || release(self.snapshot.origin()) > release(*origin)
                || is_retried
        })
    }

    fn has_news(&self) -> bool {
        self.has_change()
            || self.is_step_due
            || self.tried.as_ref().is_none_or(|it| self.snapshot.is_restored_since(it.1))
    }

    async fn round(&mut self, client: &Client) -> Result<(), CliError> {
        let was_interrupted = self.outage.is_some();
        if self.tried.is_none() || was_interrupted {
            self.snapshot.refresh(client).await?;
        }
        // The first read has no report, so it does not say whether this server must wait.
        if self.tried.is_none() && self.template.batch.is_some() {
            self.snapshot.refresh(client).await?;
        }
        let had_change = self.has_change();
        if had_change {
            self.delay(client).await?;
        }
        let reading = self.reveal(client).await?;
        if !self.is_refused && self.outage.take().is_some() {
            self.session.print_note_to_stderr("the values can be read again");
            systemd::set_status(&self.status);
        }
        // A start of the service may have written a value that was reverted during the delay.
        if had_change || self.has_news() {
            // If a revert comes during the step, this server must not pass as current.
            self.snapshot.report.tried = None;
            self.install(client, true).await?;
        } else if self.retry.is_some_and(|(at, _)| at <= Instant::now()) {
            self.install(client, false).await?;
        } else {
            self.snapshot.report.tried = self.snapshot.version();
            self.snapshot.report.retried = self.snapshot.retried();
            self.cache_if_installed(&reading);
            if !was_interrupted {
                // A node that lags behind reports a difference again and again.
                sleep(FIRST_PAUSE).await;
            }
        }
        if self.has_news() { Ok(()) } else { Ok(self.wait(client).await?) }
    }

    async fn follow_cluster(&mut self) -> Infallible {
        if self.options.cache.is_some()
            && let Err(error) = self.start_from_cache().await
        {
            systemd::log(Priority::Error, &self.describe(&error));
        }
        // The client that has last worked knows the addresses of all nodes. A new one reads the
        // token and the CA certificate anew. While the cluster is out of reach, the two take turns.
        let mut proven: Option<Client> = None;
        let mut wants_new = true;
        let mut pause = FIRST_PAUSE;
        loop {
            let known = proven.clone().filter(|_| !wants_new);
            let error = match known.map_or_else(|| self.session.long_lived_client(), Ok) {
                Ok(client) => {
                    self.client = Some(client.clone());
                    let error = loop {
                        if let Err(error) = self.round(&client).await {
                            break error;
                        }
                    };
                    if self.outage.is_none() {
                        (proven, pause, wants_new) = (Some(client), FIRST_PAUSE, false);
                    }
                    error
                }
                Err(error) => error,
            };
            cache::discard_if_refused(self.options.cache.as_deref(), &error);
            if error.exit_status() != CliExitStatus::Unreachable {
                proven = None;
            }
            wants_new = !wants_new;
            let text = self.describe(&error);
            if self.outage.replace(text.clone()).as_ref() != Some(&text) {
                systemd::log(Priority::Error, &text);
                systemd::set_status(&text);
            }
            if timeout(pause / 2 + random_part_of(pause / 2), self.hangups.recv()).await.is_ok() {
                self.reload();
            }
            pause = RECONNECT_PAUSE_MAX.min(2 * pause);
        }
    }
}

pub(super) async fn until_stopped(
    options: &RenderCommand,
    session: &CliSession,
    template: Template,
) -> Result<CliExitStatus, CliError> {
    let mut stop = Stop::listen()?;
    let mut watcher = Watcher {
        options,
        session,
        snapshot: Snapshot::new(&template.reads),
        template,
        secrets: Secrets::default(),
        is_refused: false,
        tried: None,
        retry: None,
        outage: None,
        refusal: None,
        status: "waiting for the first values".to_owned(),
        hangups: signals::hangups()?,
        client: None,
        began: Instant::now(),
        is_step_due: false,
        tries_again: false,
        ends_hold: options.force,
    };
    watcher.snapshot.report.set_names(&watcher.template, &options.state_directory()?);
    systemd::set_status(&watcher.status);
    systemd::notify_ready();
    let signal = tokio::select! {
        // The SIGHUP of a closed terminal must not count as a reload.
        biased;
        signal = stop.wait() => signal,
        never = watcher.follow_cluster() => match never {},
    };
    // Without this report, the cluster would blame the values for the silence.
    watcher.snapshot.report.is_stopped = true;
    watcher.snapshot.report.end_turn();
    if let Some(client) = watcher.client.take() {
        watcher.send_report(&client).await;
    }
    signals::end_by(signal)
}
