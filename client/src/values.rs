//! Reads and follows several paths at one revision, on any node.

use crate::config_values::type_error;
use crate::event_stream::POLL;
use crate::{Client, Error, ErrorCode, Outcome, ResultObject, StartOptions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tiebeam_proto::canonical;
use tiebeam_proto::layers::Merged;
use tiebeam_proto::record::has_hidden_secret;
use tiebeam_proto::rollout::Origin;

pub(crate) const METHOD: &str = "values";
const UPDATE_ATTEMPTS_MAX: u32 = 100;
const UPDATE_PAUSE_STEP: Duration = Duration::from_millis(20);

/// The values at several paths, all of one revision. See [`Client::values`].
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Values {
    /// The revision of the whole configuration.
    pub revision: u64,
    /// Whether a node has answered without a majority, so that the values may be old.
    pub stale: bool,
    /// The paths as they were asked for.
    pub paths: BTreeMap<String, ValueEntry>,
    /// The cluster's id, which a restore keeps.
    pub cluster: Option<String>,
    /// The cluster's incarnation, which each restore or recovery raises.
    #[serde(default)]
    pub incarnation: u32,
    /// The time of the last restore or recovery. Two restores of one backup differ only in this.
    pub restored: Option<tiebeam_proto::time::Time>,
    /// The revision of this incarnation's last `template_release`.
    pub released: Option<u64>,
    /// The revision of the last `template_release` with `retry`.
    pub retried: Option<u64>,
    /// Whether a server that takes turns must keep its files for now.
    #[serde(default)]
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only a watcher reports"))]
    pub(crate) must_wait: bool,
    #[serde(skip)]
    allows_stale: bool,
    #[serde(skip)]
    pub(crate) reveals: bool,
}

/// One path of [`Values`].
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct ValueEntry {
    /// The revision of the last change at or below the path, or 0 if the path is absent.
    pub revision: u64,
    /// `None` if the path is absent. A secret is represented by its hash.
    #[serde(default, deserialize_with = "some_even_if_null")]
    pub value: Option<Value>,
    digest: String,
    /// The hashes of the secrets that `value` has in clear, by JSON pointer.
    #[serde(default)]
    hashes: BTreeMap<String, Value>,
}

impl ValueEntry {
    fn masked(&self) -> Option<Value> {
        let mut value = self.value.clone()?;
        for (pointer, hash) in &self.hashes {
            value.pointer_mut(pointer).into_iter().for_each(|place| place.clone_from(hash));
        }
        Some(value)
    }
}

/// The value at each path. `None` if there is nothing.
pub(crate) type ByPath = BTreeMap<String, Option<Value>>;

/// Values that are ready for use.
pub(crate) struct Reading {
    /// With hashes in place of secrets.
    pub masked: ByPath,
    /// The same values, with the secrets below `app` in clear if they were revealed.
    pub plain: ByPath,
    pub origin: Option<Origin>,
    pub is_cached: bool,
}

impl Reading {
    /// The value at a path, with its hashes and as it is shown.
    pub fn both(&self, path: &str) -> Option<[&Value; 2]> {
        Some([self.masked.get(path)?.as_ref()?, self.plain.get(path)?.as_ref()?])
    }

    /// `None` if all paths are absent.
    pub fn merged(&self, paths: &[String]) -> Option<Merged<'_>> {
        Merged::of(paths.iter().map(|path| self.both(path)))
    }

    pub fn missing_path(&self) -> Option<&str> {
        self.masked.iter().find(|(_, value)| value.is_none()).map(|(path, _)| path.as_str())
    }
}

fn some_even_if_null<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(input).map(Some)
}

pub(crate) fn random_part_of(whole: Duration) -> Duration {
    let random = uuid::Uuid::now_v7().as_u128() as u16;
    whole.mul_f64(f64::from(random) / f64::from(u16::MAX))
}

impl Values {
    /// The value at one of the paths that were read. An absent one is `None` for an `Option`.
    ///
    /// # Errors
    /// [`Error::Type`], also for a path that was not read.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let entry = self.paths.get(path);
        let entry = entry.ok_or_else(|| serde::de::Error::custom("this path was not read"));
        let value = entry.and_then(|it| T::deserialize(it.value.as_ref().unwrap_or(&Value::Null)));
        value.map_err(type_error::<T>(path))
    }

    pub(crate) fn origin(&self) -> Origin {
        let Values { incarnation, restored, revision, released, retried, .. } = *self;
        let digest = self.cluster.as_ref().map(|id| canonical::digest(&json!(id)));
        let cluster = digest.and_then(|it| it.first_chunk().copied()).map(u64::from_be_bytes);
        Origin { cluster, incarnation, restored, revision, released, retried }
    }

    pub(crate) fn masked(&self) -> ByPath {
        self.paths.iter().map(|(path, entry)| (path.clone(), entry.masked())).collect()
    }

    pub(crate) fn to_reading(&self) -> Reading {
        let plain = self.paths.iter().map(|(path, it)| (path.clone(), it.value.clone())).collect();
        Reading { masked: self.masked(), plain, origin: Some(self.origin()), is_cached: false }
    }

    /// Whether a secret that could be revealed is there only as its hash.
    pub(crate) fn hides_secret(&self) -> bool {
        let revealable = self.paths.iter().filter(|(path, _)| path.starts_with("app"));
        let mut unopened = revealable.filter(|(_, entry)| entry.hashes.is_empty());
        unopened.any(|(_, entry)| entry.value.as_ref().is_some_and(has_hidden_secret))
    }

    /// Forgets the secrets, and asks for none any more.
    #[cfg(feature = "cli")]
    pub(crate) fn conceal(&mut self) {
        self.reveals = false;
        for entry in self.paths.values_mut() {
            entry.value = entry.masked();
            entry.hashes.clear();
        }
    }

    pub(crate) fn digests(&self) -> BTreeMap<&str, &str> {
        self.paths.iter().map(|(path, entry)| (path.as_str(), entry.digest.as_str())).collect()
    }
}

impl Client {
    pub(crate) async fn call_values(&self, query: Value, wait: Duration) -> Result<Values, Error> {
        let mut nodes_left = self.caller.roster.reader_order().len();
        let answer = loop {
            match self.call_long_poll(METHOD, json!([query, wait.as_secs()]), true, wait).await {
                Err(error) if nodes_left > 1 && error.code() == Some(ErrorCode::TooBusy) => {
                    nodes_left -= 1
                }
                answer => break answer?,
            }
        };
        let values: Values =
            serde_json::from_value(answer).map_err(type_error::<Values>(METHOD))?;
        Ok(Values {
            allows_stale: query["stale"] == true,
            reveals: query["reveal"] == true,
            ..values
        })
    }

    /// Reads several paths at one revision, which has every change that was acknowledged before.
    /// Any node answers, and keeps no record.
    ///
    /// # Errors
    /// As [`Client::call`]. A bad or forbidden path fails the whole call.
    pub async fn values(&self, paths: &[&str]) -> Result<Values, Error> {
        self.call_values(json!({"paths": paths}), Duration::ZERO).await
    }

    /// As [`Client::values`], but a node without a master answers too. Such an answer is skipped if
    /// this client has seen a higher revision.
    ///
    /// # Errors
    /// As [`Client::values`].
    pub async fn values_or_stale(&self, paths: &[&str]) -> Result<Values, Error> {
        self.call_values(json!({"paths": paths, "stale": true}), Duration::ZERO).await
    }

    /// Waits until one of the `known` values differs, and returns all of them. Only the changed
    /// ones are transferred. Dropping the future loses nothing.
    ///
    /// # Errors
    /// As [`Client::values`].
    pub async fn next_values(&self, known: &Values) -> Result<Values, Error> {
        loop {
            let values = self.poll_values(known, POLL, None).await?;
            if values.digests() != known.digests() {
                return Ok(values);
            }
        }
    }

    pub(crate) async fn poll_values(
        &self,
        known: &Values,
        wait: Duration,
        report: Option<Value>,
    ) -> Result<Values, Error> {
        let paths = Vec::from_iter(known.paths.keys());
        let mut query =
            json!({"paths": paths, "known": known.digests(), "stale": known.allows_stale});
        if known.reveals {
            query["reveal"] = true.into();
        }
        if let Some(report) = report {
            query["report"] = report;
        }
        let mut values = self.call_values(query, wait).await?;
        for (path, entry) in &mut values.paths {
            if let Some(old) = known.paths.get(path).filter(|old| old.digest == entry.digest) {
                entry.value.clone_from(&old.value);
                entry.hashes.clone_from(&old.hashes);
            }
        }
        Ok(values)
    }

    /// Replaces the value at `path` by `function` of it, and loses no concurrent change. After
    /// a conflict it reads again and repeats, up to 100 times. Each attempt is a job of its own, so
    /// a `request_id` in `options` is not used. Use an `Option` if the value may be absent.
    ///
    /// # Errors
    /// As [`Client::values`] and [`Client::config_set`].
    pub async fn config_update<T: DeserializeOwned, U: Serialize>(
        &self,
        path: &str,
        mut function: impl FnMut(T) -> U,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        let options = StartOptions { request_id: None, ..options.clone() };
        let mut attempts = 0;
        loop {
            let old = self.values(&[path]).await?;
            let value =
                serde_json::to_value(function(old.get(path)?)).map_err(type_error::<U>(path))?;
            let revision = old.paths.get(path).map_or(0, |entry| entry.revision);
            let params = json!({"path": path, "value": value, "expect_revision": revision});
            attempts += 1;
            match self.run("config_set", params, &options).await {
                Err(Error::Job(result))
                    if result.result_code == Outcome::Conflict.code()
                        && attempts < UPDATE_ATTEMPTS_MAX => {}
                ended => return ended,
            }
            tokio::time::sleep(random_part_of(UPDATE_PAUSE_STEP * attempts)).await;
        }
    }
}
