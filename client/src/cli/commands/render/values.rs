//! Fetches and watches the values that a template reads.

use super::report::Report;
use crate::cli::output::cli_error::CliError;
use crate::event_stream::POLL;
use crate::values::{ByPath, Reading};
use crate::{Client, Error, ErrorCode, Values};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_proto::RpcError;
use tiebeam_proto::limits::VALUES_PATHS_MAX;
use tiebeam_proto::path::{escape, unescape};
use tiebeam_proto::record::is_hidden_secret;
use tiebeam_proto::rollout::{Origin, values_version};

/// Values that change all the time must still be rendered.
const PASSES_MAX: usize = 5;

/// A JSON pointer below a path, and the hash that stands there.
type Hashes = Vec<(String, Value)>;

/// The last reveal of each path by a job, for more paths than `values` takes. Each one adds two
/// records to the history, so it is repeated only if a secret has changed.
#[derive(Default)]
pub(crate) struct Secrets(BTreeMap<String, (Hashes, Value)>);

fn permit_hint(path: &str) -> String {
    format!("the user needs a permit for config_get on {path}")
}

fn explain_refusal(error: Error, hint: String) -> Error {
    match error {
        Error::Rpc(error) if error.code == ErrorCode::Forbidden => Error::Rpc(error.hint(hint)),
        other => explain_login(other),
    }
}

fn explain_login(error: Error) -> Error {
    match error {
        Error::Login { .. } => {
            let error =
                RpcError::new(ErrorCode::LoginRequired, "the cluster does not accept the login");
            Error::Rpc(error.hint(
                "the token may be revoked or expired; its file needs one line with a valid one",
            ))
        }
        other => other,
    }
}

fn is_about_reveal(error: &Error) -> bool {
    matches!(error, Error::Rpc(error) if error.field.as_deref() == Some("reveal"))
}

/// The values of a template's paths, all of one revision.
pub(crate) struct Snapshot {
    paths: Vec<String>,
    pub masked: ByPath,
    /// `None` before the first read, and with more paths than `values` takes.
    known: Option<Values>,
    pub(super) report: Report,
}

impl Snapshot {
    pub fn new(paths: &[String]) -> Snapshot {
        Snapshot {
            paths: paths.to_vec(),
            masked: ByPath::new(),
            known: None,
            report: Report::default(),
        }
    }

    pub fn set_paths(&mut self, paths: &[String]) {
        if self.paths != paths {
            (self.paths, self.known) = (paths.to_vec(), None);
        }
    }

    pub fn origin(&self) -> Option<Origin> {
        self.known.as_ref().map(Values::origin)
    }

    pub fn retried(&self) -> Option<u64> {
        self.known.as_ref()?.retried
    }

    pub fn must_wait(&self) -> bool {
        self.known.as_ref().is_some_and(|it| it.must_wait)
    }

    pub fn forget_turn(&mut self) {
        self.known.iter_mut().for_each(|it| it.must_wait = true);
    }

    /// Waits for a turn, for other values, or for the end of one call.
    pub async fn ask_for_turn(&mut self, client: &Client) -> Result<(), Error> {
        let Some(known) = &self.known else { return Ok(()) };
        let answer = client.poll_values(known, POLL, self.report.to_json()).await;
        self.store(answer)
    }

    pub fn version(&self) -> Option<String> {
        self.known.as_ref().map(|it| values_version(it.digests().into_values(), it.released))
    }

    /// Reads the newest values. Only those that have changed are transferred.
    pub async fn refresh(&mut self, client: &Client) -> Result<(), Error> {
        let answer = match &self.known {
            Some(known) => client.poll_values(known, Duration::ZERO, self.report.to_json()).await,
            None if (1..=VALUES_PATHS_MAX).contains(&self.paths.len()) => {
                client.values(&Vec::from_iter(self.paths.iter().map(String::as_str))).await
            }
            None => return self.refresh_by_path(client).await,
        };
        self.store(answer)
    }

    /// Sends the report at once, and leaves the values as they are.
    pub async fn report_only(&self, client: &Client) -> Result<(), Error> {
        let Some(known) = &self.known else { return Ok(()) };
        client.poll_values(known, Duration::ZERO, self.report.to_json()).await.map(drop)
    }

    /// Waits until a value differs, or the cluster has been restored, has released its servers or
    /// asks for another try.
    /// Dropping the future loses nothing.
    pub async fn next(&mut self, client: &Client) -> Result<(), Error> {
        while let Some(known) = &self.known {
            let (version, origin) = (self.version(), self.origin());
            let answer = client.poll_values(known, POLL, self.report.to_json()).await;
            self.store(answer)?;
            let is_retried = self.retried() != origin.and_then(|it| it.retried);
            if self.version() != version || self.is_restored_since(origin) || is_retried {
                return Ok(());
            }
        }
        changed(client, &self.masked).await?;
        self.refresh(client).await
    }

    pub fn is_restored_since(&self, earlier: Option<Origin>) -> bool {
        match (self.origin(), earlier) {
            (Some(now), Some(earlier)) => !now.continues(&earlier),
            // A template that has lost some of its paths gets an origin for the first time.
            (now, _) => now.is_some(),
        }
    }

    fn store(&mut self, answer: Result<Values, Error>) -> Result<(), Error> {
        // The next read then shows whether only the right to the secrets is gone.
        if answer.as_ref().is_err_and(is_about_reveal) {
            self.known.iter_mut().for_each(Values::conceal);
        }
        self.masked = self.known.insert(answer.map_err(explain_login)?).masked();
        Ok(())
    }

    /// Reads all values again if one has a secret, which later answers then have too. Returns
    /// `None` if `values` cannot do that.
    async fn reveal(&mut self, client: &Client) -> Result<Option<Reading>, Error> {
        if self.known.as_ref().is_some_and(Values::hides_secret) {
            let mut query = json!({"paths": self.paths, "reveal": true});
            self.report.to_json().into_iter().for_each(|report| query["report"] = report);
            self.store(client.call_values(query, Duration::ZERO).await)?;
        }
        Ok(self.known.as_ref().map(Values::to_reading))
    }

    async fn refresh_by_path(&mut self, client: &Client) -> Result<(), Error> {
        self.masked = fetch(client, &self.paths).await?;
        self.known = None;
        Ok(())
    }
}

/// Paths that do not fit into one call of `values` are read until two passes agree.
async fn fetch(client: &Client, paths: &[String]) -> Result<ByPath, Error> {
    let mut values = ByPath::new();
    for _ in 0..if paths.len() > 1 { PASSES_MAX } else { 1 } {
        let before = std::mem::take(&mut values);
        for path in paths {
            let hint = permit_hint(path);
            let value =
                client.value_at(path, None).await.map_err(|error| explain_refusal(error, hint))?;
            values.insert(path.clone(), value);
        }
        if before == values {
            break;
        }
    }
    Ok(values)
}

/// Returns once a value differs from `known`, even if it has changed before this call.
async fn changed(client: &Client, known: &ByPath) -> Result<(), Error> {
    let mut watches = tokio::task::JoinSet::new();
    for (path, value) in known.clone() {
        let client = client.clone();
        watches.spawn(async move {
            let watched = client.config_watch(&path, &value.unwrap_or_default()).await;
            watched.map_err(|error| explain_refusal(error, permit_hint(&path)))
        });
    }
    match watches.join_next().await {
        Some(ended) => ended.map_or(Ok(()), |watched| watched.map(drop)),
        None => std::future::pending().await,
    }
}

fn hashes(value: &Value, pointer: &str) -> Hashes {
    let below = |key: &str, child| hashes(child, &format!("{pointer}/{}", escape(key)));
    match value {
        _ if is_hidden_secret(value) => vec![(pointer.to_owned(), value.clone())],
        Value::Object(map) => map.iter().flat_map(|(key, child)| below(key, child)).collect(),
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(at, child)| below(&at.to_string(), child)).collect()
        }
        _ => Vec::new(),
    }
}

impl Secrets {
    pub async fn reveal(
        &mut self,
        client: &Client,
        snapshot: &mut Snapshot,
    ) -> Result<Reading, CliError> {
        if let Some(reading) = snapshot.reveal(client).await? {
            return Ok(reading);
        }
        let mut values = snapshot.masked.clone();
        for (path, value) in values.iter_mut().filter(|(path, _)| path.starts_with("app")) {
            let Some(value) = value else { continue };
            let wanted = hashes(value, "");
            if !wanted.is_empty() && self.0.get(path).is_none_or(|(known, _)| *known != wanted) {
                let hint = format!("{path} has a secret, so the permit needs `reveal: true`");
                let plain =
                    client.config_reveal(path).await.map_err(|it| explain_refusal(it, hint))?;
                if hashes(&client.value_at(path, None).await?.unwrap_or_default(), "") != wanted {
                    let message = format!("a secret in {path} has changed while it was read");
                    return Err(CliError::Failed { message, hint: Some("try again".to_owned()) });
                }
                self.0.insert(path.clone(), (wanted.clone(), plain));
            }
            for (pointer, _) in &wanted {
                if let Some((place, plain)) =
                    value.pointer_mut(pointer).zip(self.0[path].1.pointer(pointer))
                {
                    place.clone_from(plain);
                }
            }
        }
        let masked = snapshot.masked.clone();
        Ok(Reading { masked, plain: values, origin: snapshot.origin(), is_cached: false })
    }
}

/// The variables of a text.
pub(super) fn variables(node: &Value, values: &ByPath) -> Value {
    let mut all = json!({"node": node});
    for (path, value) in values.iter().filter_map(|(path, it)| Some((path, it.as_ref()?))) {
        let names = path.split('/').map(unescape);
        *names.fold(&mut all, |parent, name| &mut parent[&*name]) = value.clone();
    }
    all
}
