//! Reads, writes and watches the configuration as serde types.

use crate::{Client, Error, ResultObject, StartOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::marker::PhantomData;
use tiebeam_proto::FailureCause;
use tiebeam_proto::phrases::NOTHING_AT;

/// Follows the value at one path. See [`Client::watch`].
#[derive(Debug)]
pub struct Watch<T> {
    client: Client,
    path: String,
    known: Option<Value>,
    of: PhantomData<fn() -> T>,
}

pub(crate) fn type_error<T>(of: &str) -> impl FnOnce(serde_json::Error) -> Error {
    move |error| Error::Type {
        of: of.to_owned(),
        wanted: std::any::type_name::<T>(),
        source: error.into(),
    }
}

fn is_absent(error: &Error) -> bool {
    let Error::Job(result) = error else { return false };
    // A cluster with a node of 0.2.0 names no cause.
    let by_words = || result.result_desc.starts_with(NOTHING_AT);
    result.result_cause.map_or_else(by_words, |it| it == FailureCause::Absent)
}

impl Client {
    /// Runs a job as [`Client::run`] does, and returns its output.
    ///
    /// # Errors
    /// As [`Client::run`], and [`Error::Type`].
    pub async fn output<T: DeserializeOwned>(
        &self,
        job: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<T, Error> {
        let output = self.run(job, params, options).await?.result_output;
        serde_json::from_value(output.unwrap_or_default()).map_err(type_error::<T>(job))
    }

    /// Reads the value at `path`, and leaves no record. An absent value is `None` for an `Option`.
    ///
    /// # Errors
    /// [`Error::Job`] for an absent value that `T` cannot hold, and [`Error::Type`].
    pub async fn config_get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        match self.output("config_get", json!({"path": path}), &StartOptions::volatile()).await {
            Err(error) if is_absent(&error) => T::deserialize(Value::Null).map_err(|_| error),
            value => serde_json::from_value(value?).map_err(type_error::<T>(path)),
        }
    }

    /// The present value at `path`, or that of a revision. Only an absent one is `None`.
    #[cfg(feature = "cli")]
    pub(crate) async fn value_at(
        &self,
        path: &str,
        revision: Option<u64>,
    ) -> Result<Option<Value>, Error> {
        let mut params = json!({"path": path});
        if let Some(revision) = revision {
            params["revision"] = revision.into();
        }
        match self.output("config_get", params, &StartOptions::volatile()).await {
            Err(error) if is_absent(&error) => Ok(None),
            value => value.map(Some),
        }
    }

    /// Replaces the value at a path below `app`. List a new secret in [`StartOptions::secrets`].
    ///
    /// # Errors
    /// As [`Client::run`], and [`Error::Type`] for a value that is no JSON.
    pub async fn config_set<T: Serialize>(
        &self,
        path: &str,
        value: T,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        let value = serde_json::to_value(value).map_err(type_error::<T>(path))?;
        self.run("config_set", json!({"path": path, "value": value}), options).await
    }

    /// Merges a map into the value at `path`. A `null` deletes its key.
    ///
    /// # Errors
    /// As [`Client::config_set`].
    pub async fn config_merge<T: Serialize>(
        &self,
        path: &str,
        value: T,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        let value = serde_json::to_value(value).map_err(type_error::<T>(path))?;
        self.run("config_merge", json!({"path": path, "value": value}), options).await
    }

    /// Deletes the value at `path`, with all below it.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub async fn config_delete(
        &self,
        path: &str,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        self.run("config_delete", json!({"path": path}), options).await
    }

    /// Follows the value at `path`. Use an `Option` if it may be absent.
    pub fn watch<T: DeserializeOwned>(&self, path: &str) -> Watch<T> {
        Watch { client: self.clone(), path: path.to_owned(), known: None, of: PhantomData }
    }
}

impl<T: DeserializeOwned> Watch<T> {
    /// Returns the present value at first, and then waits until it differs. Dropping the future
    /// loses nothing.
    ///
    /// # Errors
    /// As [`Client::config_watch`]. After [`Error::Type`], the next call waits for another value.
    pub async fn next(&mut self) -> Result<T, Error> {
        let value = match &self.known {
            None => self.client.config_get(&self.path).await?,
            Some(known) => self.client.config_watch(&self.path, known).await?,
        };
        T::deserialize(&*self.known.insert(value)).map_err(type_error::<T>(&self.path))
    }
}
