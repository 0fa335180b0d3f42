//! A job function's transaction on the configuration. It records reads and buffers writes, and
//! yields a [`JobFunctionResult`].

use super::path::ConfigPath;
use super::tree::{self, ConfigTree, TreeError};
use super::validation::{Phase, Violation};
use super::{diff, schema_index};
use crate::feature_level::{LARGE_CONFIG, OWN_MARKS};
use crate::job::path_lock::PathLock;
use crate::membership::MemberChange;
use crate::raft_proposal::{
    ConfigReadSetEntry, JobFunctionResult, JobOutputSecretRef, PlannedStateWrite, ReadCondition,
};
use crate::replicated_state::State;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tiebeam_proto::Outcome;
use tiebeam_proto::limits::VALUES_BYTES_MAX;
use tiebeam_proto::record::Change;
use tiebeam_proto::whole_floats::are_equivalent;

/// A job's transaction on the configuration. Its reads and writes become the job result that the
/// master proposes to raft.
#[derive(Clone, Debug)]
pub struct Transaction {
    base: Arc<State>,
    config: ConfigTree,
    reads: BTreeMap<String, Option<u64>>,
    /// The paths on whose schemas the job depends.
    schema_reads: BTreeSet<String>,
    size_limits: Vec<ReadCondition>,
    writes: Vec<PlannedStateWrite>,
    derived: Vec<JobOutputSecretRef>,
    warnings: Vec<String>,
    member: Option<MemberChange>,
    outputs_diff: bool,
}

/// A larger diff is no part of its job's entry, because apply computes it anyway.
const DIFF_IN_ENTRY_BYTES_MAX: usize = 256 << 10;
/// A plan with more bytes of reads depends on the maps above them instead.
const READS_BYTES_MAX: usize = 2 << 20;

impl Transaction {
    /// Begins an empty transaction on the configuration of `base`.
    pub fn new(base: Arc<State>) -> Transaction {
        Transaction {
            config: base.config.clone(),
            base,
            reads: BTreeMap::new(),
            schema_reads: BTreeSet::new(),
            size_limits: Vec::new(),
            writes: Vec::new(),
            derived: Vec::new(),
            warnings: Vec::new(),
            member: None,
            outputs_diff: false,
        }
    }

    /// Returns this transaction, and replaces it with an empty one that is based on the same State.
    #[must_use]
    pub fn take(&mut self) -> Transaction {
        let empty = Transaction::new(self.base.clone());
        std::mem::replace(self, empty)
    }

    /// The State on which the transaction is based. Reads through this State are not tracked for
    /// conflicts, so use it only for read-only jobs and for values that cannot change.
    pub fn base_state(&self) -> &Arc<State> {
        &self.base
    }

    /// The configuration, including this transaction's uncommitted changes.
    pub fn config(&self) -> &ConfigTree {
        &self.config
    }

    /// Adds a raft membership change to the writes. A transaction holds at most one.
    pub fn set_membership_change(&mut self, change: MemberChange) {
        self.member = Some(change);
    }

    pub fn writes(&self) -> &[PlannedStateWrite] {
        &self.writes
    }

    /// Whether the transaction has no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    fn record_read(&mut self, path: &ConfigPath) {
        let revision = self.base.config.revision_at(path);
        self.reads.entry(path.as_str().to_owned()).or_insert(revision);
    }

    /// Makes the plan stale if a schema at, above or below `path` changes.
    pub fn depend_on_schemas(&mut self, path: &ConfigPath) {
        match self.base.feature_level {
            OWN_MARKS.. => drop(self.schema_reads.insert(path.to_string())),
            _ => self.record_read(&ConfigPath::root().child("schemas")),
        }
    }

    /// Makes the plan stale if other jobs add more than `room` bytes to these paths.
    pub fn depend_on_room(&mut self, paths: &BTreeSet<ConfigPath>, room: usize) {
        if self.base.feature_level < OWN_MARKS {
            return paths.iter().for_each(|path| self.record_read(path));
        }
        let paths = Vec::from_iter(paths.iter().map(ConfigPath::to_string));
        let bytes = size_of_paths(&self.base.config, &paths).saturating_add(room);
        self.size_limits.push(ReadCondition::Within { paths, bytes });
    }

    fn read_set(&self) -> Vec<ConfigReadSetEntry> {
        let entry =
            |path: &str, seen, only| ConfigReadSetEntry { path: path.to_owned(), seen, only };
        // Many paths become few, by the rule by which a job locks them.
        let covering = PathLock::covering(self.schema_reads.iter().map(String::as_str));
        let schemas = covering.iter().map(|lock| {
            let at = ConfigPath::from_unchecked(&lock.path);
            let (count, revision) = schema_index::count_and_revision(&self.base.config, &at);
            ReadCondition::SameSchemas { path: at.to_string(), count, revision }
        });
        let mut reads = Cow::Borrowed(&self.reads);
        if reads.keys().map(|path| path.len() + 32).sum::<usize>() > READS_BYTES_MAX {
            let seen = |path: &str| self.base.config.revision_at(&ConfigPath::from_unchecked(path));
            let above = PathLock::covering(self.reads.keys().map(String::as_str));
            reads =
                Cow::Owned(above.iter().map(|it| (it.path.to_string(), seen(&it.path))).collect());
        }
        let whole = reads.iter().map(|(path, seen)| entry(path, *seen, None));
        let sizes = self.size_limits.iter().map(|it| entry("app", None, Some(it.clone())));
        whole.chain(schemas.map(|it| entry("schemas", None, Some(it)))).chain(sizes).collect()
    }

    /// Returns the value at `path`, with each secret replaced by its digest. The read is recorded
    /// for conflict detection.
    pub fn get(&mut self, path: &ConfigPath) -> Option<Value> {
        self.record_read(path);
        self.config.redacted_value(path)
    }

    /// Returns whether `path` exists, and records the read.
    pub fn has_path(&mut self, path: &ConfigPath) -> bool {
        self.record_read(path);
        self.config.get(path).is_some()
    }

    /// Returns the revision of the last change at or below `path` before this transaction, and
    /// records the read.
    pub fn revision_at(&mut self, path: &ConfigPath) -> Option<u64> {
        self.record_read(path);
        self.base.config.revision_at(path)
    }

    /// Stops a job that takes too much away, before it copies all of that into a diff.
    fn advance(&mut self, config: ConfigTree) -> Result<(), TreeError> {
        if self.base.config.size_bytes() > config.size_bytes() + VALUES_BYTES_MAX {
            return Err(TreeError::ChangeTooLarge);
        }
        self.config = config;
        Ok(())
    }

    /// Sets the value at `path`. A `$sealed` key (an encrypted secret) in the value may only come
    /// from `encode_sealed_secret`.
    pub fn set(&mut self, path: &ConfigPath, value: Value) -> Result<(), TreeError> {
        self.advance(self.base.with_value_within_size_limit(&self.config, path, &value)?)?;
        self.writes.push(PlannedStateWrite::Set { path: path.as_str().to_owned(), value });
        Ok(())
    }

    /// Gives each leaf at or below `path` the types of numbers that it has in `value`, where it
    /// differs in nothing else. `set` keeps the stored type, because JavaScript and Go write `1.0`
    /// back as `1`.
    pub fn set_number_types(&mut self, path: &ConfigPath, value: &Value) -> Result<(), TreeError> {
        if let Some(members) = value.as_object() {
            return members
                .iter()
                .try_for_each(|(name, it)| self.set_number_types(&path.child(name), it));
        }
        let stored = self.config.redacted_value(path);
        if stored.as_ref() != Some(value)
            && are_equivalent(stored.as_ref(), Some(value))
            && self.base.feature_level >= crate::feature_level::NUMBER_TYPES
            && ConfigPath::parse(path.as_str()).is_ok()
        {
            self.remove(path)?;
            self.set(path, value.clone())?;
        }
        Ok(())
    }

    /// Removes `path` from the configuration.
    pub fn remove(&mut self, path: &ConfigPath) -> Result<(), TreeError> {
        self.advance(self.config.without_path(path, self.base.revision + 1)?)?;
        self.writes.push(PlannedStateWrite::Remove { path: path.as_str().to_owned() });
        Ok(())
    }

    /// Lets the writes so far use the reserve for undos.
    pub fn use_undo_reserve(&mut self) {
        if !self.is_empty() && self.base.feature_level >= crate::feature_level::NET_SIZE {
            self.writes.push(PlannedStateWrite::UseUndoReserve);
        }
    }

    /// Checks the net growth of all writes against the size limit, as apply does again, and that
    /// their undo would fit.
    pub fn check_size(&self) -> Result<(), TreeError> {
        self.base.check_net_size(&self.config, &self.writes)?;
        diff::check_size(&self.differences())
    }

    fn differences(&self) -> Vec<diff::Difference> {
        diff::differences(&self.base.config, &self.config, &ConfigPath::root())
    }

    /// [`Transaction::shown_changes`] for the job's output. It is null if apply will fill it in.
    pub fn diff_output(&mut self) -> Value {
        let bytes: usize = self.differences().iter().map(diff::Difference::size_bytes).sum();
        self.outputs_diff =
            bytes > DIFF_IN_ENTRY_BYTES_MAX && self.base.feature_level >= LARGE_CONFIG;
        if self.outputs_diff { Value::Null } else { serde_json::json!(self.shown_changes()) }
    }

    /// Adds a write to State outside the configuration tree.
    pub fn add_state_write(&mut self, write: PlannedStateWrite) {
        self.writes.push(write);
    }

    /// Registers the inputs from which a secret in the job's output can be derived again, so that
    /// the secret itself need not be stored.
    pub fn add_derived_secret(&mut self, derived: JobOutputSecretRef) {
        self.derived.push(derived);
    }

    /// Adds a warning to the result.
    pub fn add_warning(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    /// Adds a warning, unless the transaction has it already.
    pub fn add_new_warning(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// The configuration diff of this transaction, at the topmost paths that changed.
    pub fn changes(&self) -> Vec<Change> {
        diff::diff_trees(&self.base.config, &self.config, &ConfigPath::root())
    }

    /// The diff as a plan shows and binds it.
    pub fn shown_changes(&self) -> Vec<Change> {
        let mut changes = self.changes();
        changes.extend(PlannedStateWrite::shown_changes(&self.writes).cloned());
        changes
    }

    /// Validates the writes before they are proposed, with the checks that the state machine runs
    /// again later: the schema and the rules that span sections.
    pub fn validate_writes(&self) -> Result<(), Violation> {
        if self.writes.is_empty() {
            return Ok(());
        }
        // `self.config` already reflects every `Set` and `Remove`. If there are no other kinds of
        // write, validate the changed paths there instead of applying the writes again.
        let written = self.writes.iter().map(|write| match write {
            PlannedStateWrite::Set { path, .. } | PlannedStateWrite::Remove { path } => {
                ConfigPath::parse(path).ok()
            }
            _ => None,
        });
        match written.collect::<Option<Vec<ConfigPath>>>() {
            Some(paths) => self.base.validate_changed_paths(&self.config, &paths),
            None => self.base.stage_and_validate_writes(&self.writes, Phase::Plan).map(drop),
        }
    }

    fn into_plan(
        self,
        outcome: Outcome,
        error: Option<String>,
        output: Option<Value>,
    ) -> JobFunctionResult {
        let reads = self.read_set();
        let ok = outcome == Outcome::Ok;
        let outputs_diff = ok && self.outputs_diff && output.is_none();
        JobFunctionResult {
            base_revision: self.base.revision,
            reads,
            writes: if ok { self.writes } else { Vec::new() },
            outcome,
            error,
            cause: None,
            output: output.map(Arc::new),
            warnings: self.warnings,
            dry_run: None,
            member: if ok { self.member } else { None },
            open: Vec::new(),
            salt: None,
            is_overwrite: false,
            outputs_diff,
            derived: if ok { self.derived } else { Vec::new() },
        }
    }

    /// Converts the transaction into the result of a successful job, which the master then proposes
    /// with its writes.
    pub fn into_ok_plan(self, output: Option<Value>) -> JobFunctionResult {
        self.into_plan(Outcome::Ok, None, output)
    }

    /// Converts the transaction into the result of an unsuccessful job, and discards the writes.
    pub fn into_failed_plan(self, outcome: Outcome, error: String) -> JobFunctionResult {
        self.into_plan(outcome, Some(error), None)
    }
}

fn size_of_paths(config: &ConfigTree, paths: &[String]) -> usize {
    let nodes = paths.iter().filter_map(|path| config.get(&ConfigPath::from_unchecked(path)));
    nodes.map(|node| node.size_bytes()).sum()
}

impl ReadCondition {
    pub(crate) fn holds_in(&self, config: &ConfigTree) -> bool {
        match self {
            ReadCondition::SameSchemas { path, count, revision } => {
                let at = ConfigPath::from_unchecked(path);
                schema_index::count_and_revision(config, &at) == (*count, *revision)
            }
            ReadCondition::Within { paths, bytes } => size_of_paths(config, paths) <= *bytes,
        }
    }
}

/// Whether a user's value contains the key `$sealed` anywhere. That key is reserved for encrypted
/// secrets.
pub fn contains_secret_marker(value: &Value) -> bool {
    match value {
        Value::Object(object) => {
            object.contains_key(tree::SEALED) || object.values().any(contains_secret_marker)
        }
        Value::Array(list) => list.iter().any(contains_secret_marker),
        _ => false,
    }
}
