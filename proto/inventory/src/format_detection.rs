//! Detects the format of an inventory file. A wrong guess would register bogus devices, so an
//! ambiguous file stays unknown. Only a certain result overrides the format that the caller named.

use crate::csv_reader::CsvHeader;
use crate::{InventoryFormat, ansible, clustershell, genders_pdsh_hosts, slurm};
use std::collections::BTreeSet;
use std::net::IpAddr;
use tiebeam_proto::yaml::{self, Content, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DetectedInventoryFormat {
    /// The file is valid in no other format.
    Certain(InventoryFormat),
    Likely(InventoryFormat),
    Unknown,
}

impl DetectedInventoryFormat {
    pub fn format(self) -> Option<InventoryFormat> {
        match self {
            DetectedInventoryFormat::Certain(format) | DetectedInventoryFormat::Likely(format) => {
                Some(format)
            }
            DetectedInventoryFormat::Unknown => None,
        }
    }
}

fn is_ip(word: &str) -> bool {
    word.trim().parse::<IpAddr>().is_ok()
}

pub fn detect_format(text: &str) -> DetectedInventoryFormat {
    let is_content = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let lines: Vec<&str> = text.lines().filter(is_content).collect();
    if lines.iter().any(|line| slurm::is_slurm_line(line)) {
        return DetectedInventoryFormat::Certain(InventoryFormat::Slurm);
    }
    let is_ini = |line: &&str| !line.starts_with(' ') && ansible::is_section_header(line);
    if lines.iter().any(is_ini) || ansible::has_yaml_groups(text) {
        return DetectedInventoryFormat::Certain(InventoryFormat::Ansible);
    }
    if let Some(found) = detect_yaml_or_clustershell(text, &lines) {
        return found;
    }
    if lines.iter().any(|line| line.contains(" ansible_")) {
        return DetectedInventoryFormat::Likely(InventoryFormat::Ansible);
    }
    let words: Vec<Vec<&str>> =
        lines.iter().map(|line| genders_pdsh_hosts::split_line_words(line)).collect();
    if let Some(found) = detect_hosts_file(&words) {
        return found;
    }
    let header = CsvHeader::find(text);
    if header.as_ref().is_some_and(|header| header.proves_csv_format(text)) {
        return DetectedInventoryFormat::Certain(InventoryFormat::Csv);
    }
    let begins_with_header = header.is_some_and(|header| header.row == 0);
    match split_columns(&lines) {
        Some(rows) if begins_with_header || has_address_column(&rows) => {
            DetectedInventoryFormat::Likely(InventoryFormat::Csv)
        }
        Some(_) if words.iter().all(|line| line.len() == 1) => DetectedInventoryFormat::Unknown,
        _ => detect_pdsh_or_genders(&words),
    }
}

/// Detects the formats whose lines are `name: value`.
fn detect_yaml_or_clustershell(text: &str, lines: &[&str]) -> Option<DetectedInventoryFormat> {
    let flat: Option<Vec<_>> =
        lines.iter().map(|line| clustershell::parse_flat_groups_line(line)).collect();
    let has_addresses = lines.iter().any(|line| starts_with_ip_address(line));
    if let Some(flat) = flat.filter(|flat| !flat.is_empty() && !has_addresses) {
        if flat.iter().any(|(_, nodes)| nodes.contains(['[', '@'])) {
            return Some(DetectedInventoryFormat::Certain(InventoryFormat::ClusterShell));
        }
        // If every value is an IP address, as in `n1: 10.0.0.1`, the lines map devices to addresses
        // and are not ClusterShell groups.
        if flat.iter().all(|(_, nodes)| is_ip(nodes)) {
            return Some(DetectedInventoryFormat::Unknown);
        }
        return Some(DetectedInventoryFormat::Likely(InventoryFormat::ClusterShell));
    }
    let first = lines.iter().find(|line| line.trim_end() != "---")?.trim();
    let is_key = first.split_once(':').is_some_and(|(key, rest)| {
        !key.contains([' ', ',', ';']) && (rest.is_empty() || rest.starts_with(' '))
    });
    if !is_key && !first.starts_with('{') {
        return None;
    }
    match yaml::read(text) {
        Ok(Some(Node { content: Content::Map(all), .. })) if clustershell::is_groups_yaml(&all) => {
            Some(DetectedInventoryFormat::Certain(InventoryFormat::ClusterShell))
        }
        Ok(Some(Node { content: Content::Map(_), .. })) => {
            Some(DetectedInventoryFormat::Likely(InventoryFormat::Yaml))
        }
        // The first line looks like YAML, but the text is not a valid YAML map. Treat it as YAML
        // only if it has no CSV header. A CSV file may begin with a title row such as `Inventory:
        // rack 1`, which also looks like YAML.
        _ => CsvHeader::find(text)
            .is_none()
            .then_some(DetectedInventoryFormat::Likely(InventoryFormat::Yaml)),
    }
}

fn starts_with_ip_address(line: &str) -> bool {
    // Also split at `%`, which precedes the zone in an IPv6 link-local address such as
    // `fe80::1%eth0`.
    line.split([' ', '\t', '%']).find(|word| !word.is_empty()).is_some_and(is_ip)
}

/// Detects the `/etc/hosts` format. An IP address followed by a single word is not conclusive,
/// because genders and pdsh files may also list hosts by IP address.
fn detect_hosts_file(lines: &[Vec<&str>]) -> Option<DetectedInventoryFormat> {
    let is_host_line = |words: &Vec<&str>| match &words[..] {
        [address, names @ ..] if !names.is_empty() => {
            starts_with_ip_address(address)
                && names.iter().all(|n| !is_ip(n) && !n.contains(['=', ',']))
        }
        _ => false,
    };
    if lines.is_empty() || !lines.iter().all(is_host_line) {
        return None;
    }
    if lines
        .iter()
        .any(|words| words.len() > 2 || genders_pdsh_hosts::is_stock_hosts_file_name(words[1]))
    {
        return Some(DetectedInventoryFormat::Certain(InventoryFormat::Hosts));
    }
    let names: BTreeSet<&str> = lines.iter().map(|words| words[1]).collect();
    Some(if 2 * names.len() > lines.len() {
        DetectedInventoryFormat::Likely(InventoryFormat::Hosts)
    } else {
        DetectedInventoryFormat::Unknown
    })
}

/// Splits the lines into cells, if some separator gives all lines the same number of columns.
fn split_columns<'a>(lines: &[&'a str]) -> Option<Vec<Vec<&'a str>>> {
    if lines.len() < 2 || lines.iter().any(|line| line.contains('[')) {
        return None;
    }
    [',', ';', '\t'].into_iter().find_map(|separator| {
        let rows: Vec<Vec<&str>> =
            lines.iter().map(|line| line.split(separator).collect()).collect();
        let width = rows[0].len();
        (width > 1 && rows.iter().all(|row| row.len() == width)).then_some(rows)
    })
}

/// Whether the rows after the first have at least one column of IP addresses and at least one other
/// column.
fn has_address_column(rows: &[Vec<&str>]) -> bool {
    let is_of_addresses = |at: usize| rows[1..].iter().all(|row| is_ip(row[at]));
    (0..rows[0].len()).any(is_of_addresses) && !(0..rows[0].len()).all(is_of_addresses)
}

fn detect_pdsh_or_genders(lines: &[Vec<&str>]) -> DetectedInventoryFormat {
    // A genders line has a host list followed by attributes, but `n1 n2` lists two hosts. The
    // second word therefore counts as an attribute only if the two words differ before their first
    // digit or `[`.
    let has_attributes = |words: &Vec<&str>| match words[..] {
        [hosts, attributes] => {
            !hosts.ends_with(',') && host_name_prefix(hosts) != host_name_prefix(attributes)
        }
        _ => false,
    };
    let has_labels = |words: &Vec<&str>| words.get(1).is_some_and(|word| word.contains('='));
    let widest = lines.iter().map(Vec::len).max().unwrap_or(0);
    if widest <= 1 {
        DetectedInventoryFormat::Likely(InventoryFormat::Pdsh)
    } else if lines.iter().any(has_labels) || widest == 2 && lines.iter().any(has_attributes) {
        DetectedInventoryFormat::Likely(InventoryFormat::Genders)
    } else {
        DetectedInventoryFormat::Unknown
    }
}

/// The part of a name before its number or range.
fn host_name_prefix(name: &str) -> &str {
    name.split(|c: char| c.is_ascii_digit() || c == '[').next().unwrap_or(name)
}
