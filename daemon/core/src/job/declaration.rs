//! A job's declaration: the one source of its help, schema, rights, locks and secrets.
//!
//! A declaration is static, and the raft state machine never reads it. Values that depend on it are
//! computed at submission and stored in the log entry.

use super::path_lock::PathLock;
use super::value_access::ValueAccess;
use crate::ConfigTree;
use crate::config::validation::USER_NAME_PATTERN;
use crate::device_action_state::PermitsCoveringJob;
use crate::feature_level::first_release;
use crate::replicated_state::State;
use crate::saved_plan_targets::JobTargets;
use serde_json::{Map, Value, json};
use tiebeam_proto::record::JOB_ID_PATTERN;
use tiebeam_proto::{Kind, RpcError};

/// A job's validated parameters. Every key is declared, and every value has its declared type.
pub type Params = Map<String, Value>;

/// The type of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParamType {
    /// One line of text: no control characters.
    Line,
    /// One line of fields. Each tab becomes a space.
    Fields,
    /// Text of several lines: no control characters but tab and line ends.
    Text,
    /// The name of a group, a job or a system user.
    Name,
    /// The name of a user of the cluster.
    UserName,
    /// A path in the configuration.
    Path,
    /// An integer, or a string of digits.
    Int,
    /// An integer or one line of text; the job gets it as text.
    IntOrLine,
    /// A number.
    Float,
    /// true or false.
    Bool,
    /// A list of values of any type.
    List,
    /// A list of single-line strings.
    Lines,
    /// A list of strings, which may contain any character that a program's argument can.
    Texts,
    /// A map.
    Dict,
    /// A map of strings. Numbers and booleans are converted to strings.
    TextDict,
    /// A value of any type.
    Object,
    /// Nodes: an id, a name, a selector, or a list of them.
    Nodes,
    /// A job's id.
    JobId,
}

impl ParamType {
    /// The type's name in the responses of `job_desc` and `job_help`.
    pub const fn wire_name(self) -> &'static str {
        match self {
            ParamType::Line
            | ParamType::Fields
            | ParamType::Text
            | ParamType::Name
            | ParamType::UserName
            | ParamType::Path
            | ParamType::JobId => "str",
            ParamType::Int => "int",
            ParamType::Float => "float",
            ParamType::Bool => "bool",
            ParamType::List | ParamType::Lines | ParamType::Texts => "list",
            ParamType::Dict | ParamType::TextDict => "dict",
            ParamType::IntOrLine | ParamType::Object | ParamType::Nodes => "object",
        }
    }

    fn json_schema(self) -> Value {
        match self {
            ParamType::Line | ParamType::Fields | ParamType::Path => json!({"type": "string"}),
            ParamType::Text => json!({"type": "string", "contentMediaType": "text/plain"}),
            ParamType::UserName => {
                json!({"type": "string", "pattern": USER_NAME_PATTERN})
            }
            ParamType::Name => json!({"type": "string", "pattern": "^[a-z_][a-z0-9_-]{0,31}$"}),
            ParamType::JobId => json!({"type": "string", "pattern": JOB_ID_PATTERN}),
            ParamType::Int => json!({"type": ["integer", "string"], "pattern": "^-?[0-9]+$"}),
            ParamType::IntOrLine => json!({"type": ["integer", "string"]}),
            ParamType::Float => json!({"type": "number"}),
            ParamType::Bool => json!({"type": "boolean"}),
            ParamType::List => json!({"type": "array"}),
            ParamType::Lines | ParamType::Texts => {
                json!({"type": "array", "items": {"type": "string"}})
            }
            ParamType::Dict => json!({"type": "object"}),
            ParamType::TextDict => {
                json!({"type": "object", "additionalProperties": {"type": "string"}})
            }
            ParamType::Object => json!({}),
            ParamType::Nodes => json!({"type": ["integer", "string", "array"]}),
        }
    }
}

/// The way in which a job's history record redacts a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redaction {
    /// The record shows the value.
    Open,
    /// The record shows `{"secret": "withheld"}`.
    Password,
    /// The record shows a salted hash (a commitment) of the value.
    Secret,
}

/// A restriction on a parameter's values, in addition to its type.
#[derive(Clone, Copy, Debug)]
pub enum AllowedValues {
    Any,
    /// An integer within these bounds, both included. Admission refuses others.
    Range(i64, i64),
    /// One of these words. The job's own parser refuses others, and may accept older spellings.
    OneOf(&'static [&'static str]),
}

/// The declaration of a job parameter.
#[derive(Clone, Copy, Debug)]
pub struct Param {
    pub name: &'static str,
    pub kind: ParamType,
    /// Whether the caller must give this parameter.
    pub mandatory: bool,
    pub secrecy: Redaction,
    /// Parameters that may be given instead of this one.
    pub substitutes: &'static [&'static str],
    /// The help text.
    pub about: &'static str,
    /// JSON pointers to the parts of the parameter's value in which every scalar must be a string.
    pub strings: &'static [&'static str],
    pub allowed: AllowedValues,
    /// Whether the job sees a null. It then resets a field that it keeps if it is not given.
    pub is_resettable: bool,
    /// Whether a bare word of the command line stands for it, although it is optional.
    pub is_bare: bool,
    /// Whether the field of the job's struct can hold a value. A plug-in's job has no struct.
    pub fits_field: Option<fn(&Value) -> bool>,
}

impl Param {
    /// A mandatory parameter.
    pub const fn mandatory(name: &'static str, kind: ParamType, about: &'static str) -> Param {
        Param { mandatory: true, ..Param::optional(name, kind, about) }
    }

    /// An optional parameter.
    pub const fn optional(name: &'static str, kind: ParamType, about: &'static str) -> Param {
        let strings: &[&str] =
            if matches!(kind, ParamType::Lines | ParamType::Texts | ParamType::TextDict) {
                &[""]
            } else {
                &[]
            };
        let secrecy = Redaction::Open;
        let allowed = AllowedValues::Any;
        Param {
            name,
            kind,
            mandatory: false,
            secrecy,
            substitutes: &[],
            about,
            strings,
            allowed,
            is_resettable: false,
            is_bare: false,
            fits_field: None,
        }
    }

    #[must_use]
    pub const fn with_help(self, about: &'static str) -> Param {
        Param { about, ..self }
    }

    /// Sets the bounds of an integer, both included.
    #[must_use]
    pub const fn with_range(self, least: i64, most: i64) -> Param {
        Param { allowed: AllowedValues::Range(least, most), ..self }
    }

    /// Sets the lower bound of an integer.
    #[must_use]
    pub const fn with_minimum(self, least: i64) -> Param {
        self.with_range(least, i64::MAX)
    }

    /// Lists the words that the job accepts.
    #[must_use]
    pub const fn with_choices(self, words: &'static [&'static str]) -> Param {
        Param { allowed: AllowedValues::OneOf(words), ..self }
    }

    /// Lets null reset the field of an existing entry.
    #[must_use]
    pub const fn resettable(self) -> Param {
        Param { is_resettable: true, ..self }
    }

    #[must_use]
    pub const fn bare(self) -> Param {
        Param { is_bare: true, ..self }
    }

    fn json_schema(&self) -> Value {
        let mut schema = self.kind.json_schema();
        if self.is_bare {
            schema["x-bare"] = json!(true);
        }
        schema["description"] = json!(self.about);
        if self.secrecy != Redaction::Open {
            schema["writeOnly"] = json!(true);
        }
        if self.is_resettable {
            schema["x-resettable"] = json!(true);
        }
        if !self.strings.is_empty() {
            schema["x-strings"] = json!(self.strings);
        }
        match self.allowed {
            AllowedValues::Any => {}
            AllowedValues::OneOf(words) => schema["enum"] = json!(words),
            AllowedValues::Range(least, i64::MAX) => schema["minimum"] = json!(least),
            AllowedValues::Range(least, most) => {
                schema["minimum"] = json!(least);
                schema["maximum"] = json!(most);
            }
        }
        schema
    }

    /// Marks the JSON pointers within the value that must be strings. The empty pointer is the
    /// whole value.
    #[must_use]
    pub const fn with_string_only_pointers(self, strings: &'static [&'static str]) -> Param {
        Param { strings, ..self }
    }

    /// Sets how records hide the parameter's value.
    #[must_use]
    pub const fn with_secrecy(self, secrecy: Redaction) -> Param {
        Param { secrecy, ..self }
    }

    /// Sets the parameters that may be given instead of this one.
    #[must_use]
    pub const fn with_alternative_params(self, substitutes: &'static [&'static str]) -> Param {
        Param { substitutes, ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutionMode {
    /// The job's code runs before anything is written to the raft log. The submission and the
    /// result are then stored together in one log entry.
    Once,
    /// The job may run commands. It is submitted and scheduled first, and then run.
    Long,
}

/// The calling user and the time of the call.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    pub user: &'a str,
    /// The current time, for checking permit expiry. The times in the replicated state cannot be
    /// used, because they advance only with log entries, and an idle cluster writes none.
    pub now: crate::access::credential_expiry::Now,
}

/// A job's declaration.
#[derive(Clone, Copy)]
pub struct Declaration {
    pub name: &'static str,
    /// The group under which the job is listed.
    pub group: &'static str,
    pub kind: Kind,
    pub execution: ExecutionMode,
    /// A one-line description.
    pub summary: &'static str,
    /// The full description, in Markdown.
    pub description: &'static str,
    pub params: &'static [Param],
    /// The users who may run the job.
    pub users: &'static [&'static str],
    /// The groups that may run the job.
    pub groups: &'static [&'static str],
    /// The parameter that names the target user, if users may run the job on their own account.
    pub self_param: Option<&'static str>,
    /// The name of the parameter that holds the job's `BUCKET/PATH`. The rights to run the job
    /// depend on that bucket.
    pub bucket_param: Option<&'static str>,
    /// Whether every user may run the job.
    pub everyone: bool,
    /// Examples: parameter objects as JSON text.
    pub examples: &'static [&'static str],
    /// The locks that the job holds while it runs.
    pub locks: fn(&State, &Params) -> Vec<PathLock>,
    /// Seconds for which the job may wait for its locks, and for which a long job may then run.
    /// `None` uses the setting `jobs.deadline_s`.
    pub deadline_s: Option<u64>,
    /// Seconds that a call's commands may take one after another, by their own timeouts. They are
    /// added to `deadline_s`, which is then only a margin.
    pub commands_s: fn(&State, &Params) -> u64,
    /// Whether the job must leave a record (`audit: always`). If so, a call with the `volatile`
    /// (unrecorded) option is refused.
    pub always_recorded: bool,
    /// Whether a call without a `reason` is refused. A dry run needs none.
    pub needs_reason: bool,
    /// Whether a dry run of this change may be `volatile`.
    pub has_volatile_preview: bool,
    /// Whether this call is likely to be an [overwrite](super::overwrite) of its locked path.
    pub may_overwrite: fn(&State, &Params) -> bool,
    /// Whether the parameters may be as large as a whole configuration.
    pub takes_configuration: bool,
    /// Returns the names of further parameters that the current State makes secret, for example
    /// through a schema.
    pub extra_secrets: fn(&State, &Params) -> Vec<&'static str>,
    /// Returns the names of parameters that may have a secret by mistake. Only the record hides
    /// them: a schedule does not hold them as secrets.
    pub suspect_params: fn(&State, &Params) -> Vec<&'static str>,
    /// Further validation, from the parameters alone.
    pub precheck: fn(&Params) -> Result<(), RpcError>,
    /// Validates the parameters against the replicated state, for example to reject an unknown
    /// name. The check runs after authorization, and is skipped for a retried `request_id`. The
    /// state may change before the job runs.
    pub state_check: fn(&State, Caller<'_>, &Params) -> Result<(), RpcError>,
    /// Finds the caller's permits (rights to perform device actions) that cover a call. Set only
    /// for jobs that a permit can allow.
    pub scope: Option<fn(&State, Caller<'_>, &Params) -> PermitsCoveringJob>,
    /// The values that a call touches, if the job writes only values.
    pub values: Option<for<'a> fn(&ConfigTree, &'a Params) -> ValueAccess<'a>>,
    /// What one permit must allow, for the refusal of such a job if it is no entry of `may`.
    pub permit_rule: &'static str,
    /// Whether an action job (kind `act`) implements its own dry run. Otherwise a dry run does not
    /// run the job's code, and only lists the nodes, devices and configuration entries that the job
    /// would use.
    pub has_preview: bool,
    /// What the job deletes, replaces or stops outside the configuration, in the words of its dry
    /// run. `{name}` stands for that parameter.
    pub effect: &'static str,
    /// Resolves what a job of kind `act` would act on.
    pub targets: fn(&State, Caller<'_>, &Params) -> Result<JobTargets, RpcError>,
    /// Whether the job waits for its locks for up to a year, whatever its deadline.
    pub is_patient: bool,
    /// Whether the job is admitted on a nearly full disk, because it is a way out of that.
    pub runs_on_full_disk: bool,
    /// Whether the job derives a login from the cluster key. Its call waits for a rotation that is
    /// under way, and each run takes the newest key. So a `Long` job must not set this.
    pub awaits_new_key: bool,
    /// Whether a job that is no action may quote commands' output in its result.
    pub quotes_output: bool,
    /// The paths that the record names as the job's dependencies. The job's caller can read them.
    pub uses: fn(&State, &Params) -> Vec<crate::ConfigPath>,
    /// The plug-in that declares the job.
    pub plugin: Option<&'static crate::plugins::InstalledPluginJob>,
    /// The lowest feature level at which the job is available.
    pub since_level: u32,
}

/// The `locks` function of a job that needs no locks. It suits a job whose changes other jobs can
/// never see half done.
pub fn no_locks(_: &State, _: &Params) -> Vec<PathLock> {
    Vec::new()
}

/// The most batches that a call can have. Its nodes are chosen only when it begins.
pub fn batch_count(state: &State, params: &Params) -> u64 {
    if params.contains_key("batch") { batches_max(state) } else { 1 }
}

/// The batches of a job that takes one node after the other.
pub fn batches_max(state: &State) -> u64 {
    state.members.len().max(1) as u64
}

/// The default `extra_secrets` function, which marks no further parameter as secret.
pub fn no_extra_secrets(_: &State, _: &Params) -> Vec<&'static str> {
    Vec::new()
}

/// The default `precheck` function, which accepts all parameters.
pub fn no_precheck(_: &Params) -> Result<(), RpcError> {
    Ok(())
}

impl Declaration {
    /// The defaults for most declarations: a read-only job without parameters, which root and the
    /// administrators' group `exaadm` may run.
    pub const READ: Declaration = Declaration {
        name: "",
        group: "",
        kind: Kind::Read,
        execution: ExecutionMode::Once,
        summary: "",
        description: "",
        params: &[],
        users: &["root"],
        groups: &["root", "exaadm"],
        self_param: None,
        bucket_param: None,
        everyone: false,
        examples: &["{}"],
        locks: no_locks,
        deadline_s: None,
        commands_s: |_, _| 0,
        always_recorded: false,
        needs_reason: false,
        has_volatile_preview: false,
        may_overwrite: |_, _| false,
        takes_configuration: false,
        extra_secrets: no_extra_secrets,
        suspect_params: no_extra_secrets,
        precheck: no_precheck,
        state_check: |_, _, _| Ok(()),
        scope: None,
        values: None,
        permit_rule: "",
        has_preview: false,
        effect: "",
        targets: |_, _, _| Ok(JobTargets::default()),
        is_patient: false,
        runs_on_full_disk: false,
        awaits_new_key: false,
        quotes_output: false,
        uses: |_, _| Vec::new(),
        plugin: None,
        since_level: 1,
    };

    /// Default values for declaring a job that changes the configuration.
    pub const MODIFY: Declaration = Declaration { kind: Kind::Modify, ..Declaration::READ };

    /// Default values for declaring a job that runs actions on nodes.
    pub const ACT: Declaration = Declaration {
        kind: Kind::Act,
        execution: ExecutionMode::Long,
        deadline_s: Some(3600),
        ..Declaration::READ
    };

    /// The locks of a call, whether the job is built in or a plug-in's.
    pub fn required_locks(&self, state: &State, params: &Params) -> Vec<PathLock> {
        self.plugin.map_or_else(|| (self.locks)(state, params), |job| job.locks(params))
    }

    /// The default deadline of a call, in seconds. It never cuts a command's own timeout short.
    pub fn declared_deadline_s(&self, state: &State, params: &Params) -> Option<u64> {
        let commands_s = match self.plugin {
            Some(job) if job.spec.batch.is_null() => {
                batch_count(state, params).saturating_mul(job.spec.timeout_s)
            }
            Some(job) => batches_max(state).saturating_mul(job.spec.timeout_s),
            None => (self.commands_s)(state, params),
        };
        self.deadline_s.map(|margin_s| margin_s.saturating_add(commands_s))
    }

    /// The parameter of this name.
    pub fn find_param(&self, name: &str) -> Option<&'static Param> {
        self.params.iter().find(|param| param.name == name)
    }

    /// The names of the given parameters that are secret. The job declares them so, or the
    /// current configuration does, for example in a schema.
    pub fn secret_param_names(&self, state: &State, params: &Params) -> Vec<&'static str> {
        let extra = (self.extra_secrets)(state, params);
        let is_secret =
            |param: &&Param| param.secrecy != Redaction::Open || extra.contains(&param.name);
        let given = self.params.iter().filter(|param| params.contains_key(param.name));
        given.filter(is_secret).map(|param| param.name).collect()
    }

    /// The help text that `job_help(name)` returns.
    pub fn help_text(&self) -> String {
        let mut text = format!("Description: {}\n", self.summary);
        for (title, mandatory) in [("Mandatory", true), ("Optional", false)] {
            text.push_str(&format!("{title} parameters:"));
            let wanted = self.params.iter().filter(|param| param.mandatory == mandatory);
            let lines: String = wanted
                .map(|p| format!("\n  {} ({}): {}", p.name, p.kind.wire_name(), p.about))
                .collect();
            text.push_str(if lines.is_empty() { " none" } else { &lines });
            text.push('\n');
        }
        let substitutes: Vec<String> = self
            .params
            .iter()
            .filter(|param| !param.substitutes.is_empty())
            .map(|param| format!("{} for {}", param.substitutes.join(" or "), param.name))
            .collect();
        let substitutes =
            if substitutes.is_empty() { "none".to_owned() } else { substitutes.join(", ") };
        text.push_str(&format!("Substitute parameters: {substitutes}\n"));
        text.push_str(&format!("Allowed users: [{}]\n", self.allowed_users().join(", ")));
        text.push_str(&format!("Allowed groups: [{}]\n", self.groups.join(", ")));
        for example in self.examples {
            text.push_str(&format!("Example: {} {example}\n", self.name));
        }
        text
    }

    /// The users who may run the job, as shown in its help and description. The word `all` stands
    /// for every user, and `self` for a user who runs the job on their own account.
    pub fn allowed_users(&self) -> Vec<&'static str> {
        if self.everyone {
            return vec!["all"];
        }
        let own = self.self_param.map(|_| "self");
        self.users.iter().copied().chain(own).collect()
    }

    /// The job's details in the format of the API method `job_desc`: a positional array of 12
    /// values, which is the second element of the response.
    pub fn job_desc_details(&self) -> Value {
        let listed = |mandatory: bool| -> Map<String, Value> {
            self.params
                .iter()
                .filter(|param| param.mandatory == mandatory)
                .map(|p| (p.name.to_owned(), json!({"desc": p.about, "type": p.kind.wire_name()})))
                .collect()
        };
        let substitutes: Map<String, Value> = self
            .params
            .iter()
            .filter(|param| !param.substitutes.is_empty())
            .map(|param| (param.name.to_owned(), json!(param.substitutes)))
            .collect();
        json!([
            self.summary,
            listed(true),
            listed(false),
            substitutes,
            self.allowed_users(),
            self.groups,
            self.example_values(),
            self.kind.name(),
            self.group,
            self.params_json_schema(),
            self.plugin.map_or(first_release(self.since_level), |job| &job.plugin.version),
            self.description,
        ])
    }

    /// The examples as values; a test checks that each is JSON and passes admission.
    pub fn example_values(&self) -> Vec<Value> {
        self.examples.iter().filter_map(|text| serde_json::from_str(text).ok()).collect()
    }

    /// JSON Schema of the parameters.
    pub fn params_json_schema(&self) -> Value {
        let mut properties = Map::new();
        let mut required = Vec::new();
        let mut any_of = Vec::new();
        for param in self.params {
            properties.insert(param.name.to_owned(), param.json_schema());
            if param.mandatory && param.substitutes.is_empty() {
                required.push(param.name);
            } else if param.mandatory {
                let names = std::iter::once(&param.name).chain(param.substitutes);
                any_of.push(json!({
                    "anyOf": names.map(|name| json!({"required": [name]})).collect::<Vec<_>>()
                }));
            }
        }
        let mut schema = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "type": "object",
            "properties": properties,
            "required": required,
            "additionalProperties": false,
        });
        // Forms need the parameter order, and JSON objects are unordered.
        schema["x-order"] = self.params.iter().map(|param| param.name).collect();
        if self.has_preview {
            schema["x-previews"] = json!(true);
        }
        if !any_of.is_empty() {
            schema["allOf"] = json!(any_of);
        }
        schema
    }
}
