//! Keeps YAML from changing what a person wrote, as it would turn `01234` into 668 and `NO` into
//! false. Where a string is expected, the spelling stays. Elsewhere such a scalar is refused.

use super::{Content, Node, json_parser};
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

    /// Checks a value from [`read_value`](super::read_value). A word is a number, a boolean or
    /// null only if that would be printed as it was typed.
    ///
    /// # Errors
    /// The first other word that YAML converts, with both ways to write it.
    pub fn check_typed(&self) -> Result<(), String> {
        let is_alone = matches!(self.content, Content::Scalar { .. });
        let mut converted = self.converted("").into_iter();
        let Some((_, _, word, value)) =
            converted.find(|(.., word, value)| is_alone || !is_exact_float(word, value))
        else {
            return Ok(());
        };
        Err(match value {
            Value::Null if !is_alone => {
                "a value is missing: write null, or a text in quotes".into()
            }
            _ => format!(
                "{word} would become {value}: write {value} if you mean that, or \"{word}\" with \
                 its quotes for the string"
            ),
        })
    }

    /// Checks the numbers of a document that was read from `source`. JSON has no other spellings,
    /// and all readers of YAML files take `yes` for a boolean.
    ///
    /// # Errors
    /// The line and key of each number that would lose its spelling. Its digits may be a PIN.
    pub fn check_numbers(&self, source: &str) -> Result<(), String> {
        let mut changed = self.converted("");
        changed.retain(|(.., word, value)| value.is_number() && !is_exact_float(word, value));
        if changed.is_empty() || json_parser::is_json(source.trim_start_matches('\u{feff}')) {
            return Ok(());
        }
        let places = changed.iter().map(|(line, key, ..)| format!("line {line} ({key})"));
        Err(format!(
            "YAML would change the number in {}. Put it in quotes to keep it as a string, or write \
             a plain number, such as 0.5 for 0.50",
            Vec::from_iter(places).join(", ")
        ))
    }

    /// The line, key, spelling and value of each scalar that is printed with another spelling.
    fn converted<'a>(&'a self, key: &'a str) -> Vec<(usize, &'a str, &'a str, &'a Value)> {
        match &self.content {
            Content::Scalar { value: Ok(Value::String(_)) | Err(_), .. } => Vec::new(),
            Content::Scalar { value: Ok(value), text } => {
                let printed = value.to_string();
                Vec::from_iter((printed != *text).then_some((self.place.line, key, &**text, value)))
            }
            Content::List(items) => items.iter().flat_map(|item| item.converted(key)).collect(),
            Content::Map(members) => {
                // The placeholder `{< FILE}` is a map whose key has no value.
                let members = members.iter().filter(|(name, _)| !name.text.starts_with("< "));
                members.flat_map(|(name, node)| node.converted(&name.text)).collect()
            }
        }
    }
}

/// Programs print very large and very small floats in several ways, none of which is a version.
fn is_exact_float(word: &str, value: &Value) -> bool {
    let number = value.as_f64().filter(|_| value.is_f64());
    let digits = word.strip_suffix(".0").unwrap_or(word);
    number.is_some_and(|it| word.contains(['e', 'E']) || digits == it.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::{read, read_value};
    use serde_json::json;
    use tiebeam_testkit::SplitMixRng;

    #[test]
    fn a_typed_word_is_printed_as_typed_or_is_refused() {
        let parts =
            ["0", "1", "7", "9", "00", ".", "_", "-", "+", "e", "E", "x", "b", "o", ":", "~"];
        let parts =
            [&parts[..], &["no", "NO", "on", "true", "True", "null", "inf", "e-7"]].concat();
        let (mut dice, mut counts) = (SplitMixRng::new(138), [0; 3]);
        for _ in 0..50_000 {
            let length = 1 + dice.below(5);
            let word = String::from_iter(
                (0..length).map(|_| parts[dice.below(parts.len() as u64) as usize]),
            );
            let node = read_value(&word).unwrap();
            match node.to_value().ok().filter(|_| node.check_typed().is_ok()) {
                None => counts[0] += 1,
                Some(value) => {
                    assert_eq!(value.as_str().map_or(value.to_string(), str::to_owned), word);
                    counts[1 + usize::from(value.is_string())] += 1;
                }
            }
        }
        assert!(counts.iter().all(|count| *count > 1000), "{counts:?}");
    }

    #[test]
    fn a_refusal_names_a_spelling_that_passes() {
        for (word, spelling) in [
            ("01234", "668"),
            ("0.50", "0.5"),
            ("NO", "false"),
            ("+49", "49"),
            ("~", "null"),
            ("0.0000001", "1e-7"),
            ("[a, {b: 1_000}]", "1000"),
            ("[1.10]", "1.1"),
        ] {
            let refusal = read_value(word).unwrap().check_typed().unwrap_err();
            assert!(refusal.contains(&format!("write {spelling} ")), "{refusal}");
            let node = read_value(spelling).unwrap();
            assert!(node.check_typed().is_ok() && !node.to_value().unwrap().is_string(), "{word}");
        }
        for word in ["'01'", "1.0", "1e3", "089", "[1e-05, null]", "{a: {< file}}", "{a: '~'}"] {
            assert_eq!(read_value(word).unwrap().check_typed(), Ok(()), "{word}");
        }
        assert!(read_value("{a: }").unwrap().check_typed().is_err());
        assert!(read_value("\"Blue\" #2").is_err());
    }

    #[test]
    fn a_file_names_all_changed_numbers_without_their_digits() {
        let check = |text: &str| read(text).unwrap().unwrap().check_numbers(text);
        let refusal = check("version: 2.30\nok: 1.0\npin: 0677\nsizes:\n- 9_999\n").unwrap_err();
        assert!(refusal.contains("line 1 (version), line 3 (pin), line 5 (sizes)."), "{refusal}");
        assert!(!refusal.contains("677"), "{refusal}");
        for text in ["{a: yes, b: ~, c: , d: 1.0e-05, e: 0.0000001, f: '01'}", r#"{"a": 1.10}"#] {
            assert_eq!(check(text), Ok(()), "{text}");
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
}
