//! Client methods that read configuration values with their secrets in plain text, and that wait
//! until a configuration value changes or has reached the nodes' files.

use crate::async_client::Client;
use crate::error::Error;
use crate::event_stream::POLL;
use crate::start_options::StartOptions;
use serde_json::{Value, json};
use tiebeam_proto::outcome::UNFINISHED;
use tiebeam_proto::{ResultObject, canonical};

impl Client {
    /// Fetches the configuration value at `path`, with the secrets below `app` in plain text.
    ///
    /// # Errors
    /// The errors of [`Client::run`].
    pub async fn config_reveal(&self, path: &str) -> Result<Value, Error> {
        self.read_config(json!({"path": path, "reveal": true})).await
    }

    /// The output of `config_get` with these parameters.
    pub(crate) async fn read_config(&self, params: Value) -> Result<Value, Error> {
        let options = StartOptions::default();
        loop {
            // The plaintext secrets appear only in the direct response to `job_exec`, not in the
            // stored result. If the job does not finish in time, run it again instead of fetching
            // its result.
            let result = self.exec_within("config_get", params.clone(), &options, POLL).await?;
            match result.result_code {
                0 => return Ok(result.result_output.unwrap_or_default()),
                UNFINISHED => {}
                _ => return Err(Error::Job(Box::new(result))),
            }
        }
    }

    /// Waits for the rollouts of the templates that the change of the job `job_id` concerns.
    ///
    /// # Errors
    /// [`Error::Job`] if a rollout has failed, and the other errors of [`Client::run`].
    pub async fn wait_for_rollouts(&self, job_id: &str) -> Result<ResultObject, Error> {
        self.run("template_wait", json!({"job_id": job_id}), &StartOptions::default()).await
    }

    /// Waits until the value at `path` differs from `known`, and returns it. An absent value is
    /// `null`, and a secret is represented by its digest. Dropping the future ends the wait.
    ///
    /// # Errors
    /// The errors of [`Client::run`].
    pub async fn config_watch(&self, path: &str, known: &Value) -> Result<Value, Error> {
        let mut digest = json!(canonical::hex(&canonical::digest(known)));
        loop {
            let call = json!([{"path": path, "known": digest}, POLL.as_secs()]);
            let answer = self.call_long_poll("events", call, true, POLL).await?;
            if let Some(value) = answer[0].get("value").filter(|value| *value != known) {
                return Ok(value.clone());
            }
            digest = answer[0]["digest"].clone();
        }
    }
}
