//! The rules that say who may connect to a database, as lines of `pg_hba.conf`.
//!
//! Tiebeam parses each rule itself. PostgreSQL reloads a file with a bad line without an error, and
//! then fails at its next start.

use crate::config::{OWNER_ROLE, SUPERUSER_ROLE};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

const RULES_MAX: usize = 200;
const RULE_BYTES_MAX: usize = 250;
const SAME_NETWORKS: [&str; 2] = ["samehost", "samenet"];
const FORM: &str = "give five fields, such as: hostssl shop app 10.1.0.0/16 scram-sha-256";

/// A database's own rules, and the addresses from which its instances connect to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub rules: Vec<String>,
    pub nodes: BTreeSet<IpAddr>,
}

impl Access {
    /// The lines that admit the superuser from the nodes, and from nowhere else.
    pub fn superuser_lines(&self) -> String {
        let admit = self.nodes.iter().map(|address| {
            let bits = if address.is_ipv4() { 32 } else { 128 };
            format!("hostssl all,replication {SUPERUSER_ROLE} {address}/{bits} scram-sha-256\n")
        });
        admit.chain([format!("host all,replication {SUPERUSER_ROLE} all reject\n")]).collect()
    }
}

/// Narrows parsed rules, so that they admit nobody but the owner. Rules that reject stay, because
/// the owner may be in a group that they name. So do those of the readers of physical slots.
pub fn only_for_owner(rules: &[String]) -> Vec<String> {
    let narrow = |rule: &String| match Vec::from_iter(rule.split(' '))[..] {
        [.., "reject"] | [_, "replication", ..] => Some(rule.clone()),
        [kind, databases, roles, network, method] if names_owner(roles) => {
            Some(format!("{kind} {databases} {OWNER_ROLE} {network} {method}"))
        }
        _ => None,
    };
    rules.iter().filter_map(narrow).collect()
}

fn names_owner(roles: &str) -> bool {
    roles.split(',').any(|role| ["all", OWNER_ROLE].contains(&role))
}

/// Quotes, `@`, `/` and `#` all mean something in the file, so no name may have them first.
fn is_name_list(field: &str, allows_groups: bool) -> bool {
    field.split(',').all(|name| {
        let name = name.strip_prefix('+').filter(|_| allows_groups).unwrap_or(name);
        (1..=63).contains(&name.len())
            && !name.starts_with('@')
            && name.chars().all(|c| c.is_alphanumeric() || "_-.$@".contains(c))
    })
}

fn is_network(field: &str) -> bool {
    let Some((address, bits)) = field.split_once('/') else {
        return field == "all" || SAME_NETWORKS.contains(&field);
    };
    let most = match address.parse() {
        Ok(IpAddr::V4(_)) => 32,
        Ok(IpAddr::V6(_)) => 128,
        Err(_) => return false,
    };
    bits.parse::<u8>().is_ok_and(|number| number <= most && number.to_string() == bits)
}

fn parse_rule(text: &str) -> Result<String, &'static str> {
    if text.chars().any(|c| c.is_control() && c != '\t') {
        return Err("it has a line break; give each rule as an item of the list");
    }
    let fields = Vec::from_iter(text.split([' ', '\t']).filter(|field| !field.is_empty()));
    let why = match fields[..] {
        ["local", ..] => "the socket is only for the superuser; begin with hostssl or host",
        [_, _, _, _, _, option, ..] if option.contains('=') => "options are not taken",
        ["hostnossl", _, _, _, method] if method != "reject" => {
            "hostnossl can only reject; begin with hostssl or host"
        }
        [kind, _, _, _, _] if !["host", "hostssl", "hostnossl"].contains(&kind) => {
            "begin with hostssl or host"
        }
        [_, databases, roles, _, _]
            if !is_name_list(databases, false) || !is_name_list(roles, true) =>
        {
            "give names with commas between them, or all; no quotes, patterns or @file"
        }
        [_, _, _, network, _] if !is_network(network) => {
            "give all, samehost, samenet, or a CIDR such as 10.1.0.0/16"
        }
        [_, _, _, _, "scram-sha-256" | "md5" | "reject"] if text.len() > RULE_BYTES_MAX => {
            "it has over 250 bytes; make two rules of it"
        }
        [_, _, _, _, "scram-sha-256" | "md5" | "reject"] => return Ok(fields.join(" ")),
        [_, _, _, _, _] => "the method must be scram-sha-256, md5 or reject",
        _ => FORM,
    };
    Err(why)
}

/// Returns the rules with one space between their fields.
///
/// # Errors
/// The text names the first bad rule by its number.
pub fn parse(rules: &[String]) -> Result<Vec<String>, String> {
    if rules.len() > RULES_MAX {
        return Err(format!("give {RULES_MAX} rules at most"));
    }
    let parse = |(rule, number): (&String, u32)| {
        parse_rule(rule).map_err(|why| format!("rule {number}: {why}"))
    };
    rules.iter().zip(1..).map(parse).collect()
}

/// Warnings for rules that [`parse`] has returned.
pub fn warnings(rules: &[String]) -> Vec<String> {
    let fields = Vec::from_iter(rules.iter().map(|rule| Vec::from_iter(rule.split(' '))));
    let admitting = fields.iter().zip(1..).filter(|(rule, _)| rule.last() != Some(&"reject"));
    let in_clear = admitting.clone().filter(|(rule, _)| rule[0] == "host");
    let mut warnings = Vec::from_iter(in_clear.map(|(_, number): (_, u32)| {
        format!("rule {number} also admits connections without TLS; hostssl does not")
    }));
    let decides = |rule: &&Vec<&str>| {
        rule[0] != "hostnossl"
            && names_owner(rule[2])
            && (rule[4] != "reject" || rule[1] == "all" && rule[3] == "all")
    };
    if !rules.is_empty() && fields.iter().find(decides).is_none_or(|rule| rule[4] == "reject") {
        warnings.push(format!("no rule admits the role {OWNER_ROLE}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "hostssl shop app 10.1.0.0/16 scram-sha-256";

    #[test]
    fn rules_are_stored_with_single_spaces() {
        for (given, stored) in [
            (GOOD, GOOD),
            ("hostnossl all all samenet reject", "hostnossl all all samenet reject"),
            (" host\tall  +staff,j.doe@x  ::1/128 md5 ", "host all +staff,j.doe@x ::1/128 md5"),
            ("host replication,a-b all all reject", "host replication,a-b all all reject"),
        ] {
            assert_eq!(parse(&[given.to_owned()]), Ok(vec![stored.to_owned()]));
        }
    }

    #[test]
    fn rules_for_the_owner_alone_admit_it_nowhere_new() {
        let rules = [
            GOOD,
            "host all +contractors 10.9.0.0/16 reject",
            "hostssl all +staff all md5",
            "hostssl shop app,admin 10.2.0.0/16 md5",
            "hostssl replication barman all md5",
            "host all all samenet md5",
        ];
        let narrowed = [
            rules[1],
            "hostssl shop admin 10.2.0.0/16 md5",
            rules[4],
            "host all admin samenet md5",
        ];
        assert_eq!(only_for_owner(&rules.map(String::from)), narrowed);
    }

    #[test]
    fn a_bad_rule_is_refused_by_its_number() {
        for (rule, why) in [
            ("host all all all trust", "method"),
            ("host all all all password", "method"),
            ("local all all peer", "socket"),
            ("hostnossl all all all md5", "begin with"),
            ("host @dbs all all md5", "@file"),
            ("host all a,@users all md5", "@file"),
            ("host all +@users all md5", "@file"),
            ("host all /^a all md5", "patterns"),
            ("host \"a\" all all md5", "quotes"),
            ("host a, all all md5", "names"),
            ("host all a#b all md5", "names"),
            ("hostssl all all all md5 clientcert=verify-ca", "options"),
            ("host all all all md5\nhost all all all trust", "line break"),
            ("host all all 10.0.0.0/33 md5", "CIDR"),
            ("host all all 10.0.0.0/+8 md5", "CIDR"),
            ("host all all 10.0.0.1 md5", "CIDR"),
            ("host all all 010.0.0.0/8 md5", "CIDR"),
            ("host all all db.example.com md5", "CIDR"),
            ("host all all 10.0.0.0 255.0.0.0 md5", "five fields"),
            ("", "five fields"),
        ] {
            let error = parse(&[GOOD.to_owned(), rule.to_owned()]).unwrap_err();
            assert!(error.starts_with("rule 2: ") && error.contains(why), "{rule}: {error}");
        }
    }

    #[test]
    fn clear_connections_and_a_locked_out_owner_get_warnings() {
        let warnings_of = |rules: &[&str]| {
            warnings(&Vec::from_iter(rules.iter().map(ToString::to_string))).join("; ")
        };
        assert_eq!(warnings_of(&[]), "");
        assert_eq!(warnings_of(&["hostnossl all all all reject", "hostssl all all all md5"]), "");
        assert_eq!(warnings_of(&["host all bob all reject", "hostssl all all all md5"]), "");
        assert!(warnings_of(&["host all admin all md5"]).starts_with("rule 1 also admits"));
        for rules in [&[GOOD][..], &["host all all all reject", "hostssl all admin all md5"]] {
            assert_eq!(warnings_of(rules), "no rule admits the role admin");
        }
    }
}
