//! The loop of `tiebeam render --watch`.

use super::template::Template;
use super::values::{Masked, Secrets, Snapshot};
use super::{RenderCommand, install};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, print_stderr};
use crate::cli::session::CliSession;
use crate::values::random_part_of;
use crate::{Client, Error, ErrorCode};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Each new try of a bad value may reload the service twice, so those tries become rare.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(600)];
const SETTLE_FACTOR: u32 = 5;

struct Watcher<'a> {
    options: &'a RenderCommand,
    session: &'a CliSession,
    template: Template,
    secrets: Secrets,
    snapshot: Snapshot,
    /// The values of the last installation, whatever its outcome.
    tried: Option<Masked>,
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

impl Watcher<'_> {
    fn describe(&self, error: &CliError) -> String {
        // People read this log, also in a pipe.
        error.render(&OutputSettings {
            terminal: true,
            ..OutputSettings::for_stderr(self.session.screen.json)
        })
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
        sleep(random_part_of(splay)).await;
        self.snapshot.refresh(client).await
    }

    /// Waits for the next change, or until a failed installation is due again.
    async fn wait(&mut self, client: &Client) -> Result<(), Error> {
        let probation = self.is_refused.then(|| Instant::now() + 2 * FIRST_PAUSE);
        let end = self.retry.map(|(at, _)| at).into_iter().chain(probation).min();
        let watched = match end {
            Some(end) => timeout_at(end, self.snapshot.next(client)).await.ok(),
            None => Some(self.snapshot.next(client).await),
        };
        self.is_refused = watched.as_ref().is_some_and(lacks_place);
        match watched {
            Some(watched) => watched,
            None => self.snapshot.refresh(client).await,
        }
    }

    async fn round(&mut self, client: &Client) -> Result<(), CliError> {
        let was_interrupted = self.outage.is_some();
        if self.tried.is_none() || was_interrupted {
            self.snapshot.refresh(client).await?;
        }
        if self.tried.as_ref().is_some_and(|tried| *tried != self.snapshot.masked) {
            self.delay(client).await?;
        }
        let masked = self.snapshot.masked.clone();
        let plain = self.secrets.reveal(client, &masked).await?;
        if !self.is_refused && self.outage.take().is_some() {
            self.session.print_note_to_stderr("the values can be read again");
        }
        let is_new = self.tried.as_ref() != Some(&masked);
        if is_new || self.retry.is_some_and(|(at, _)| at <= Instant::now()) {
            let [first, longest] = RETRY_PAUSES;
            let pause =
                self.retry.take().filter(|_| !is_new).map_or(first, |it| longest.min(2 * it.1));
            if let Err(error) = install(self.session, &mut self.template, [&masked, &plain]) {
                print_stderr(&self.describe(&error));
                self.retry = Some((Instant::now() + pause, pause));
            }
        } else if !was_interrupted {
            // A node that lags behind reports a difference again and again.
            sleep(FIRST_PAUSE).await;
        }
        self.tried = Some(masked);
        Ok(self.wait(client).await?)
    }
}

pub(super) async fn for_ever(
    options: &RenderCommand,
    session: &CliSession,
    template: Template,
) -> Infallible {
    let secrets = Secrets::default();
    let mut watcher = Watcher {
        options,
        session,
        snapshot: Snapshot::new(&template.reads),
        template,
        secrets,
        is_refused: false,
        tried: None,
        retry: None,
        outage: None,
    };
    // The client that has last worked knows the addresses of all nodes. A new one reads the token
    // and the CA certificate anew. While the cluster cannot be reached, the two take turns.
    let mut proven: Option<Client> = None;
    let mut wants_new = true;
    let mut pause = FIRST_PAUSE;
    loop {
        let client =
            proven.clone().filter(|_| !wants_new).map_or_else(|| session.long_lived_client(), Ok);
        let error = match client {
            Ok(client) => loop {
                if let Err(error) = watcher.round(&client).await {
                    if watcher.outage.is_none() {
                        (proven, pause, wants_new) = (Some(client), FIRST_PAUSE, false);
                    }
                    break error;
                }
            },
            Err(error) => error,
        };
        if error.exit_status() != CliExitStatus::Unreachable {
            proven = None;
        }
        wants_new = !wants_new;
        let text = watcher.describe(&error);
        if watcher.outage.replace(text.clone()).as_ref() != Some(&text) {
            print_stderr(&text);
        }
        sleep(pause / 2 + random_part_of(pause / 2)).await;
        pause = RECONNECT_PAUSE_MAX.min(2 * pause);
    }
}
