//! The client without `async`: each call runs on a small runtime of the client's own.
//!
//! Do not use it inside an async runtime, because tokio panics when a runtime is blocked. Use
//! [`crate::Client`] there.

use crate::async_client::{Cancelled, Health, Login, OutputPiece};
use crate::error::Error;
use crate::event_stream::{Event, EventFilter, EventStream};
use crate::exec_result::ExecResult;
use crate::history_pages::{HistoryPage, HistoryPages};
use crate::job_description::JobDescription;
use crate::job_search::{JobFilter, JobSummary};
use crate::secret::Secret;
use crate::start_options::StartOptions;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::ResultObject;
use tokio::runtime::Runtime;

/// A blocking client of one cluster. Each method wraps the method of the same name on
/// [`crate::Client`] and returns the same errors.
#[derive(Clone, Debug)]
pub struct Client {
    inner: crate::Client,
    runtime: Arc<Runtime>,
}

/// An endless, blocking iterator over events.
#[derive(Debug)]
pub struct Events {
    stream: EventStream,
    runtime: Arc<Runtime>,
}

/// A blocking iterator over pages of the history.
#[derive(Debug)]
pub struct Pages {
    pages: HistoryPages,
    runtime: Arc<Runtime>,
}

/// A lock that is held: see [`crate::Lock`]. A thread renews it.
#[derive(Debug)]
pub struct Lock {
    inner: crate::Lock,
    runtime: Arc<Runtime>,
    /// Its drop ends the thread.
    _driver: tokio::sync::oneshot::Sender<()>,
}

impl Lock {
    /// See [`crate::Lock::fence`].
    pub fn fence(&self) -> u64 {
        self.inner.fence()
    }

    /// See [`crate::Lock::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.inner.is_lost()
    }

    /// See [`crate::Lock::release`].
    pub fn release(self) -> Result<(), Error> {
        self.runtime.block_on(self.inner.release())
    }
}

impl Client {
    /// Wraps an async client.
    ///
    /// # Errors
    /// The runtime cannot be made (no file descriptors left).
    pub fn new(inner: crate::Client) -> std::io::Result<Client> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Client { inner, runtime: Arc::new(runtime) })
    }

    /// See [`crate::Client::from_environment`].
    pub fn from_environment() -> Result<Client, Error> {
        Client::new(crate::Client::from_environment()?).map_err(|error| Error::Settings {
            message: format!("cannot start a runtime: {error}"),
            hint: None,
        })
    }

    /// The wrapped async client.
    pub fn inner(&self) -> &crate::Client {
        &self.inner
    }

    fn block_on<F: Future>(&self, call: F) -> F::Output {
        self.runtime.block_on(call)
    }

    /// See [`crate::Client::lock`].
    pub fn lock(&self, name: &str, options: &crate::LockOptions) -> Result<Lock, Error> {
        let inner = self.block_on(self.inner.lock(name, options))?;
        let ((_driver, dropped), runtime) = (tokio::sync::oneshot::channel(), self.runtime.clone());
        std::thread::spawn(move || runtime.block_on(dropped));
        Ok(Lock { inner, runtime: self.runtime.clone(), _driver })
    }

    /// See [`crate::Client::call`].
    pub fn call(&self, method: &str, params: Value, repeatable: bool) -> Result<Value, Error> {
        self.block_on(self.inner.call(method, params, repeatable))
    }

    #[cfg(feature = "cli")]
    pub(crate) fn value_at(
        &self,
        path: &str,
        revision: Option<u64>,
    ) -> Result<Option<Value>, Error> {
        self.block_on(self.inner.value_at(path, revision))
    }

    /// See [`crate::Client::upload`].
    pub fn upload<'a>(
        &self,
        from: &std::path::Path,
        to: impl Into<crate::Destination<'a>>,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        self.block_on(self.inner.upload(from, to, progress))
    }

    /// See [`crate::Client::upload_stream`].
    pub fn upload_stream<'a>(
        &self,
        from: std::fs::File,
        to: impl Into<crate::Destination<'a>>,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        self.block_on(self.inner.upload_stream(from, to, progress))
    }

    /// See [`crate::Client::download`].
    pub fn download(
        &self,
        from: &str,
        to: &mut impl std::io::Write,
        progress: impl Fn(u64, Option<u64>),
    ) -> Result<u64, Error> {
        self.block_on(self.inner.download(from, to, progress))
    }

    /// See [`crate::Client::batch`].
    pub fn batch(&self, calls: &[(&str, Value)]) -> Result<Vec<Result<Value, Error>>, Error> {
        self.block_on(self.inner.batch(calls))
    }

    /// See [`crate::Client::job_list`].
    pub fn job_list(&self) -> Result<Vec<String>, Error> {
        self.block_on(self.inner.job_list())
    }

    /// See [`crate::Client::config_reveal`].
    pub fn config_reveal(&self, path: &str) -> Result<Value, Error> {
        self.block_on(self.inner.config_reveal(path))
    }

    #[cfg(feature = "cli")]
    pub(crate) fn read_config(&self, params: Value) -> Result<Value, Error> {
        self.block_on(self.inner.read_config(params))
    }

    /// See [`crate::Client::wait_for_rollouts`].
    pub fn wait_for_rollouts(&self, job_id: &str) -> Result<ResultObject, Error> {
        self.block_on(self.inner.wait_for_rollouts(job_id))
    }

    /// See [`crate::Client::output`].
    pub fn output<T: DeserializeOwned>(
        &self,
        job: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<T, Error> {
        self.block_on(self.inner.output(job, params, options))
    }

    /// See [`crate::Client::config_get`].
    pub fn config_get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.block_on(self.inner.config_get(path))
    }

    /// See [`crate::Client::config_set`].
    pub fn config_set(
        &self,
        path: &str,
        value: impl Serialize,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        self.block_on(self.inner.config_set(path, value, options))
    }

    /// See [`crate::Client::config_merge`].
    pub fn config_merge(
        &self,
        path: &str,
        value: impl Serialize,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        self.block_on(self.inner.config_merge(path, value, options))
    }

    /// See [`crate::Client::config_delete`].
    pub fn config_delete(&self, path: &str, options: &StartOptions) -> Result<ResultObject, Error> {
        self.block_on(self.inner.config_delete(path, options))
    }

    /// See [`crate::Client::values`].
    pub fn values(&self, paths: &[&str]) -> Result<crate::Values, Error> {
        self.block_on(self.inner.values(paths))
    }

    /// See [`crate::Client::values_or_stale`].
    pub fn values_or_stale(&self, paths: &[&str]) -> Result<crate::Values, Error> {
        self.block_on(self.inner.values_or_stale(paths))
    }

    /// See [`crate::Client::follow_values`] and [`crate::ValueStream::next`].
    pub fn follow_values<T: DeserializeOwned>(
        &self,
        paths: &[&str],
        options: &crate::FollowOptions,
    ) -> impl Iterator<Item = Result<T, Error>> + use<T> {
        let mut stream = self.inner.follow_values(paths, options);
        let runtime = self.runtime.clone();
        std::iter::repeat_with(move || runtime.block_on(stream.next()))
    }

    /// See [`crate::Client::next_values`].
    pub fn next_values(&self, known: &crate::Values) -> Result<crate::Values, Error> {
        self.block_on(self.inner.next_values(known))
    }

    /// See [`crate::Client::config_update`].
    pub fn config_update<T: DeserializeOwned, U: Serialize>(
        &self,
        path: &str,
        function: impl FnMut(T) -> U,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        self.block_on(self.inner.config_update(path, function, options))
    }

    /// See [`crate::Client::job_history`].
    pub fn job_history(&self, filter: JobFilter, limit: usize) -> Result<Vec<JobSummary>, Error> {
        self.block_on(self.inner.job_history(filter, limit))
    }

    /// See [`crate::Client::watch`]. The iterator never ends.
    pub fn watch<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> impl Iterator<Item = Result<T, Error>> + use<T> {
        let mut watch = self.inner.watch(path);
        let runtime = self.runtime.clone();
        std::iter::repeat_with(move || runtime.block_on(watch.next()))
    }

    /// See [`crate::Client::config_watch`].
    pub fn config_watch(&self, path: &str, known: &Value) -> Result<Value, Error> {
        self.block_on(self.inner.config_watch(path, known))
    }

    /// See [`crate::Client::job_help`].
    pub fn job_help(&self, name: &str) -> Result<String, Error> {
        self.block_on(self.inner.job_help(name))
    }

    /// See [`crate::Client::job_desc`].
    pub fn job_desc(&self, name: &str) -> Result<JobDescription, Error> {
        self.block_on(self.inner.job_desc(name))
    }

    /// See [`crate::Client::job_descs`].
    pub fn job_descs(&self, names: &[String]) -> Result<Vec<JobDescription>, Error> {
        self.block_on(self.inner.job_descs(names))
    }

    /// See [`crate::Client::start`].
    pub fn start(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<String, Error> {
        self.block_on(self.inner.start(name, params, options))
    }

    /// See [`crate::Client::exec`].
    pub fn exec(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<ExecResult, Error> {
        self.block_on(self.inner.exec(name, params, options))
    }

    /// See [`crate::Client::exec_within`].
    pub fn exec_within(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
        wait: Duration,
    ) -> Result<ResultObject, Error> {
        self.block_on(self.inner.exec_within(name, params, options, wait))
    }

    /// See [`crate::Client::run`].
    pub fn run(
        &self,
        name: &str,
        params: Value,
        options: &StartOptions,
    ) -> Result<ResultObject, Error> {
        self.block_on(self.inner.run(name, params, options))
    }

    /// See [`crate::Client::wait`].
    pub fn wait(&self, job: &str, within: Option<Duration>) -> Result<bool, Error> {
        self.block_on(self.inner.wait(job, within))
    }

    /// See [`crate::Client::finished`].
    pub fn finished(&self, job: &str) -> Result<bool, Error> {
        self.block_on(self.inner.finished(job))
    }

    /// See [`crate::Client::result`].
    pub fn result(&self, job: &str) -> Result<ResultObject, Error> {
        self.block_on(self.inner.result(job))
    }

    /// See [`crate::Client::info`].
    pub fn info(&self, job: &str) -> Result<Value, Error> {
        self.block_on(self.inner.info(job))
    }

    /// See [`crate::Client::file`].
    pub fn file(&self, job: &str) -> Result<String, Error> {
        self.block_on(self.inner.file(job))
    }

    /// See [`crate::Client::command_output`].
    pub fn command_output(&self, job: &str, command: &str) -> Result<String, Error> {
        self.block_on(self.inner.command_output(job, command))
    }

    /// See [`crate::Client::output_piece`].
    pub fn output_piece(&self, job: &str, command: &str, from: u64) -> Result<OutputPiece, Error> {
        self.block_on(self.inner.output_piece(job, command, from))
    }

    /// See [`crate::Client::cancel`].
    pub fn cancel(&self, job: &str) -> Result<Cancelled, Error> {
        self.block_on(self.inner.cancel(job))
    }

    /// See [`crate::Client::history`].
    pub fn history(&self, filter: &Map<String, Value>) -> Result<HistoryPage, Error> {
        self.block_on(self.inner.history(filter))
    }

    /// See [`crate::Client::history_export`].
    pub fn history_export(&self, filter: &Map<String, Value>) -> Result<crate::ExportPage, Error> {
        self.block_on(self.inner.history_export(filter))
    }

    /// See [`crate::Client::history_counts`].
    pub fn history_counts(
        &self,
        keys: &[&str],
        filter: &Map<String, Value>,
    ) -> Result<crate::HistoryCounts, Error> {
        self.block_on(self.inner.history_counts(keys, filter))
    }

    /// See [`crate::Client::history_pages`].
    pub fn history_pages(&self, filter: Map<String, Value>) -> Pages {
        Pages { pages: self.inner.history_pages(filter), runtime: self.runtime.clone() }
    }

    /// See [`crate::Client::event_cursor`].
    pub fn event_cursor(&self) -> Result<String, Error> {
        self.block_on(self.inner.event_cursor())
    }

    /// See [`crate::Client::events`].
    pub fn events(&self, filter: EventFilter) -> Events {
        Events { stream: self.inner.events(filter), runtime: self.runtime.clone() }
    }

    /// See [`crate::Client::login`].
    pub fn login(
        &self,
        user: &str,
        password: &Secret,
        lifetime: Option<Duration>,
    ) -> Result<Login, Error> {
        self.block_on(self.inner.login(user, password, lifetime))
    }

    /// See [`crate::Client::login_with_code`].
    pub fn login_with_code(
        &self,
        login: (&str, &Secret),
        lifetime: Option<Duration>,
        code: &str,
        secret: Option<&str>,
    ) -> Result<Login, Error> {
        self.block_on(self.inner.login_with_code(login, lifetime, code, secret))
    }

    /// See [`crate::Client::logout`].
    pub fn logout(&self, token: &Secret) -> Result<(), Error> {
        self.block_on(self.inner.logout(token))
    }

    /// See [`crate::Client::state`].
    pub fn state(&self) -> Result<Value, Error> {
        self.block_on(self.inner.state())
    }

    /// See [`crate::Client::health`].
    pub fn health(&self) -> Vec<(String, Result<Health, Error>)> {
        self.block_on(self.inner.health())
    }
}

impl Iterator for Events {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.runtime.block_on(self.stream.next()))
    }
}

impl Iterator for Pages {
    type Item = Result<HistoryPage, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.runtime.block_on(self.pages.next()).transpose()
    }
}
