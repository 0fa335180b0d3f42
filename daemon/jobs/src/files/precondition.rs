//! Makes the change of a file depend on its present content, as in RFC 9110, section 13.1.

use super::shared_params::path_param;
use crate::framework::params::params;
use crate::{JobError, Run};
use serde::Serialize;
use tiebeam_core::State;
use tiebeam_core::job::declaration::{Param, ParamType, Redaction};

// A record hides both parameters, because a short file could be guessed from its hash.
pub(super) const IF_MATCH: Param = Param::optional(
    "if_match",
    ParamType::Line,
    "end in `conflict` unless the file has this SHA-256; `*` is any file",
)
.with_secrecy(Redaction::Secret);
pub(super) const IF_NONE_MATCH: Param = Param::optional(
    "if_none_match",
    ParamType::Line,
    "end in `conflict` if the file has this SHA-256; `*` is any file",
)
.with_secrecy(Redaction::Secret);

params! { struct Args<'a> {
    if_match: Option<&'a str> = IF_MATCH;
    if_none_match: Option<&'a str> = IF_NONE_MATCH;
}}

/// Each member is `*`, or a list of entity tags.
#[derive(Clone, Debug, Serialize)]
pub struct FilePrecondition {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_none_match: Option<String>,
}

impl FilePrecondition {
    /// Checks the file at `path`.
    ///
    /// # Errors
    /// The reason why the file must stay as it is.
    pub fn check(&self, state: &State, path: &str) -> Result<(), String> {
        let present = state.files.get(path).map(|file| file.content().sha256.to_string());
        let has_one_of = |tags: &str| {
            let mut tags = tags.split(',').map(|tag| tag.trim().trim_matches('"'));
            present.as_ref().is_some_and(|present| tags.any(|tag| tag == "*" || tag == present))
        };
        if self.if_match.as_ref().is_some_and(|tags| !has_one_of(tags)) {
            return Err(format!("{path} is absent or has other content; read it again"));
        }
        if self.if_none_match.as_ref().is_some_and(|tags| has_one_of(&tags.replace("W/", ""))) {
            return Err(format!("{path} exists already"));
        }
        Ok(())
    }
}

pub(super) fn check_params(run: &Run) -> Result<(), JobError> {
    let args = Args::read(run.params());
    let [if_match, if_none_match] =
        [args.if_match, args.if_none_match].map(|tag| tag.map(str::to_owned));
    if if_match.is_none() && if_none_match.is_none() {
        return Ok(());
    }
    // The job's own State may be from just before it took the file's lock.
    let state = run.environment().latest_state();
    let precondition = FilePrecondition { if_match, if_none_match };
    precondition.check(&state, path_param(run.params())).map_err(JobError::Conflict)
}
