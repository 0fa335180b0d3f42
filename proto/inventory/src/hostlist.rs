//! Host lists as Slurm, pdsh and ClusterShell write them: `n[0001-0100,0200].rack3,n[1-9/2]`.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of names that one host list may expand to. It is more devices than a
/// configuration can hold.
pub const NAMES_MAX: usize = 32_768;
/// Maximum length of a name in bytes, as in DNS.
const NAME_BYTES_MAX: usize = 253;

/// Splits a list at the commas outside brackets.
pub fn split_outside_brackets(list: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    let separates = move |c: char| {
        inside = (inside || c == '[') && c != ']';
        c == ',' && !inside
    };
    list.split(separates).map(str::trim).filter(|item| !item.is_empty())
}

/// Expands a list into its names, preserving their order.
///
/// # Errors
/// A range is malformed, or the list is too long.
pub fn expand(list: &str) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for item in split_outside_brackets(list) {
        names.extend(expand_item(item, NAMES_MAX - names.len())?);
    }
    Ok(names)
}

fn too_many_names_error() -> String {
    format!("a list stands for {NAMES_MAX} names at most, each of {NAME_BYTES_MAX} bytes at most")
}

fn expand_item(mut rest: &str, names_max: usize) -> Result<Vec<String>, String> {
    let mut groups: Vec<Vec<String>> = Vec::new();
    let mut count = 1;
    let mut bytes = 0;
    while !rest.is_empty() {
        let (parts, after) = match rest.strip_prefix('[') {
            Some(open) => {
                let (ranges, after) = open.split_once(']').ok_or("a `[` has no `]`")?;
                (expand_ranges(ranges)?, after)
            }
            None => {
                let (text, after) = rest.split_at(rest.find('[').unwrap_or(rest.len()));
                (vec![text.to_owned()], after)
            }
        };
        count *= parts.len();
        bytes += parts[0].len();
        if count > names_max || bytes > NAME_BYTES_MAX {
            return Err(too_many_names_error());
        }
        // Concatenate adjacent pieces of the pattern that each have only one possible value. The
        // expansion below copies all names once per entry of `groups`, so fewer entries make it
        // faster.
        match (groups.last_mut(), &parts[..]) {
            (Some(last), [only]) if last.len() == 1 => last[0].push_str(only),
            _ => groups.push(parts),
        }
        rest = after;
    }
    let extend = |names: Vec<String>, parts: &Vec<String>| {
        names.iter().flat_map(|a| parts.iter().map(move |b| format!("{a}{b}"))).collect()
    };
    Ok(groups.iter().fold(vec![String::new()], extend))
}

/// Expands ranges such as `01-03,7,10-20/5`. Each number is padded to the width of its range's
/// first number.
fn expand_ranges(ranges: &str) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for range in ranges.split(',').map(str::trim) {
        let (range, step) = range.split_once('/').unwrap_or((range, "1"));
        let step =
            parse_number(step).filter(|step| *step > 0).ok_or("a step is a number: [1-9/2]")?;
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        let bounds =
            parse_number(low).zip(parse_number(high)).filter(|(first, last)| first <= last);
        let (first, last) = bounds.ok_or("a range has rising numbers, such as [01-20,30]")?;
        if all.len() + ((last - first) / step) as usize >= NAMES_MAX {
            return Err(too_many_names_error());
        }
        let numbers = (first..=last).step_by(step as usize);
        all.extend(numbers.map(|number| format!("{number:0width$}", width = low.len())));
    }
    Ok(all)
}

fn parse_number(digits: &str) -> Option<u32> {
    let fits = digits.len() <= 9 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| fits)
}

/// Yields `(prefix, digits, suffix)` for each number in a name.
fn split_at_numbers(name: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let cut = runs.scan(0, move |end, run| {
        let start = std::mem::replace(end, *end + run.len());
        Some((&name[..start], &name[start..*end], &name[*end..]))
    });
    // Yield nothing for a name that already contains `[`, such as a bracketed IPv6 address, so that
    // the name is never compressed into a range. Its own brackets could not be told from those of
    // the range.
    cut.filter(move |(_, digits, _)| parse_number(digits).is_some() && !name.contains('['))
}

/// Compresses names into a short host list with ranges.
pub fn compress_names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: BTreeSet<&str> = names.into_iter().collect();
    let mut pattern_counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for (before, _, after) in names.iter().flat_map(|name| split_at_numbers(name)) {
        *pattern_counts.entry((before, after)).or_default() += 1;
    }
    let mut items = BTreeSet::new();
    let mut families: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for name in names {
        match split_at_numbers(name)
            .max_by_key(|(before, _, after)| pattern_counts[&(*before, *after)])
        {
            Some((before, digits, after)) => {
                families.entry((before, after)).or_default().push(digits);
            }
            None => drop(items.insert(name.to_owned())),
        }
    }
    items.extend(families.into_iter().map(|((before, after), digits)| match digits[..] {
        [only] => format!("{before}{only}{after}"),
        _ => format!("{before}[{}]{after}", format_ranges(digits)),
    }));
    Vec::from_iter(items).join(",")
}

fn format_ranges(mut all: Vec<&str>) -> String {
    all.sort_by_key(|digits| (digits.len(), *digits));
    let follows = |a: &&str, b: &&str| {
        parse_number(a)
            .is_some_and(|number| format!("{:0width$}", number + 1, width = a.len()) == *b)
    };
    let range = |run: &[&str]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.concat(),
    };
    all.chunk_by(follows).map(range).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn lists_are_read_and_written_as_slurm_does() {
        for (list, names) in [
            ("n[0099-0101,0200]", "n0099 n0100 n0101 n0200"),
            ("login,n[9-10].rack3", "login n9.rack3 n10.rack3"),
            ("10.2.0.[17,40-41]", "10.2.0.17 10.2.0.40 10.2.0.41"),
            ("n[1,02]", "n1 n02"),
        ] {
            assert_eq!(expand(list).unwrap().join(" "), names);
            assert_eq!(compress_names(names.split(' ')), list);
        }
        assert_eq!(expand("r[1-2]n[1-2]").unwrap(), ["r1n1", "r1n2", "r2n1", "r2n2"]);
        assert_eq!(expand("n[01-09/4]").unwrap(), ["n01", "n05", "n09"]);
        for wrong in
            ["n[1", "n[1-9/0]", "n[]", "n[3-1]", "n[a-b]", "n[0-999999999]", "[1-999][1-999]"]
        {
            assert!(expand(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #![proptest_config(tiebeam_testkit::proptest_config(15))]
        #[test]
        fn a_folded_list_stands_for_the_same_names(
            names in prop::collection::btree_set("[ab][019]{0,3}(r[12])?", 0..60),
        ) {
            let mut again = expand(&compress_names(names.iter().map(String::as_str))).unwrap();
            again.sort();
            prop_assert_eq!(again, Vec::from_iter(names));
        }
    }
}
