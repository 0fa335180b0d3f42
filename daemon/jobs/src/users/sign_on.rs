//! The jobs that set, test and remove the cluster's LDAP directory and OpenID Connect provider.

use super::{external, release};
use crate::framework::params::{Strings, params};
use crate::shared::authority;
use crate::shared::sign_on::{
    DEEP_FILTER, ExternalUser, GroupMap, LdapSettings, OidcSettings, SECTION, Source,
    is_filter_too_deep, redirect_uris,
};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params, Redaction};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::network_address::ValidatedNetworkAddress;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::{Outcome, RpcError};

/// A login may wait 5 s for each server.
const SERVERS_MAX: usize = 8;
/// The limit of external groups, and of scopes. Each LDAP group costs a search at every login.
const NAMES_MAX: usize = 64;

const GROUPS: Param = Param::mandatory(
    "groups",
    ParamType::Dict,
    "each group of the cluster, with the list of external groups whose members get it",
)
.with_string_only_pointers(&[""]);

pub(super) const AUTHORITY: Param = Param::optional(
    "authority",
    ParamType::Text,
    "the server's CA certificate, in PEM format (default: the system's CA certificates)",
)
.resettable();

const BASE: Declaration = Declaration {
    group: "users",
    locks: |state, params| match params.contains_key(release::SharedArgs::release.name) {
        true => locks_with_users(state, params),
        false => vec![PathLock::write(SECTION)],
    },
    since_level: feature_level::SITE_SAFETY,
    ..Declaration::MODIFY
};

params! { struct LdapArgs<'a> {
    /// the servers, such as [ldaps://dc1, ldaps://dc2]. ldap:// uses StartTLS
    urls: Strings<'a> = mandatory(Lines);
    /// the DN below which people are searched
    base: &'a str = mandatory(Line);
    /// the account that searches
    bind_dn: &'a str = mandatory(Line);
    /// the password of `bind_dn`
    password: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
    groups: Option<&'a Params> = GROUPS;
    /// the attribute that has the login name. Active Directory's is sAMAccountName (default: uid)
    user_attribute: &'a str = optional(Line).resettable(), default "uid";
    /// a filter that people must also match, such as (objectClass=person)
    filter: Option<&'a str> = optional(Line).resettable();
    authority: Option<&'a str> = AUTHORITY;
    /// seconds between two checks for people who have left (default: 300)
    recheck_s: u64 = optional(Int).with_range(5, 86_400).resettable(), default 300;
    release: Strings<'a> = release::SharedArgs::release;
}}

pub(crate) static LDAP_SET: Job = Job {
    declaration: Declaration {
        name: "user_ldap_set",
        summary: "Let people log in with the password of an LDAP directory",
        description: "Contacts no server: `user_ldap_test` does that. While `base` is the same, \
            an optional setting that you do not give stays, and null resets it. \
            The external groups are DNs. Somebody in none of them cannot log in.",
        params: LdapArgs::PARAMS,
        examples: &[r#"{"urls": ["ldaps://dc1.example.org"], "base": "dc=example,dc=org",
            "bind_dn": "cn=tiebeam,dc=example,dc=org", "password": "your-password",
            "groups": {"exaadm": ["cn=ops,ou=groups,dc=example,dc=org"]}}"#],
        precheck: |params| authority::check(LdapArgs::read(params).authority),
        state_check: |state, _, params| {
            ldap_settings(state, params).and(release::selected_users(state, params)).map(drop)
        },
        ..BASE
    },
    run: |run| {
        Box::pin(async move {
            let settings = ldap_settings(&run.state(), run.params())?;
            let secret = ("password", LdapArgs::read(run.params()).password);
            store(&run, Source::Ldap, json!(settings), secret).and(Ok(Value::Null))
        })
    },
};

params! { struct TestArgs<'a> {
    /// a login name to look up
    username: Option<&'a str> = optional(Line);
}}

pub(crate) static LDAP_TEST: Job = Job {
    declaration: Declaration {
        name: "user_ldap_test",
        summary: "Ask each LDAP server, and look a person up",
        description: "Returns `[{url, error, missing_groups}]`, as the master sees it. With \
            `username`, a row also has `dn`, `groups`, and the `refusal` that the right password \
            would get. The job fails if a server fails.",
        params: TestArgs::PARAMS,
        examples: &[r#"{"username": "jane.doe"}"#],
        state_check: |state, _, _| require_settings(state, Source::Ldap),
        group: BASE.group,
        since_level: BASE.since_level,
        ..Declaration::READ
    },
    run: |run| Box::pin(ldap_test(run)),
};

pub(crate) static LDAP_REMOVE: Job = Job {
    declaration: Declaration {
        name: "user_ldap_remove",
        summary: "Stop logins by LDAP",
        description: "Disables all users from the directory. The warnings name the permits, \
            schedules and API tokens concerned.",
        locks: locks_with_users,
        state_check: |state, _, _| require_settings(state, Source::Ldap),
        ..BASE
    },
    run: |run| Box::pin(remove(run, Source::Ldap)),
};

params! { struct OidcArgs<'a> {
    /// the provider's https URL, exactly as its discovery document has it
    issuer: &'a str = mandatory(Line);
    /// the cluster's client id at the provider
    client_id: &'a str = mandatory(Line);
    /// that client's secret
    client_secret: &'a str = mandatory(Line).with_secrecy(Redaction::Password);
    groups: Option<&'a Params> = GROUPS;
    /// the scopes to ask for. openid is always among them (default: [openid, profile])
    scopes: Option<Strings<'a>> = optional(Lines).resettable();
    /// the claim that has the user's name (default: preferred_username)
    name_claim: &'a str = optional(Line).resettable(), default "preferred_username";
    /// the claim that has the groups, or a JSON pointer such as /realm_access/roles (default:
    /// groups)
    groups_claim: &'a str = optional(Line).resettable(), default "groups";
    authority: Option<&'a str> = AUTHORITY;
    release: Strings<'a> = release::SharedArgs::release;
}}

pub(crate) static OIDC_SET: Job = Job {
    declaration: Declaration {
        name: "user_oidc_set",
        summary: "Let people log in through an OpenID Connect provider",
        description: "Contacts no server. While `issuer` is the same, an optional setting that you \
            do not give stays, and null resets it. Returns `{redirect_uris}`, \
            which you register at the provider. Somebody in none of the external groups cannot \
            log in.",
        params: OidcArgs::PARAMS,
        examples: &[r#"{"issuer": "https://id.example.org/realms/staff", "client_id": "tiebeam",
            "client_secret": "your-secret", "groups": {"exaadm": ["/ops"]}}"#],
        precheck: |params| authority::check(OidcArgs::read(params).authority),
        state_check: |state, _, params| {
            oidc_settings(state, params).and(release::selected_users(state, params)).map(drop)
        },
        ..BASE
    },
    run: |run| Box::pin(oidc_set(run)),
};

pub(crate) static OIDC_REMOVE: Job = Job {
    declaration: Declaration {
        name: "user_oidc_remove",
        summary: "Stop logins by OpenID Connect",
        description: "Disables all users from the provider. The warnings name the permits and \
            schedules concerned.",
        locks: locks_with_users,
        state_check: |state, _, _| require_settings(state, Source::Oidc),
        ..BASE
    },
    run: |run| Box::pin(remove(run, Source::Oidc)),
};

fn locks_with_users(_: &State, _: &Params) -> Vec<PathLock> {
    vec![PathLock::write(SECTION), PathLock::write("users")]
}

fn require_settings(state: &State, source: Source) -> Result<(), RpcError> {
    let name = source.name();
    require(source.revision(state).is_some(), "params", &format!("run user_{name}_set first"))
}

fn require(holds: bool, field: &str, remedy: &str) -> Result<(), RpcError> {
    if holds { Ok(()) } else { Err(RpcError::invalid(field, remedy)) }
}

fn group_map(state: &State, given: Option<&Params>) -> Result<GroupMap, RpcError> {
    let known = super::config_section_entries(state, "groups");
    let mut map = GroupMap::default();
    for (group, external) in given.into_iter().flatten() {
        require(group != "root", "groups", "root cannot be mapped; give exaadm")?;
        if !known.contains_key(group) {
            return Err(RpcError::no_such("groups", "group", group, known.keys().map(|it| &**it)));
        }
        let items = one_or_many(external);
        let name = |item: &Value| item.as_str().filter(|it| !it.is_empty()).map(str::to_owned);
        let names = Option::<Vec<_>>::from_iter(items.iter().map(name)).unwrap_or_default();
        require(!names.is_empty(), "groups", &format!("give {group} a list of external groups"))?;
        map.0.insert(group.clone(), names);
    }
    require(!map.0.is_empty(), "groups", "map at least one group, or nobody can log in")?;
    let count: usize = map.0.values().map(Vec::len).sum();
    require(count <= NAMES_MAX, "groups", "give 64 external groups at most")?;
    Ok(map)
}

/// The LDAP library cannot check a certificate for an IPv6 address.
fn is_ldap_url(url: &str) -> bool {
    let host = url.strip_prefix("ldaps://").or(url.strip_prefix("ldap://"));
    let host = host.map(|host| host.strip_suffix('/').unwrap_or(host));
    host.is_some_and(|it| it.matches(':').count() < 2 && ValidatedNetworkAddress::parse(it).is_ok())
}

/// Whether the text is one term in parentheses, so that it cannot change the filter around it.
fn is_one_filter(text: &str) -> bool {
    let mut depth = 0;
    let mut depths = text.bytes().map(|byte| {
        depth += i32::from(byte == b'(') - i32::from(byte == b')');
        depth
    });
    text.starts_with('(') && depths.position(|depth| depth == 0) == Some(text.len() - 1)
}

/// The call, with the stored settings that it lacks if `identity` still names the same directory.
fn with_kept_settings(state: &State, source: Source, identity: &str, params: &Params) -> Params {
    let stored = state.config.redacted_value(&path(&[SECTION, source.name()]));
    let stored = stored.filter(|it| it.get(identity) == params.get(identity));
    crate::framework::params::with_kept_fields(params, stored.unwrap_or_default())
}

fn ldap_settings(state: &State, params: &Params) -> Result<LdapSettings, RpcError> {
    let params = with_kept_settings(state, Source::Ldap, LdapArgs::base.name, params);
    let args = LdapArgs::read(&params);
    let urls = args.urls.to_vec();
    require((1..=SERVERS_MAX).contains(&urls.len()), "urls", "give 1 to 8 servers")?;
    let form = "give ldaps://HOST[:PORT] or ldap://HOST[:PORT], with a name or an IPv4 address";
    require(urls.iter().all(|url| is_ldap_url(url)), "urls", form)?;
    require(args.base.contains('='), "base", "give a DN, such as dc=example,dc=org")?;
    require(!args.bind_dn.is_empty(), "bind_dn", "give the account that searches")?;
    require(!args.password.is_empty(), "password", "a bind without one would be anonymous")?;
    let attribute = args.user_attribute;
    let is_attribute = attribute.starts_with(|c: char| c.is_ascii_alphabetic())
        && attribute.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    require(is_attribute, "user_attribute", "give an attribute's name, such as uid")?;
    let form = "give one filter in parentheses, such as (objectClass=person)";
    require(args.filter.is_none_or(is_one_filter), "filter", form)?;
    require(!args.filter.is_some_and(is_filter_too_deep), "filter", DEEP_FILTER)?;
    let has_placeholder = |it: &str| ["%s", "%u", "{0}", "{{"].iter().any(|sign| it.contains(sign));
    let form = "leave out the placeholder: `user_attribute` matches the login name";
    require(!args.filter.is_some_and(has_placeholder), "filter", form)?;
    let groups = group_map(state, args.groups)?;
    // A YAML list splits an unquoted DN at its commas.
    let are_dns = groups.0.values().flatten().all(|dn| dn.contains('=') && dn.contains(','));
    require(are_dns, "groups", r#"give whole DNs in quotes: ["cn=ops,dc=example,dc=org"]"#)?;
    Ok(LdapSettings {
        urls,
        base: args.base.to_owned(),
        bind_dn: args.bind_dn.to_owned(),
        user_attribute: attribute.to_owned(),
        filter: args.filter.map(str::to_owned),
        groups,
        authority: args.authority.map(str::to_owned),
        recheck_s: args.recheck_s,
    })
}

pub(super) fn check_issuer_url(issuer: &str) -> Result<(), RpcError> {
    let host = issuer.strip_prefix("https://").and_then(|rest| rest.split('/').next());
    let is_issuer = host.is_some_and(|host| ValidatedNetworkAddress::parse(host).is_ok())
        && !issuer.contains(['?', '#', ' ']);
    require(is_issuer, "issuer", "give https://HOST[:PORT][/PATH]")?;
    let form = "leave out /.well-known/openid-configuration";
    require(!issuer.contains("/.well-known/"), "issuer", form)
}

fn oidc_settings(state: &State, params: &Params) -> Result<OidcSettings, RpcError> {
    let params = with_kept_settings(state, Source::Oidc, OidcArgs::issuer.name, params);
    let args = OidcArgs::read(&params);
    check_issuer_url(args.issuer)?;
    for (field, text) in [
        ("client_id", args.client_id),
        ("client_secret", args.client_secret),
        ("name_claim", args.name_claim),
        ("groups_claim", args.groups_claim),
    ] {
        require(!text.is_empty(), field, "it cannot be empty")?;
    }
    let mut scopes = args.scopes.map_or(vec!["profile".to_owned()], Strings::to_vec);
    require(scopes.len() <= NAMES_MAX, "scopes", "give 64 at most")?;
    scopes.retain(|scope| scope != "openid");
    scopes.insert(0, "openid".to_owned());
    Ok(OidcSettings {
        issuer: args.issuer.to_owned(),
        client_id: args.client_id.to_owned(),
        scopes,
        name_claim: args.name_claim.to_owned(),
        groups_claim: args.groups_claim.to_owned(),
        groups: group_map(state, args.groups)?,
        authority: args.authority.map(str::to_owned),
    })
}

fn store(
    run: &Run,
    source: Source,
    settings: Value,
    (key, secret): (&str, &str),
) -> Result<(), JobError> {
    let at = path(&[SECTION, source.name()]);
    run.depend_on(&at);
    run.depend_on(&path(&["groups"]));
    run.set_config(&at, settings)?;
    run.set_secret(&at.child(key), &secret.into())?;
    release::release(run, source)
}

async fn ldap_test(run: Run) -> Result<Value, JobError> {
    let name = TestArgs::read(run.params()).username.map(str::to_lowercase);
    let mut rows = run.cluster().test_directory(name).await.map_err(JobError::Failed)?;
    let mut errors = Vec::new();
    for row in &mut rows {
        let warnings = row.as_object_mut().and_then(|row| row.remove("warnings"));
        for warning in warnings.iter().filter_map(Value::as_array).flatten() {
            run.warn_once(warning.as_str().unwrap_or_default().to_owned());
        }
        let url = row["url"].as_str().unwrap_or_default();
        errors.extend(row["error"].as_str().map(|error| format!("{url}: {error}")));
        for group in row["missing_groups"].as_array().into_iter().flatten() {
            run.warn(format!("{url} does not show the group {group}, so it gives no rights"));
        }
    }
    if errors.is_empty() {
        return Ok(rows.into());
    }
    Err(JobError::Partly { outcome: Outcome::Failed, text: errors.join("; "), output: rows.into() })
}

async fn oidc_set(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let settings = oidc_settings(&state, run.params())?;
    let is_other =
        |old: OidcSettings| old.issuer == settings.issuer && old.groups.0 != settings.groups.0;
    if Source::Oidc.settings(&state).is_some_and(is_other)
        && !ExternalUser::present(&state, Source::Oidc).is_empty()
    {
        run.warn("users keep their groups until their next login. user_modify locks one at once");
    }
    let secret = ("client_secret", OidcArgs::read(run.params()).client_secret);
    store(&run, Source::Oidc, json!(settings), secret)?;
    release::warn_of_other_issuers(&run, &settings.issuer);
    let uris = Vec::from_iter(redirect_uris(&state).into_iter().map(|(_, uri)| uri));
    Ok(json!({"redirect_uris": uris}))
}

async fn remove(run: Run, source: Source) -> Result<Value, JobError> {
    require_settings(&run.state(), source)?;
    let at = path(&[SECTION, source.name()]);
    run.depend_on(&at);
    run.remove_config(&at)?;
    external::disable_all(&run, source).and(Ok(Value::Null))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_is_one_term() {
        for good in ["(a=b)", "(&(a=b)(!(c=d)))", r"(a=\28)"] {
            assert!(is_one_filter(good), "{good}");
        }
        for bad in ["", "a=b", "(a=b", "(a=b))", "(a=b)(c=d)", "(a=b))(|(c=*", "(a=b) "] {
            assert!(!is_one_filter(bad), "{bad}");
        }
    }
}
