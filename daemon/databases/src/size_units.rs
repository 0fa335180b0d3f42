//! Parses and formats the sizes of volumes and memory, such as `50 GiB` and `2048MiB`.

const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Parses a number with a unit into bytes. As in ConfD, `G`, `GB` and `GiB` are the same unit. A
/// bare number is refused, because callers disagree on whether it means bytes or MiB.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = text.trim().split_at(text.trim().find(char::is_alphabetic)?);
    let is_spelling_of = |name: &str| {
        let letter = &name[..1];
        [name, letter, &format!("{letter}B")].iter().any(|form| form.eq_ignore_ascii_case(unit))
    };
    let (_, shift) = UNITS.into_iter().find(|(name, _)| is_spelling_of(name))?;
    let bytes = number.trim().parse::<f64>().ok()? * (1u64 << shift) as f64;
    (1.0..=(1u64 << 60) as f64).contains(&bytes).then_some(bytes as u64)
}

/// Formats bytes in the largest unit that they reach, with one decimal if necessary.
pub fn format_size(bytes: u64) -> String {
    match UNITS.into_iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) if bytes.trailing_zeros() >= shift => {
            format!("{} {unit}", bytes >> shift)
        }
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_need_a_unit() {
        for (text, bytes) in [
            ("50 GiB", Some(50 << 30)),
            ("2048MiB", Some(2 << 30)),
            (" 1.5gb ", Some(3 << 29)),
            ("4G", Some(4 << 30)),
            ("4096", None),
            ("0 GiB", None),
            ("-1 GiB", None),
            ("1e9 GiB", None),
            ("9999999 TiB", None),
            ("GiB", None),
            ("1 ä", None),
        ] {
            assert_eq!(parse_size(text), bytes, "{text}");
        }
        assert_eq!([2 << 30, 3 << 29, 7].map(format_size), ["2 GiB", "1.5 GiB", "7 B"]);
    }
}
