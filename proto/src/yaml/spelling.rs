//! Keeps YAML from changing what a person wrote, as it would turn `01234` into 668 and `NO` into
//! false. Where a string is expected, the spelling stays. Elsewhere such a scalar is refused.

use super::{Content, Node, Place, json_parser};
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

    /// Checks a value that [`read_value`](super::read_value) has read from `source`. A word is a
    /// number or null only if that would be printed as it was typed, or if it is part of JSON.
    ///
    /// # Errors
    /// The place of the first other word that YAML converts, and both ways to write it. The word
    /// may be a secret, so the error has neither it nor its value.
    pub fn check_typed(&self, source: &str) -> Result<(), String> {
        let is_alone = matches!(self.content, Content::Scalar { .. });
        if !is_alone && json_parser::is_json(source) {
            return Ok(());
        }
        let has_one_meaning = |word: &str, value: &Value| match value {
            Value::Bool(flag) => word.eq_ignore_ascii_case(&flag.to_string()),
            _ => !is_alone && is_exact_float(word, value),
        };
        let mut converted = self.converted("").into_iter();
        let Some((place, .., value)) = converted.find(|(.., word, it)| !has_one_meaning(word, it))
        else {
            return Ok(());
        };
        let (meaning, remedy) = match value {
            Value::Null if !is_alone => {
                return Err("a value is missing: write null, or a text in quotes".into());
            }
            Value::Null => ("null", "null"),
            Value::Bool(_) => ("a boolean", "true or false"),
            _ => ("a number with another spelling", "a plain number, such as 0.5 for 0.50"),
        };
        let word = match place {
            _ if is_alone => "this word".to_owned(),
            Place { line: 1, column } => format!("the word at column {column}"),
            Place { line, column } => format!("the word at line {line}, column {column}"),
        };
        Err(format!(
            "YAML would take {word} for {meaning}. Put it in quotes to keep it as a string, or \
             write {remedy}"
        ))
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
        let places = changed.iter().map(|(place, key, ..)| format!("line {} ({key})", place.line));
        Err(format!(
            "YAML would change the number in {}. Put it in quotes to keep it as a string, or write \
             a plain number, such as 0.5 for 0.50",
            Vec::from_iter(places).join(", ")
        ))
    }

    /// The place, key, spelling and value of each scalar that is printed with another spelling.
    fn converted<'a>(&'a self, key: &'a str) -> Vec<(Place, &'a str, &'a str, &'a Value)> {
        match &self.content {
            Content::Scalar { value: Ok(Value::String(_)) | Err(_), .. } => Vec::new(),
            Content::Scalar { value: Ok(value), text } => {
                let printed = value.to_string();
                Vec::from_iter((printed != *text).then_some((self.place, key, &**text, value)))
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
            match node.to_value().ok().filter(|_| node.check_typed(&word).is_ok()) {
                None => counts[0] += 1,
                Some(serde_json::Value::Bool(flag)) => {
                    assert_eq!(flag.to_string(), word.to_lowercase());
                }
                Some(value) => {
                    assert_eq!(value.as_str().map_or(value.to_string(), str::to_owned), word);
                    counts[1 + usize::from(value.is_string())] += 1;
                }
            }
        }
        assert!(counts.iter().all(|count| *count > 1000), "{counts:?}");
    }

    fn typed(word: &str) -> Result<serde_json::Value, String> {
        let node = read_value(word).map_err(|error| error.to_string())?;
        node.check_typed(word)?;
        node.to_value().map_err(|error| error.to_string())
    }

    #[test]
    fn a_word_with_one_meaning_passes() {
        for (word, value) in [
            ("True", json!(true)),
            ("FALSE", json!(false)),
            ("{'a': True, 'b': [False]}", json!({"a": true, "b": [false]})),
            (r#"{"price": 1.50, "name": "tea"}"#, json!({"price": 1.5, "name": "tea"})),
            ("[0.25, 0.50]", json!([0.25, 0.5])),
            ("[1e-05, null]", json!([1e-5, null])),
            ("1e-7", json!(1e-7)),
            ("1.0", json!(1.0)),
            ("'01'", json!("01")),
            ("1e3", json!("1e3")),
            ("089", json!("089")),
            ("{a: '~'}", json!({"a": "~"})),
            ("{a: {< file}}", json!({"a": {"< file": null}})),
        ] {
            assert_eq!(typed(word), Ok(value), "{word}");
        }
    }

    #[test]
    fn a_refusal_names_the_way_out_and_neither_the_word_nor_its_value() {
        for (word, hidden, named) in [
            ("012345", ["12345", "5349"], "a plain number"),
            ("1.10", ["1.1"; 2], "a plain number"),
            ("+49", ["49"; 2], "a plain number"),
            ("0.0000001", ["0001", "1e-7"], "a plain number"),
            ("NO", ["NO"; 2], "true or false"),
            ("~", ["~"; 2], "write null"),
            ("[a, {b: 7_000}]", ["7_000", "7000"], "column 9"),
            ("[a,\n 1.10]", ["1.1"; 2], "line 2, column 2"),
            ("{price: 1.70}", ["1.7"; 2], "column 9"),
            ("[012]", ["012", "10"], "column 2"),
            ("{a: }", ["{a"; 2], "write null"),
            ("\"Blue\" #2", ["Blue"; 2], "closing mark"),
            ("123456789012345678901234", ["12345"; 2], "quotes"),
            ("[123456789012345678901234]", ["12345"; 2], "quotes"),
            ("[12345e999]", ["12345"; 2], "quote"),
            ("{pin: !!int x12345}", ["12345"; 2], "!!int"),
        ] {
            let refusal = typed(word).unwrap_err();
            assert!(refusal.contains(named), "{word}: {refusal}");
            assert!(!hidden.iter().any(|it| refusal.contains(it)), "{word}: {refusal}");
        }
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
