//! `feed_set`: creates a feed, or changes its fields.

use super::feed_config::{self, NotificationFeedFilter, NotificationFormat, configured_feeds};
use crate::framework::params::{params, with_kept_fields};
use crate::shared::owners;
use crate::{Job, JobError, Run};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use tiebeam_core::access::user_name_reuse::team_id;
use tiebeam_core::config::path::path;
use tiebeam_core::feed_cursor::SECTION;
use tiebeam_core::job::declaration::{Caller, Declaration, Params, Redaction};
use tiebeam_core::{State, feature_level};
use tiebeam_devices::network_address::ValidatedNetworkAddress;
use tiebeam_proto::RpcError;

/// Maximum number of notification feeds. The number is limited because the master reads the entire
/// history once for each feed.
const FEEDS_MAX: usize = 32;
const TEAM_FEEDS_MAX: usize = 4;
/// Maximum number of recipients of one mail.
const RECIPIENTS_MAX: usize = 32;
/// Maximum length of a mail address, according to RFC 5321.
const ADDRESS_BYTES_MAX: usize = 254;
/// The fields that are removed when given as an empty string.
const REMOVABLE: [&str; 4] =
    [Args::secret.name, Args::headers.name, Args::authority.name, Args::from.name];

params! { struct Args<'a> {
    name: &'a str = feed_config::NAME;
    /// the destination: a URL, comma-separated mail addresses, file or syslog
    to: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// the format: webhook, slack, teams, mail or lines (default: webhook)
    r#as: Option<&'a str> = optional(Line)
        .with_choices(&["webhook", "slack", "teams", "mail", "lines"]);
    /// which records to send, as lists in {kinds, outcomes, names, users} and the boolean `parts`
    /// for child jobs. Kinds are read, modify, act, event, access and checkpoint (default: modify
    /// and act)
    what: Option<&'a Value> = optional(Dict).with_string_only_pointers(&["/users"]);
    /// the secret that signs webhook requests, in the form whsec_…
    secret: Option<&'a str> = optional(Line).with_secrecy(Redaction::Password);
    /// the CA certificate for the URL, in PEM format (default: the system's CA certificates)
    authority: Option<&'a str> = optional(Text);
    /// the sender address for mail (default: chosen by sendmail)
    from: Option<&'a str> = optional(Line);
    /// never send the messages up to this record, such as one that the receiver refuses
    skip: Option<u64> = optional(Int).with_minimum(1);
    /// further HTTP headers, one `Name: value` on each line, such as a token
    headers: Option<&'a str> = optional(Text).with_secrecy(Redaction::Password);
    /// for a new feed: send only this team's jobs and requests (default: an owner's team)
    team: Option<&'a str> = optional(Name);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "feed_set",
        summary: "Send the history to a webhook, a chat, a mailbox or a file",
        description: "A new feed starts with the record of this job. An existing feed keeps its \
            cursor and any fields that you do not give. An empty `secret`, `headers`, \
            `authority` or `from` removes that field. No records are lost while the receiver is \
            unreachable. A paused feed tries again at once. A new chat or mail feed gets \
            `parts: false` in `what`, so that a job with child jobs sends one message.",
        params: Args::PARAMS,
        examples: &[r#"{"name": "ops", "as": "lines", "to": "file"}"#],
        state_check: |state, caller, params| {
            team_fields(state, caller, params)?;
            validated_fields(state, params).map(drop)
        },
        ..feed_config::DECLARATION
    },
    run: |run| Box::pin(feed_set(run)),
};

fn is_mail_address(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._+-".contains(c);
    text.starts_with(char::is_alphanumeric)
        && text.chars().all(is_plain)
        && text.len() <= ADDRESS_BYTES_MAX
}

fn are_mail_addresses(text: &str) -> bool {
    text.split(',').count() <= RECIPIENTS_MAX && text.split(',').map(str::trim).all(is_mail_address)
}

/// Validates the destination `to` for the feed's format, and returns its non-secret part.
fn parse_feed_destination(form: NotificationFormat, to: &str) -> Result<&str, &'static str> {
    match form {
        NotificationFormat::Lines => {
            ["file", "syslog"].contains(&to).then_some(to).ok_or("give file or syslog")
        }
        NotificationFormat::Mail => are_mail_addresses(to)
            .then_some(to)
            .ok_or("give up to 32 mail addresses, with commas between them"),
        _ => {
            let rest = to.strip_prefix("https://").or(to.strip_prefix("http://"));
            let host = rest.and_then(|rest| rest.split(['/', '?', '#']).next()?.rsplit('@').next());
            host.filter(|host| ValidatedNetworkAddress::parse(host).is_ok())
                .ok_or("give https://… or http://…")
        }
    }
}

/// Validates a signing secret. Standard Webhooks requires at least 24 bytes, in base64.
fn is_valid_signing_key(secret: &str) -> bool {
    let key = secret.strip_prefix("whsec_").unwrap_or_default();
    key.len() >= 32
        && key.len().is_multiple_of(4)
        && key.trim_end_matches('=').chars().all(|c| c.is_ascii_alphanumeric() || "+/".contains(c))
}

/// Whether the call removes the field `key`.
fn call_removes_field(params: &Params, key: &str) -> bool {
    REMOVABLE.contains(&key) && params.get(key).is_some_and(|text| text == "")
}

/// The fields `team` and `author`, after the checks that depend on whose feed this is.
fn team_fields(
    state: &State,
    caller: Caller<'_>,
    params: &Params,
) -> Result<Map<String, Value>, RpcError> {
    let (args, all) = (Args::read(params), configured_feeds(state));
    let old = all.get(args.name);
    let owned = BTreeSet::from_iter(owners::owned(state, caller).map(|(_, team, _)| team));
    let team = match (old, args.team) {
        (Some(old), Some(team)) if old.team.as_deref() != Some(team) => {
            return Err(RpcError::invalid("team", "it cannot change; remove the feed first"));
        }
        (Some(old), _) => old.team.as_deref(),
        (None, Some(team)) => Some(team),
        (None, None) if state.may_issue_permits(caller.user) => None,
        (None, None) if owned.len() == 1 => owned.first().copied(),
        (None, None) => return Err(RpcError::invalid("team", "say which of your teams gets it")),
    };
    let most = if team.is_some() { TEAM_FEEDS_MAX } else { FEEDS_MAX };
    if old.is_none() && all.values().filter(|it| it.team.as_deref() == team).count() >= most {
        return Err(RpcError::invalid("name", format!("there are {most} feeds; remove one")));
    }
    let Some(team) = team else { return Ok(Map::new()) };
    if state.feature_level < feature_level::OWNERS {
        return Err(RpcError::not_in_this_version("team"));
    }
    if team_id(&state.config, team).is_none() {
        return Err(RpcError::invalid("team", "name a group that is not built in"));
    }
    if args.r#as.is_some_and(|form| ["mail", "lines"].contains(&form)) {
        return Err(RpcError::invalid("as", "a team's feed is a webhook, slack or teams"));
    }
    let Some(to) = args.to else { return Ok(Map::new()) };
    // All before the path must be the host, so that no parser finds another one there.
    let host = to.strip_prefix("https://").and_then(|rest| rest.split(['/', '?', '#']).next());
    owners::check_feed_host(state, host.unwrap_or("/"))
        .map_err(|why| RpcError::invalid("to", why))?;
    Ok(Map::from_iter([("team".into(), team.into()), ("author".into(), caller.user.into())]))
}

/// Validates the parameters and returns the unencrypted fields that the call sets.
fn validated_fields(state: &State, params: &Params) -> Result<Map<String, Value>, RpcError> {
    let all = configured_feeds(state);
    let args = Args::read(params);
    let old = all.get(feed_config::feed_name_param(params)).map(|feed| feed.form);
    let form = Args::read(params)
        .r#as
        .map(|word| NotificationFormat::deserialize(Value::from(word)))
        .transpose()
        .map_err(|why| RpcError::invalid("as", why))?;
    let form = form.or(old).unwrap_or_default();
    check_field_rules(state, params, form, old)?;
    let shown = args
        .to
        .map(|to| parse_feed_destination(form, to))
        .transpose()
        .map_err(|why| RpcError::invalid("to", why))?;
    let is_moved = shown.zip(all.get(args.name)).is_some_and(|(to, feed)| to != feed.receiver)
        || args.to.is_some_and(|to| to.starts_with("http://"));
    check_headers(state, &args, form, is_moved)?;
    let after = if old.is_none() {
        Some(state.chain.index)
    } else {
        feed_position_after_skip(state, params)?
    };
    let given = json!({
        "as": form,
        "receiver": shown,
        "what": updated_feed_filter(state, params, form),
        "authority": args.authority.filter(|it| !it.is_empty()),
        "from": args.from.filter(|it| !it.is_empty()),
        "after": after,
    });
    let mut fields = given.as_object().cloned().unwrap_or_default();
    fields.retain(|_, value| !value.is_null());
    Ok(fields)
}

fn check_headers(
    state: &State,
    args: &Args<'_>,
    form: NotificationFormat,
    is_moved: bool,
) -> Result<(), RpcError> {
    let refuse = |why: &str| RpcError::invalid("headers", why);
    let has_stored = state.config.get_by_segments(&[SECTION, args.name, "headers"]).is_some();
    match args.headers {
        None if has_stored && is_moved => {
            Err(refuse("stored headers go to no other host, and to no new http:// URL")
                .hint("give `headers` again, or an empty text to remove them"))
        }
        None | Some("") => Ok(()),
        Some(_) if matches!(form, NotificationFormat::Mail | NotificationFormat::Lines) => {
            Err(refuse("only a feed to a URL has headers"))
        }
        Some(text) => feed_config::parse_headers(text).map(drop).map_err(|why| refuse(&why)),
    }
}

/// Checks that the call's fields are valid for the feed's format `form`, and that a new feed does
/// not exceed the limit on feeds. `old` is the format of the stored feed, or `None` for a new feed.
fn check_field_rules(
    state: &State,
    params: &Params,
    form: NotificationFormat,
    old: Option<NotificationFormat>,
) -> Result<(), RpcError> {
    let args = Args::read(params);
    let what = Args::read(params)
        .what
        .map(NotificationFeedFilter::deserialize)
        .transpose()
        .map_err(|why| RpcError::invalid("what", why))?;
    let rules = [
        (
            args.from.filter(|it| !it.is_empty()).is_none_or(is_mail_address),
            "from",
            "give one mail address",
        ),
        (
            args.from.filter(|it| !it.is_empty()).is_none() || form == NotificationFormat::Mail,
            "from",
            "only a mail has a sender",
        ),
        (old == Some(form) || args.to.is_some(), "to", "say where the feed goes"),
        (
            args.secret.filter(|it| !it.is_empty()).is_none_or(is_valid_signing_key),
            "secret",
            "give whsec_ and 24 bytes or more in base64",
        ),
        (
            args.secret.filter(|it| !it.is_empty()).is_none()
                || form == NotificationFormat::Webhook,
            "secret",
            "only a webhook is signed",
        ),
        (
            args.authority
                .filter(|it| !it.is_empty())
                .is_none_or(|pem| pem.contains("BEGIN CERTIFICATE")),
            "authority",
            "give PEM",
        ),
        (
            what.iter().flat_map(|what| &what.names).all(|job| {
                crate::find_public_or_internal_job(job)
                    .or(crate::find_available_job(state, job))
                    .is_some()
            }),
            "what",
            "`names` has no such job",
        ),
    ];
    if let Some((_, field, why)) = rules.into_iter().find(|(holds, ..)| !holds) {
        return Err(RpcError::invalid(field, why));
    }
    Ok(())
}

/// Returns the value of the parameter `skip`, which is the index of the last history record that
/// the feed must not send. Returns `None` if the parameter is absent or the feed has already passed
/// that record. The index is stored in the feed's field `after`.
fn feed_position_after_skip(state: &State, params: &Params) -> Result<Option<u64>, RpcError> {
    let Some(last) = Args::read(params).skip else { return Ok(None) };
    if last > state.chain.index {
        return Err(RpcError::invalid("skip", "there is no such record yet")
            .hint("the feed's error in feed_list names the record"));
    }
    Ok(Some(last).filter(|last| *last > state.feed_cursor(feed_config::feed_name_param(params))))
}

/// Returns the record filter to store in the feed's field `what`, or null to keep the stored
/// filter. Each key that the call lacks stays.
fn updated_feed_filter(state: &State, params: &Params, form: NotificationFormat) -> Value {
    let Args { name, what, .. } = Args::read(params);
    let stored = match state.config.get_by_segments(&[SECTION, name]) {
        Some(_) if what.is_none() => return Value::Null,
        Some(feed) => feed.to_redacted_value()["what"].take(),
        None if form.is_human_readable() => json!({"parts": false}),
        None if what.is_none() => return Value::Null,
        None => Value::Null,
    };
    with_kept_fields(what.and_then(Value::as_object).unwrap_or(&Params::new()), stored).into()
}

async fn feed_set(run: Run) -> Result<Value, JobError> {
    let at = path(&[SECTION, feed_config::feed_name_param(run.params())]);
    run.depend_on(&at);
    let mut fields = team_fields(&run.state(), run.caller_and_time(), run.params())?;
    fields.extend(validated_fields(&run.state(), run.params())?);
    for (key, value) in fields {
        run.set_config(&at.child(&key), value)?;
    }
    let args = Args::read(run.params());
    for (key, text) in [("to", args.to), ("secret", args.secret), ("headers", args.headers)] {
        text.filter(|it| !it.is_empty())
            .map_or(Ok(()), |text| run.set_secret(&at.child(key), &text.into()))?;
    }
    let removed = REMOVABLE.into_iter().filter(|key| call_removes_field(run.params(), key));
    for key in removed.chain(["paused"]) {
        if run.state().config.get(&at.child(key)).is_some() {
            run.remove_config(&at.child(key))?;
        }
    }
    Ok(Value::Null)
}
