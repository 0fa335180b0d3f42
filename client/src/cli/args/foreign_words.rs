//! The words that people bring from Consul, etcd, kubectl and git, and what they mean here.
//!
//! The table is asked only about a line that has turned out to mean nothing, so it never hides a
//! command or a plug-in's job.

use Meaning::{Command, Tip};

/// What Tiebeam makes of another tool's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// This command takes the same further words, and does the same.
    Command(&'static str),
    /// The words are refused with this hint.
    Tip(&'static str),
}

const SET: &str = "`tiebeam config set PATH VALUE` sets a value. VALUE is YAML";
/// The tip for those who look for logs.
pub const LOGS: &str = "`tiebeam follow ID` prints a job's output, `tiebeam what-happened` the \
                        cluster's events, and `tiebeam log collect` the nodes' journals";

/// The spellings of each entry are separated by commas. The longest match wins.
const WORDS: &[(&str, Meaning)] = &[
    ("job list,job ls,job history,get jobs", Command("history")),
    ("job cancel,job stop,job kill,job abort", Command("cancel")),
    ("job logs,job log,job output,job follow", Command("follow")),
    ("job show,job info,job get,job status,job describe,describe job", Command("show")),
    ("job wait", Command("wait")),
    ("job result", Command("result")),
    ("job start", Command("start")),
    (
        "job run,run",
        Tip("a job is a command, such as `tiebeam node list`; `tiebeam jobs` lists them"),
    ),
    ("undo", Command("config undo")),
    ("rollback", Command("config rollback")),
    ("blame", Command("config blame")),
    ("bisect", Command("config bisect")),
    ("diff", Command("config diff")),
    ("edit", Command("config edit")),
    ("import", Command("config import")),
    ("export", Command("config export")),
    ("watch,kv watch", Command("config watch")),
    ("get,kv get,config read,config cat", Command("config get")),
    ("ls,kv list,kv ls", Command("config keys")),
    ("del,kv delete,kv del,config del,config rm,config unset", Command("config delete")),
    ("secret set,secret put,secret add,secret create", Command("config set --secret")),
    ("secret get,secret show", Tip("`tiebeam config get PATH --reveal` prints a secret")),
    ("put,set,kv put,kv set,config put,config add,config create,config write", Tip(SET)),
    ("kv import", Tip("`tiebeam config import FILE --path app/NAME` also reads Consul's export")),
    ("kv export", Tip("`tiebeam config export PATH` prints a file that `config import` reads")),
    ("kv", Tip("`tiebeam config --help` lists the commands for values")),
    (
        "txn",
        Tip("the job `config_change` writes several paths at once: `tiebeam help config_change`"),
    ),
    ("config revert,config reset", Tip("`tiebeam config undo JOB` undoes one change")),
    (
        "config apply",
        Tip("`tiebeam config import FILE` merges a file, and `tiebeam cluster apply` makes the \
             cluster match its definition"),
    ),
    ("members,member list,get nodes,endpoint status,endpoint health,health", Command("status")),
    ("describe", Command("what-happened")),
    ("events,get events", Command("what-happened")),
    (
        "drain,cordon,node drain,node cordon",
        Tip("`tiebeam node suspend NODE` takes a node out of service"),
    ),
    ("uncordon,node uncordon", Tip("`tiebeam node resume NODE` returns a node to service")),
    ("webhook list,webhook ls,webhooks", Command("feed list")),
    (
        "webhook,hook",
        Tip("a feed sends jobs and events to a URL: `tiebeam feed set NAME --to URL`"),
    ),
    (
        "backup,snapshot",
        Tip("`tiebeamd backup` on a node saves the cluster, and `tiebeam db backup start` a \
             database"),
    ),
    (
        "acl,role,policy",
        Tip("`tiebeam permit issue USER --may config_get --paths PATH` gives a right"),
    ),
    (
        "cron,cronjob",
        Tip("`tiebeam schedule add NAME --cron '0 2 * * *' --job JOB` runs a job regularly"),
    ),
    ("lease,elect", Tip("`tiebeam lock NAME -- COMMAND` runs a command on one server at a time")),
];

const COMPARE: &str = "`--expect-revision NUMBER` sets the value only if nobody has changed it \
                       since that revision, which `tiebeam config log PATH -n 1` shows";
const WHOLE_PATH: &str = "a path includes everything below it, so leave that flag out";

/// A command, the words that it does not take, and the tip for them.
const ARGUMENTS: &[(&str, &str, &str)] = &[
    (
        "config set",
        "--if-value,--if,--cas,--modify-index,--prev-value,--version,--if-revision",
        COMPARE,
    ),
    ("config set", "--file,--from-file", "`'{< FILE}'` as the value stands for the file's content"),
    (
        "config set",
        "--ttl,--lease",
        "values do not expire; `--confirm-within TIME` reverts a change unless you confirm it",
    ),
    ("config get", "--prefix,--recurse,--recursive,-r", WHOLE_PATH),
    ("config watch", "--prefix,--recurse,--recursive,-r", WHOLE_PATH),
    ("config delete", "--prefix,--recurse,--recursive,-r", WHOLE_PATH),
    ("config get", "--watch,-w,--follow", "`tiebeam config watch PATH` prints each change"),
    ("config get", "--keys,--keys-only", "`tiebeam config keys PATH` lists the keys"),
    (
        "config diff",
        "--since,--from",
        "give the time or revision without a flag: `tiebeam config diff 2h`",
    ),
    ("config log", "-p,--patch", "`--values` shows the old and the new values"),
];

/// The meaning of the words with which `line` begins, and their number.
pub fn meaning(line: &[String]) -> Option<(Meaning, usize)> {
    let spellings =
        WORDS.iter().flat_map(|(all, meaning)| all.split(',').map(move |it| (it, *meaning)));
    let fitting = spellings.filter(|(words, _)| begins_with(line, words));
    fitting.map(|(words, meaning)| (meaning, words.split(' ').count())).max_by_key(|it| it.1)
}

/// The tip for a word that the command at the beginning of `line` has not expected.
pub fn argument_tip(line: &[String], unexpected: &str) -> Option<&'static str> {
    if begins_with(line, "config import") && !unexpected.starts_with('-') {
        return Some("give the path by its flag: `tiebeam config import FILE --path PATH`");
    }
    let fits = |(command, flags, _): &&(&str, &str, &str)| {
        begins_with(line, command) && flags.split(',').any(|flag| flag == unexpected)
    };
    ARGUMENTS.iter().find(fits).map(|(.., tip)| *tip)
}

fn begins_with(line: &[String], words: &str) -> bool {
    line.iter().take(words.split(' ').count()).map(String::as_str).eq(words.split(' '))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_longest_spelling_wins() {
        assert_eq!(meaning(&words("get nodes")), Some((Command("status"), 2)));
        assert_eq!(meaning(&words("get app/nodes")), Some((Command("config get"), 1)));
        assert_eq!(meaning(&words("job")), None);
    }

    #[test]
    fn no_command_of_the_table_leads_back_into_it() {
        for (_, found) in WORDS {
            if let Command(command) = found {
                assert_eq!(meaning(&words(command)), None, "{command}");
            }
        }
    }
}
