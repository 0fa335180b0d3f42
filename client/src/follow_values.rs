//! Follows the merged values of several paths, through the loss of nodes and of the whole cluster.

use crate::config_values::type_error;
use crate::event_stream::POLL;
use crate::values::{Reading, random_part_of};
use crate::values_cache::{Cache, is_outage, is_refusal};
use crate::{Client, Error, RpcError, Values};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::marker::PhantomData;
use std::path::PathBuf;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The options of [`Client::follow_values`].
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// Gives the secrets in clear. Otherwise each one is represented by its hash.
    pub reveal: bool,
    /// A file that keeps the values, with their secrets, for a start while the cluster is off.
    pub cache: Option<PathBuf>,
    /// Gets each reason why the last values stay. By default it prints to standard error.
    pub warn: fn(&str),
}

impl Default for FollowOptions {
    fn default() -> FollowOptions {
        let warn = |text: &str| {
            use std::io::Write;
            let _ = writeln!(std::io::stderr(), "tiebeam: {text}");
        };
        FollowOptions { reveal: false, cache: None, warn }
    }
}

/// The merged values of some paths, and then each change. See [`Client::follow_values`].
pub struct ValueStream<T> {
    client: Client,
    paths: Vec<String>,
    options: FollowOptions,
    known: Option<Values>,
    given: Option<Value>,
    warned: Option<String>,
    kind: PhantomData<fn() -> T>,
}

impl<T> std::fmt::Debug for ValueStream<T> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ValueStream").field("paths", &self.paths).finish_non_exhaustive()
    }
}

impl Client {
    /// Follows several paths, which are read at one revision and merged: a later path wins, maps
    /// merge, and null removes a key.
    pub fn follow_values<T>(&self, paths: &[&str], options: &FollowOptions) -> ValueStream<T> {
        ValueStream {
            client: self.clone(),
            paths: paths.iter().map(|path| (*path).to_owned()).collect(),
            options: options.clone(),
            known: None,
            given: None,
            warned: None,
            kind: PhantomData,
        }
    }
}

impl<T: DeserializeOwned> ValueStream<T> {
    async fn read(&mut self) -> Result<Reading, Error> {
        let reveal = self.options.reveal;
        let mut values = match &self.known {
            Some(known) => self.client.poll_values(known, POLL, None).await?,
            None => {
                let mut query = json!({"paths": self.paths, "stale": true});
                reveal.then(|| query["reveal"] = true.into());
                self.client.call_values(query, Duration::ZERO).await?
            }
        };
        if reveal && values.stale && values.hides_secret() {
            // A node without a master reveals nothing, but another node may have one.
            let query = json!({"paths": self.paths, "reveal": true});
            values = self.client.call_values(query, Duration::ZERO).await?;
        }
        Ok(self.known.insert(values).to_reading())
    }

    /// Returns `None` if the caller has these values already.
    fn take(&mut self, reading: &Reading, cache: &Cache<'_>) -> Result<Option<T>, Error> {
        if let Some(path) = reading.missing_path() {
            cache.discard();
            return Err(Error::Rpc(RpcError::absent("paths", path)));
        }
        let merged = reading.merged(&self.paths).map(|it| it.to_value());
        if merged == self.given {
            // A missing path may have discarded the cache meanwhile.
            if self.warned.is_some() {
                cache.store(reading);
            }
            return Ok(None);
        }
        let typed = T::deserialize(merged.as_ref().unwrap_or(&Value::Null));
        let typed = typed.map_err(type_error::<T>(&self.paths.join(", ")))?;
        cache.store(reading);
        self.given = merged;
        Ok(Some(typed))
    }

    /// Returns the present values at the first call, and later waits until they differ. An outage,
    /// a missing path or a value of another type then only gives a warning. Dropping the future
    /// loses nothing.
    ///
    /// # Errors
    /// The login or its right is gone. At the first call also: a path is missing, the values are no
    /// `T`, or neither the cluster nor the cache has them.
    pub async fn next(&mut self) -> Result<T, Error> {
        let FollowOptions { cache: file, warn, reveal } = self.options.clone();
        let cache = Cache { file: file.as_deref(), warn, needs_secrets: reveal };
        loop {
            let is_first = self.given.is_none();
            let read = if is_first {
                self.known = None;
                let (client, paths) = (self.client.clone(), self.paths.clone());
                cache.or_cached(&client, &paths, self.read(), |error| Some(error)).await
            } else {
                self.read().await
            };
            let error = match read.and_then(|reading| self.take(&reading, &cache)) {
                Ok(taken) => {
                    self.warned = None;
                    match taken {
                        Some(values) => return Ok(values),
                        None => continue,
                    }
                }
                Err(error) => error,
            };
            if is_refusal(&error) {
                cache.discard();
            }
            if is_first || is_refusal(&error) {
                return Err(error);
            }
            let text = format!("the last values stay: {}", tiebeam_proto::report::chain(&error));
            let cause = if is_outage(&error) { String::new() } else { text.clone() };
            if self.warned.replace(cause.clone()) != Some(cause) {
                warn(&text);
            }
            tokio::time::sleep(RETRY_PAUSE / 2 + random_part_of(RETRY_PAUSE / 2)).await;
        }
    }
}
