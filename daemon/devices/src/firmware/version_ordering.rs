//! Orders firmware version strings. Few makers use semantic versions, but most include numbers.

use std::cmp::Ordering;

/// The sort key of a version: its dotted number and an optional build number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirmwareVersionSortKey {
    /// The parts of the dotted number without trailing zeros, so that 20 equals 20.0.0.
    numbers: Vec<u64>,
    build: Option<u64>,
}

/// Whether a reported version string means that no firmware is installed.
pub fn means_no_firmware_installed(text: &str) -> bool {
    ["", "undefined", "n/a", "na"].contains(&text.trim().to_lowercase().as_str())
}

/// Orders two versions of one form, such as `DL63` and `DL70`, or `00.1D.7D` and `00.2A.2B`.
/// Returns `None` for different forms.
pub fn compare_same_form(left: &str, right: &str) -> Option<Ordering> {
    let [left, right] = [left, right].map(|text| text.trim().to_uppercase());
    let shape = |text: &str| text.replace(|c: char| c.is_alphanumeric(), "0");
    let letters = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    if shape(&left) == shape(&right) {
        return Some(left.cmp(&right));
    }
    let key = tiebeam_proto::natural::key;
    (letters(&left) == letters(&right)).then(|| key(&left).cmp(&key(&right)))
}

/// Whether `version` is known to be `minimum` or later.
pub fn is_at_least(version: &str, minimum: &str) -> bool {
    let by_number = |parse: fn(&str) -> Option<FirmwareVersionSortKey>| {
        Some(parse(version)?.cmp(&parse(minimum)?))
    };
    by_number(FirmwareVersionSortKey::parse_strict)
        .or_else(|| compare_same_form(version, minimum))
        .or_else(|| by_number(FirmwareVersionSortKey::parse))
        .is_some_and(Ordering::is_ge)
}

/// Splits a string after its leading alphanumeric word.
fn split_leading_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_alphanumeric()).unwrap_or(text.len()))
}

/// Parses `separator` followed by a fully numeric word, and returns the number and the rest.
fn parse_number_after(text: &str, separator: char) -> Option<(u64, &str)> {
    let (digits, rest) = split_leading_word(text.strip_prefix(separator)?);
    Some((digits.parse().ok()?, rest))
}

impl FirmwareVersionSortKey {
    /// Parses a string that contains only a dotted number. `9.1.0 Build 27` is rejected, for
    /// example.
    pub fn parse_strict(text: &str) -> Option<FirmwareVersionSortKey> {
        let digits = text.trim().trim_start_matches(['v', 'V']);
        let is_bare = digits.chars().all(|c| c.is_ascii_digit() || ".-".contains(c));
        FirmwareVersionSortKey::parse(text).filter(|_| is_bare && digits.matches('-').count() <= 1)
    }

    /// Parses the first dotted number in a string. A number without a dot is accepted only if it is
    /// the entire string.
    pub fn parse(text: &str) -> Option<FirmwareVersionSortKey> {
        let text = text.trim();
        let gaps = text.match_indices(|c: char| !c.is_alphanumeric());
        let mut starts = [0].into_iter().chain(gaps.map(|(at, gap)| at + gap.len()));
        starts.find_map(|start| {
            let (first, mut rest) = split_leading_word(&text[start..]);
            let mut numbers = vec![first.strip_prefix(['v', 'V']).unwrap_or(first).parse().ok()?];
            while let Some((number, behind)) = parse_number_after(rest, '.') {
                numbers.push(number);
                rest = behind;
            }
            if numbers.len() == 1 && first != text {
                return None;
            }
            while numbers.pop_if(|last| *last == 0).is_some() {}
            Some(FirmwareVersionSortKey {
                numbers,
                build: parse_number_after(rest, '-').map(|(build, _)| build),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_one_form_have_an_order() {
        let rising = [("DL63", "dl70"), ("00.1D.7D", "00.2A.2B"), ("00.1B.9F", "00.1B.A0")];
        for (older, newer) in rising.into_iter().chain([("A9", "A10"), ("6.10.80", "7.0.0")]) {
            assert_eq!(compare_same_form(older, newer), Some(Ordering::Less), "{older}");
            assert!(is_at_least(newer, older) && !is_at_least(older, newer), "{older}");
        }
        assert_eq!(compare_same_form("DL63", "00.1D.7D"), None);
        assert!(is_at_least("7.0", "7.00.00.00") && !is_at_least("DL63", "1.2"));
    }

    #[test]
    fn a_build_comes_after_none_and_before_the_next_number() {
        let rising = ["3.9", "20", "20.03.0-11", "20.3.4", "20.3.4-3", "20.3.4-24", "20.3.5"];
        let orders = rising.map(|text| FirmwareVersionSortKey::parse(text).unwrap());
        assert!(orders.is_sorted_by(|a, b| a < b), "{orders:?}");
    }

    #[test]
    fn the_first_dotted_number_is_read() {
        for (text, numbers, build) in [
            ("nc.1.6.19-5-release.arm.2022-02-25T01:38:09+00:00.d20", vec![1, 6, 19], Some(5)),
            ("A43 v2.52 (10/29/2021)", vec![2, 52], None),
            ("SE5C620.86B.02.01.0008.C0001.0319", vec![2, 1, 8], None),
            ("94.02.4B.00.01", vec![94, 2], None),
            ("9.1.0 Build 27", vec![9, 1], None),
            ("ex425.bios–1.6.3", vec![1, 6, 3], None),
            (" 20 ", vec![20], None),
        ] {
            assert_eq!(
                FirmwareVersionSortKey::parse(text),
                Some(FirmwareVersionSortKey { numbers, build }),
                "{text}"
            );
        }
        for text in ["C27", "0x0D", "4.0a", "ff", "", "99999999999999999999.1"] {
            assert_eq!(FirmwareVersionSortKey::parse(text), None, "{text}");
        }
    }
}
