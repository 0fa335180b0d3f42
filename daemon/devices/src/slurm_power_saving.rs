//! Finds the nodes that Slurm's power saving switches off while they are drained. slurm.conf(5)
//! describes the settings.

use crate::hostlist;
use std::collections::BTreeMap;

const NEVER: u64 = u64::MAX;

fn seconds(text: &str) -> Option<u64> {
    if text == "INFINITE" { Some(NEVER) } else { text.trim_end_matches(" sec").parse().ok() }
}

/// Each such node with its `SuspendTime`. The texts come from `scontrol show config` and
/// `scontrol --oneliner show partition`.
pub fn suspend_times(config: &str, partitions: &str) -> BTreeMap<String, u64> {
    let setting = |key: &str| {
        let mut pairs = config.lines().filter_map(|line| line.split_once('='));
        let value = pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim());
        value.filter(|value| *value != "(null)").unwrap_or_default()
    };
    let spares_drained =
        setting("SuspendExcStates").split(',').any(|it| it.eq_ignore_ascii_case("drain"));
    if spares_drained || setting("SuspendProgram").is_empty() {
        return BTreeMap::new();
    }
    let mut times = BTreeMap::<String, Option<u64>>::new();
    for line in partitions.lines() {
        let field = |key| line.split(' ').find_map(|it| it.strip_prefix(key)).unwrap_or_default();
        let is_spared =
            setting("SuspendExcParts").split(',').any(|it| it == field("PartitionName="));
        let time = if is_spared { Some(NEVER) } else { seconds(field("SuspendTime=")) };
        for node in hostlist::expand(field("Nodes=")).unwrap_or_default() {
            let longest = times.entry(node).or_default();
            *longest = time.max(*longest);
        }
    }
    // A list with `:COUNT` spares no particular node.
    let spared = setting("SuspendExcNodes");
    let spared = spared
        .rsplit_once(':')
        .map_or(spared, |(_, rest)| rest.split_once(',').map_or("", |it| it.1));
    for node in hostlist::expand(spared).unwrap_or_default() {
        times.remove(&node);
    }
    let global = seconds(setting("SuspendTime"));
    let known = times.into_iter().filter_map(|(node, time)| Some((node, time.or(global)?)));
    known.filter(|(_, time)| *time != NEVER).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_nothing_spares_are_listed() {
        let partitions = "PartitionName=all AllocNodes=ALL Nodes=n[1-3] SuspendTime=GLOBAL\n\
                          PartitionName=eco Nodes=n3 SuspendTimeout=5 SuspendTime=900";
        for (lines, expected) in [
            ("", "n1:60 n2:60 n3:900"),
            ("SuspendTime = INFINITE", "n3:900"),
            ("SuspendProgram = (null)", ""),
            ("SuspendExcStates = down,Drain", ""),
            ("SuspendExcParts = eco", "n1:60 n2:60"),
            ("SuspendExcNodes = n[1-2]", "n3:900"),
            ("SuspendExcNodes = n[1-2]:1,n3", "n1:60 n2:60"),
        ] {
            let config = format!("{lines}\nSuspendProgram = /off\nSuspendTime = 60 sec");
            let found = suspend_times(&config, partitions).into_iter();
            let found = Vec::from_iter(found.map(|(node, time)| format!("{node}:{time}")));
            assert_eq!(found.join(" "), expected, "{lines}");
        }
    }
}
