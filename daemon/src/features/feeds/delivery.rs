//! Delivers one notification to a feed's destination. Errors never include the URL, which may be a
//! secret.

use super::delivery_error::{self, DeliveryError, DeliveryErrorKind};
use super::notification::Notification;
use crate::engine::Engine;
use crate::local::wall_clock::wall_now;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde_json::{Value, json};
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::config::tree::sealed_ciphertext;
use tiebeam_core::feed_cursor::SECTION;
use tiebeam_devices::check::Failure;
use tiebeam_jobs::feed::{
    NotificationFeedConfig, NotificationFormat, configured_feeds, parse_headers,
};
use tiebeamd_probe::http_client;
use tiebeamd_probe::subprocess::{self, OUTPUT_BYTES_MAX, SubprocessOutput};
use tokio::io::AsyncWriteExt;
use zeroize::Zeroizing;

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The exit statuses of sendmail for bad data, an unknown user and an unknown host (`sysexits.h`).
const MAIL_REFUSALS: [i32; 3] = [65, 67, 68];

/// The destination of a feed, with its secrets decrypted.
pub struct Destination {
    /// The feed's non-secret settings.
    pub feed: NotificationFeedConfig,
    to: Zeroizing<String>,
    headers: Zeroizing<String>,
    key: Option<hmac::Key>,
    client: reqwest::Client,
    file: PathBuf,
    /// The revision of the feed's entry in the configuration.
    revision: Option<u64>,
}

impl Destination {
    /// Builds the destination of the feed `name` from the current configuration.
    pub fn from_config(engine: &Engine, name: &str) -> Result<Destination, String> {
        let state = engine.applied.state();
        let feed = configured_feeds(&state).remove(name).ok_or("there is no such feed any more")?;
        let decrypt = |field: &str| {
            let sealed = state.config.get_by_segments(&[SECTION, name, field])?.to_sealed_value();
            let opened = engine.keys.cluster.open(sealed_ciphertext(&sealed)?).ok()?;
            serde_json::from_slice::<String>(opened.expose()).ok().map(Zeroizing::new)
        };
        let lost = "`to`, `secret` or `headers` cannot be read; give it again by feed_set";
        let key = state.config.get_by_segments(&[SECTION, name, "secret"]).map(|_| {
            let bytes = decrypt("secret")
                .and_then(|text| STANDARD.decode(text.strip_prefix("whsec_")?).ok());
            bytes.map(|bytes| hmac::Key::new(hmac::HMAC_SHA256, &Zeroizing::new(bytes))).ok_or(lost)
        });
        let to = decrypt("to").ok_or(lost)?;
        let key = key.transpose()?;
        let headers = match state.config.get_by_segments(&[SECTION, name, "headers"]) {
            Some(_) => decrypt("headers").ok_or(lost)?,
            None => Zeroizing::default(),
        };
        let client = http_client::client_builder(&to, feed.authority.as_deref())?
            .redirect(reqwest::redirect::Policy::none());
        let file = engine.data.join(SECTION).join(format!("{name}.jsonl"));
        Ok(Destination {
            feed,
            to,
            headers,
            key,
            client: client.build().map_err(http_client::error_without_url)?,
            file,
            revision: feed_config_revision(&state, name),
        })
    }

    /// Whether the feed's configuration is unchanged since this destination was built.
    pub fn is_config_unchanged(&self, state: &State, name: &str) -> bool {
        self.revision == feed_config_revision(state, name)
    }

    /// Delivers a message, and returns once the receiver has accepted it.
    pub(super) async fn deliver(&self, message: &Notification) -> Result<(), DeliveryError> {
        let payload = match self.feed.form {
            NotificationFormat::Webhook => json!(message),
            NotificationFormat::Slack => slack_payload(message),
            NotificationFormat::Teams => teams_payload(message),
            // `send_mail` applies the timeout itself, so that its error can quote sendmail.
            NotificationFormat::Mail => return self.send_mail(message).await,
            NotificationFormat::Lines => {
                let written = with_timeout(self.write_to_file_or_syslog(message)).await?;
                return written.map_err(|error| format!("{}: {error}", *self.to).into());
            }
        };
        with_timeout(self.post_webhook(message, payload)).await?
    }

    async fn post_webhook(&self, message: &Notification, body: Value) -> Result<(), DeliveryError> {
        let id = &message.id;
        let body = body.to_string();
        let now_s = wall_now().0 / 1_000_000;
        let mut request =
            self.client.post(self.to.as_str()).header("content-type", "application/json");
        request = request.header("webhook-id", id).header("webhook-timestamp", now_s);
        for (name, value) in parse_headers(&self.headers)? {
            request = request.header(name, value);
        }
        if let Some(key) = &self.key {
            let signature = hmac::sign(key, format!("{id}.{now_s}.{body}").as_bytes());
            request =
                request.header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)));
        }
        let response = request.body(body).send().await.map_err(http_client::error_without_url)?;
        self.check_response(response, message).await
    }

    async fn check_response(
        &self,
        response: reqwest::Response,
        message: &Notification,
    ) -> Result<(), DeliveryError> {
        let (status, form) = (response.status(), self.feed.form);
        if status.is_success() && form == NotificationFormat::Webhook {
            return Ok(());
        }
        let header = response.headers().get(reqwest::header::RETRY_AFTER);
        let retry_after = header
            .and_then(|value| delivery_error::parse_retry_after(value.to_str().ok()?, wall_now()));
        let mut kind = DeliveryErrorKind::from_response(status, retry_after);
        let mut text = format!("the receiver answers {status}");
        if status.is_success() || kind.is_permanent() {
            let body = http_client::start_of_body(response).await;
            if status.is_success() {
                let Some(failure) = delivery_error::failure_in_body(form, &body) else {
                    return Ok(());
                };
                (kind, text) = (failure, format!("{text}, but does not take the message"));
            }
            let private = Zeroizing::new(format!(
                "{} {} {}",
                *self.to,
                *self.headers,
                message.data_values_as_text()
            ));
            let excerpt = delivery_error::body_excerpt(&body, &private);
            if !excerpt.is_empty() {
                text = format!("{text}: {excerpt}");
            }
        }
        Err(DeliveryError { kind, text })
    }

    async fn send_mail(&self, message: &Notification) -> Result<(), DeliveryError> {
        let recipients = Vec::from_iter(self.to.split(',').map(str::trim));
        let sender = self.feed.from.as_deref();
        let text = format_mail(sender, &recipients, message);
        let path = std::env::var("PATH").map_or("/usr/sbin".to_owned(), |own| own + ":/usr/sbin");
        let mut command = tokio::process::Command::new("sendmail");
        command
            .args(sender.into_iter().flat_map(|sender| ["-f", sender]))
            .args(["-i", "--"])
            .args(&recipients)
            .env_clear()
            .envs(crate::engine::probe_process::probe_environment())
            .env("PATH", path);
        let not_run = |failure: Failure| format!("sendmail: {}", failure.why);
        command.stdin(subprocess::create_memory_file(&text).map_err(not_run)?);
        let ended = subprocess::run_with_limits(command, DELIVERY_TIMEOUT, OUTPUT_BYTES_MAX).await;
        let private = Zeroizing::new(format!("{} {}", *self.to, message.data_values_as_text()));
        sendmail_result(&ended.map_err(not_run)?, &private)
    }

    async fn write_to_file_or_syslog(&self, message: &Notification) -> io::Result<()> {
        let line = format!("{}\n", json!(message));
        if *self.to == "syslog" {
            // Priority 30 is the syslog facility `daemon` with the level `info`.
            let packet = format!("<30>tiebeam: {line}");
            return tokio::net::UnixDatagram::unbound()?
                .send_to(packet.as_bytes(), "/dev/log")
                .await
                .map(drop);
        }
        tokio::fs::create_dir_all(self.file.with_file_name("")).await?;
        let mut file =
            tokio::fs::File::options().create(true).append(true).open(&self.file).await?;
        let before = file.metadata().await?.len();
        let written = file.write_all(line.as_bytes()).await.and(file.flush().await);
        if written.is_err() {
            // The write failed, so remove any part of the line that reached the file. The retry
            // would otherwise append the whole line to that fragment.
            file.set_len(before).await?;
        }
        written.and(file.sync_data().await)
    }
}

async fn with_timeout<T>(delivery: impl Future<Output = T>) -> Result<T, String> {
    let ended = tokio::time::timeout(DELIVERY_TIMEOUT, delivery).await;
    ended.map_err(|_| format!("no answer within {DELIVERY_TIMEOUT:?}"))
}

fn sendmail_result(ended: &SubprocessOutput, private: &str) -> Result<(), DeliveryError> {
    let mut text = match ended.status {
        Some(0) => return Ok(()),
        Some(code) => format!("sendmail: exit status: {code}"),
        None if ended.timed_out => format!("sendmail: no answer within {DELIVERY_TIMEOUT:?}"),
        None => "sendmail: ended by a signal".to_owned(),
    };
    let excerpt = delivery_error::body_excerpt(ended.errors.trim(), private);
    if !excerpt.is_empty() {
        text = format!("{text}: {excerpt}");
    }
    let is_refused = ended.status.is_some_and(|code| MAIL_REFUSALS.contains(&code));
    let kind = if is_refused { DeliveryErrorKind::Refused } else { DeliveryErrorKind::Transient };
    Err(DeliveryError { kind, text })
}

fn feed_config_revision(state: &State, name: &str) -> Option<u64> {
    state.config.get_by_segments(&[SECTION, name]).map(|entry| entry.revision())
}

/// Formats a mail for `sendmail`. RFC 5322 limits a line to 998 bytes, so each recipient gets its
/// own line and the body is quoted-printable.
fn format_mail(sender: Option<&str>, recipients: &[&str], message: &Notification) -> String {
    let subject = message.title(|text| text).replace(|c: char| !c.is_ascii(), "?");
    let body =
        format!("{}\n{}\n", message.plain_text(), message.console_url()).replace('\n', "\r\n");
    let lines = [
        &format!("To: {}", recipients.join(",\n ")),
        &format!("Subject: {subject}"),
        "Auto-Submitted: auto-generated",
        "MIME-Version: 1.0",
        "Content-Type: text/plain; charset=utf-8",
        "Content-Transfer-Encoding: quoted-printable",
        "",
        &quoted_printable::encode_to_str(body).replace("\r\n", "\n"),
    ];
    sender.map(|sender| format!("From: {sender}\n")).unwrap_or_default() + &lines.join("\n")
}

/// Formats the Slack payload, and escapes user text so that a mention in it cannot notify a whole
/// channel. Slack interprets `<!channel>`. Mattermost accepts the same format, and interprets
/// `@channel` and links everywhere except in a code span.
fn slack_payload(message: &Notification) -> Value {
    let text = message.text_with_quoted_details(|detail| format!("`{}`", detail.replace('`', "'")));
    let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({"text": format!("{text}\n{}", message.console_url())})
}

/// Formats the Teams payload as an Adaptive Card. It uses a `TextRun`, which unlike a `TextBlock`
/// is not parsed as Markdown.
fn teams_payload(message: &Notification) -> Value {
    let text = json!({"type": "TextRun", "text": message.plain_text()});
    let card = json!({
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [{"type": "RichTextBlock", "inlines": [text]}],
        "actions": [{"type": "Action.OpenUrl", "title": "Open", "url": message.console_url()}],
    });
    let kind = "application/vnd.microsoft.card.adaptive";
    json!({"type": "message", "attachments": [{"contentType": kind, "content": card}]})
}
