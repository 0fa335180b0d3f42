//! Handles scalars of ambiguous type: numbers where a string is expected, and strings that other
//! parsers read as numbers.

use super::{Content, Node, Place};
use granit_parser::{Event, Parser, ScalarStyle};
use serde_json::Value;

impl Node {
    /// Converts all numbers and booleans at and below these JSON pointers to strings with their
    /// original spelling. The label `010` then stays `"010"` and does not become 8.
    pub fn stringify_scalars_at(&mut self, pointers: &[impl AsRef<str>]) {
        for pointer in pointers {
            let mut names = pointer.as_ref().split('/').skip(1);
            if let Some(node) = names.try_fold(&mut *self, Node::map_value_mut) {
                node.stringify_all_scalars();
            }
        }
    }

    fn map_value_mut(&mut self, wanted: &str) -> Option<&mut Node> {
        let Content::Map(members) = &mut self.content else { return None };
        members.iter_mut().find(|(name, _)| name.text == wanted).map(|(_, node)| node)
    }

    fn stringify_all_scalars(&mut self) {
        match &mut self.content {
            Content::Scalar { value: Ok(Value::Null | Value::String(_)), .. } => {}
            Content::Scalar { value, text } => *value = Ok(text.clone().into()),
            Content::List(items) => items.iter_mut().for_each(Node::stringify_all_scalars),
            Content::Map(members) => {
                members.iter_mut().for_each(|(_, n)| n.stringify_all_scalars())
            }
        }
    }

    /// Returns a warning for each unquoted scalar such as `1e5`, which is a string here but a
    /// number in YAML 1.2. `source` is the input from which this node was parsed. Scalars at and
    /// below the JSON pointers `strings` are expected to be strings and get no warning.
    ///
    /// A number that loses a zero, such as `0123` or `1.10`, gets a warning too. That one does not
    /// quote it, because a PIN has this form.
    pub fn warnings_for_ambiguous_numbers(
        &self,
        source: &str,
        strings: &[impl AsRef<str>],
    ) -> Vec<String> {
        let strings: Vec<&str> = strings.iter().map(AsRef::as_ref).collect();
        let mut found = Vec::new();
        self.collect_number_like_strings(&mut String::new(), &strings, &mut found);
        if found.is_empty() {
            return Vec::new();
        }
        let unquoted = unquoted_scalar_positions(source);
        found.retain(|(place, ..)| unquoted.binary_search(&(place.line, place.column)).is_ok());
        let warning = |(place, word, is_number): (Place, &str, bool)| {
            let is_long = source.trim_end().contains('\n');
            let line = if is_long { format!("line {}: ", place.line) } else { String::new() };
            if is_number {
                let side = if has_leading_zero(word) { "leading" } else { "final" };
                return format!(
                    "{line}a word is read as a number, and loses its {side} zero: put it in quotes \
                     to keep it as a string"
                );
            }
            format!(
                "{line}{word} is read as a string: write {} for the number, or \"{word}\" for the \
                 string",
                unambiguous_number_spelling(word)
            )
        };
        found.into_iter().map(warning).collect()
    }

    fn collect_number_like_strings<'a>(
        &'a self,
        pointer: &mut String,
        strings: &[&str],
        found: &mut Vec<(Place, &'a str, bool)>,
    ) {
        if strings.contains(&pointer.as_str()) {
            return;
        }
        match &self.content {
            Content::Scalar { value: Ok(Value::String(_)), text } if looks_like_float(text) => {
                found.push((self.place, text, false));
            }
            Content::Scalar { value: Ok(Value::Number(_)), text } if loses_zero(text) => {
                found.push((self.place, text, true));
            }
            Content::Scalar { .. } => {}
            Content::List(items) => {
                items
                    .iter()
                    .for_each(|item| item.collect_number_like_strings(pointer, strings, found));
            }
            Content::Map(members) => {
                let length = pointer.len();
                for (name, node) in members {
                    pointer.extend(["/", &name.text]);
                    node.collect_number_like_strings(pointer, strings, found);
                    pointer.truncate(length);
                }
            }
        }
    }
}

fn has_leading_zero(number: &str) -> bool {
    matches!(number.trim_start_matches(['+', '-']).as_bytes(), [b'0', b'0'..=b'9' | b'_', ..])
}

fn loses_zero(number: &str) -> bool {
    let fraction = number.split_once('.').map_or("", |(_, fraction)| fraction);
    has_leading_zero(number)
        || fraction.len() > 1 && fraction.ends_with('0') && !fraction.contains(['e', 'E'])
}

fn looks_like_float(word: &str) -> bool {
    word.contains(['e', 'E', '.']) && word.parse::<f64>().is_ok_and(f64::is_finite)
}

/// Spells a number so that [`super::plain`] reads it: with a dot, and with a sign in its exponent.
fn unambiguous_number_spelling(word: &str) -> String {
    let (mantissa, exponent) = word.split_once(['e', 'E']).unwrap_or((word, ""));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let zero = if whole.ends_with(|c: char| c.is_ascii_digit()) { "" } else { "0" };
    let mark = match exponent.chars().next() {
        None => "",
        Some('+' | '-') => "e",
        Some(_) => "e+",
    };
    format!("{whole}{zero}.{fraction}{mark}{exponent}")
}

/// Line and column of each scalar without quotes and without a tag, in order.
fn unquoted_scalar_positions(source: &str) -> Vec<(usize, usize)> {
    let source = source.strip_prefix('\u{feff}').unwrap_or(source);
    let mut events = Parser::new_from_str(source);
    let mut places = Vec::new();
    while let Some(Ok((event, span))) = events.next_event() {
        match event {
            Event::Scalar(_, ScalarStyle::Plain, _, None) => {
                places.push((span.start.line(), span.start.col() + 1));
            }
            Event::StreamEnd => break,
            _ => {}
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::super::{plain, read};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_number_that_loses_a_zero_gets_a_warning_without_its_digits() {
        for (words, count) in
            [("012345 -007 1.10 2.00 01.5", 1), ("0 10 1.0 0.5 0x10 1.0e+10 '1.10' 089", 0)]
        {
            for word in words.split(' ') {
                let warnings =
                    read(word).unwrap().unwrap().warnings_for_ambiguous_numbers(word, &["/a"]);
                assert_eq!(warnings.len(), count, "{word}");
                assert!(!warnings.concat().contains(char::is_numeric), "{warnings:?}");
            }
        }
    }

    #[test]
    fn words_stay_as_typed_where_strings_are_wanted() {
        let text =
            "{labels: {rack: 010, bios: 2.10, gpu: yes, gone: ~}, port: 010, a: {b: [0x1f]}}";
        let mut node = read(text).unwrap().unwrap();
        node.stringify_scalars_at(&["/labels", "/a/b", "/missing/c"]);
        let labels = json!({"rack": "010", "bios": "2.10", "gpu": "yes", "gone": null});
        let expected = json!({"labels": labels, "port": 8, "a": {"b": ["0x1f"]}});
        assert_eq!(node.to_value().unwrap(), expected);
    }

    #[test]
    fn the_suggested_spelling_is_the_same_number() {
        for (word, spelling) in [
            ("1e5", "1.0e+5"),
            ("1e-3", "1.0e-3"),
            ("-2E+4", "-2.0e+4"),
            ("1.5e3", "1.5e+3"),
            ("-.5", "-0.5"),
            (".5e3", "0.5e+3"),
        ] {
            assert_eq!(plain(word), Ok(json!(word)));
            assert_eq!(unambiguous_number_spelling(word), spelling);
            assert_eq!(plain(spelling).unwrap().as_f64(), word.parse().ok());
        }
    }

    #[test]
    fn only_unquoted_values_get_a_warning() {
        let text = "a: 1e5\nb: '1e5'\n1e5: !!str 1e5\nname: [2e3]\nc: [1.0e+5, 08, e5, 1e-3]\n";
        let warnings =
            read(text).unwrap().unwrap().warnings_for_ambiguous_numbers(text, &["/name"]);
        assert_eq!(
            warnings,
            [
                "line 1: 1e5 is read as a string: write 1.0e+5 for the number, or \"1e5\" for the \
                 string",
                "line 5: 1e-3 is read as a string: write 1.0e-3 for the number, or \"1e-3\" for \
                 the string",
            ]
        );
    }
}
