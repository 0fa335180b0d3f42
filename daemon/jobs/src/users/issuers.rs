//! The jobs on issuers, who sign the tokens of pods and pipelines.

use crate::framework::params::{params, with_kept_fields};
use crate::shared::{authority, trusts};
use crate::{Job, JobError, Run, users};
use serde_json::{Value, json};
use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::access::workloads::{ISSUER, ISSUERS, TRUSTS, trusts_of};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_proto::RpcError;

/// A login tries each issuer with the token's `iss`.
const ISSUERS_MAX: usize = 64;
const TEAMS_MAX: usize = 1000;

params! { struct SetArgs<'a> {
    /// the name by which trusts refer to it
    name: &'a str = mandatory(Name);
    /// the claim `iss` of its tokens, such as https://gitlab.example.org
    issuer: Option<&'a str> = optional(Line);
    /// its public keys as a JSON Web Key Set (default: each node reads them by discovery)
    keys: Option<&'a str> = optional(Text).resettable();
    /// the teams that may trust it, each with the claims that its tokens must have
    teams: Option<&'a Params> = optional(Dict).resettable();
    authority: Option<&'a str> = super::sign_on::AUTHORITY;
}}

params! { struct RemoveArgs<'a> {
    /// the issuer's name
    name: &'a str = mandatory(Name);
}}

const BASE: Declaration = Declaration {
    group: "users",
    locks: |_, _| vec![PathLock::write(ISSUERS[0]), PathLock::write("users")],
    since_level: feature_level::WORKLOADS,
    ..Declaration::MODIFY
};

pub(crate) static SET: Job = Job {
    declaration: Declaration {
        name: "user_issuer_set",
        summary: "Accept the signed tokens of Kubernetes, GitLab or GitHub",
        description: "Contacts no server, and lets nobody in until a user's `trusts` name the \
            issuer. While `issuer` is the same, a setting that you do not give stays, and null \
            resets it. `config get sign_on/issuers` shows them.",
        params: SetArgs::PARAMS,
        examples: &[r#"{"name": "gitlab", "issuer": "https://gitlab.example.org"}"#],
        precheck: |params| {
            let args = SetArgs::read(params);
            args.keys.map_or(Ok(()), check_keys).and(authority::check(args.authority))
        },
        state_check: |state, _, params| entry(state, params).map(drop),
        ..BASE
    },
    run: |run| {
        Box::pin(async move {
            let at = path(&ISSUERS).child(SetArgs::read(run.params()).name);
            run.depend_on(&path(&["groups"]));
            run.depend_on(&path(&["users"]));
            run.set_config(&at, entry(&run.state(), run.params())?).and(Ok(Value::Null))
        })
    },
};

pub(crate) static REMOVE: Job = Job {
    declaration: Declaration {
        name: "user_issuer_remove",
        summary: "Stop accepting an issuer's tokens",
        description: "Also removes the trusts that name it, and ends the open calls of its tokens.",
        params: RemoveArgs::PARAMS,
        examples: &[r#"{"name": "gitlab"}"#],
        state_check: |state, _, params| {
            let name = RemoveArgs::read(params).name;
            let all = || state.config.children(&ISSUERS).map(|(name, _)| &**name);
            state
                .issuer(name)
                .map(drop)
                .ok_or_else(|| RpcError::no_such("name", "issuer", name, all()))
        },
        ..BASE
    },
    run: |run| Box::pin(async move { remove(&run) }),
};

fn check_keys(text: &str) -> Result<(), RpcError> {
    let set = serde_json::from_str::<Value>(text).unwrap_or_default();
    let keys = || set["keys"].as_array().into_iter().flatten();
    let is_usable =
        |key: &Value| key["n"].is_string() && key["e"].is_string() || key["crv"] == "P-256";
    if keys().any(|key| key.get("d").or(key.get("k")).is_some()) {
        Err(RpcError::invalid("keys", "it has a private key; give only public ones"))
    } else if keys().any(is_usable) {
        Ok(())
    } else {
        let error =
            RpcError::invalid("keys", "it is no JSON Web Key Set with a key for RS256 or ES256");
        Err(error.hint("for Kubernetes, give the output of `kubectl get --raw /openid/v1/jwks`"))
    }
}

fn check_teams(state: &State, teams: &Params) -> Result<(), RpcError> {
    if teams.len() > TEAMS_MAX {
        return Err(RpcError::invalid("teams", format!("give {TEAMS_MAX} at most")));
    }
    teams.iter().try_for_each(|(team, claims)| {
        let fault = match claims.as_object() {
            _ if team_id(&state.config, team).is_none() => {
                Some("name a group that is not built in".into())
            }
            Some(claims) if !claims.contains_key(ISSUER) => trusts::fault_of_claims(claims),
            _ => Some("give its claims, such as {namespace_id: 7}".into()),
        };
        fault.map_or(Ok(()), |why| Err(RpcError::invalid("teams", format!("{team}: {why}"))))
    })
}

fn entry(state: &State, given: &Params) -> Result<Value, RpcError> {
    let SetArgs { name, issuer, .. } = SetArgs::read(given);
    let stored = state.issuer(name);
    if stored.is_none() && state.config.children(&ISSUERS).count() >= ISSUERS_MAX {
        return Err(RpcError::invalid(
            "name",
            format!("there are {ISSUERS_MAX} issuers; remove one"),
        ));
    }
    let kept = stored.filter(|it| issuer.is_none() || it.string_field(ISSUER) == issuer);
    let mut users =
        state.config.children(&["users"]).filter(|_| stored.is_some() && kept.is_none());
    // Another provider has other projects under the same ids.
    if let Some((user, _)) = users.find(|it| trusts_of(it.1).iter().any(|it| it[ISSUER] == name)) {
        let why = format!("{user} trusts the present one; give the new issuer another name");
        return Err(RpcError::invalid(ISSUER, why));
    }
    let mut fields =
        with_kept_fields(given, kept.map(|it| it.to_redacted_value()).unwrap_or_default());
    let args = SetArgs::read(&fields);
    let issuer = args.issuer.filter(|it| !it.is_empty());
    let issuer =
        issuer.ok_or_else(|| RpcError::invalid(ISSUER, "give the claim `iss` of its tokens"))?;
    if args.keys.is_none() {
        super::sign_on::check_issuer_url(issuer)?;
    }
    args.teams.map_or(Ok(()), |teams| check_teams(state, teams))?;
    fields.remove("name");
    Ok(fields.into())
}

/// A later issuer of this name must not inherit the trusts.
fn remove(run: &Run) -> Result<Value, JobError> {
    let (state, name) = (run.state(), RemoveArgs::read(run.params()).name);
    run.depend_on(&path(&["users"]));
    run.remove_config(&path(&ISSUERS).child(name))?;
    for (user, entry) in state.config.children(&["users"]) {
        let kept = Vec::from_iter(trusts_of(entry).iter().filter(|it| it[ISSUER] != name).cloned());
        if kept.len() < trusts_of(entry).len() {
            store_trusts(run, user, &kept)?;
        }
    }
    Ok(Value::Null)
}

fn store_trusts(run: &Run, user: &str, trusts: &[Value]) -> Result<(), JobError> {
    let at = users::user_path(user).child(TRUSTS);
    match trusts {
        [] if run.config().get(&at).is_some() => run.remove_config(&at),
        [] => Ok(()),
        _ => run.set_config(&at, json!(trusts)),
    }
}

/// Gives a user whom the job has written the parameter `trusts`, if the call has it.
pub(super) fn set_given_trusts(
    run: &Run,
    user: &str,
    given: Option<&Value>,
) -> Result<(), JobError> {
    let Some(given) = given.and_then(Value::as_array) else { return Ok(()) };
    if user == "root" {
        return Err(RpcError::invalid(TRUSTS, "root cannot have any").into());
    }
    if !given.is_empty() {
        let config = run.config();
        let team = config.get_by_segments(&["users", user]).and_then(|it| it.string_field("team"));
        run.depend_on(&path(&ISSUERS));
        trusts::check(&run.state(), team, given)?;
    }
    store_trusts(run, user, given)
}
