//! Checks that names use standard terms, and limits dense forms that pack several facts into a
//! line.

use super::workspace::{self, SourceFile};
use super::{assert_none, rust};

/// Private words, each with the term to use instead.
const PRIVATE_WORDS: [(&str, &str); 9] = [
    ("wish", "request"),
    ("errand", "request"),
    ("tend", "run, repair or reconcile"),
    ("owed", "due"),
    ("debt", "due job"),
    ("arrear", "retry error"),
    ("hearsay", "member view"),
    ("door", "listener or endpoint"),
    ("conductor", "scheduler"),
];

/// Maximum number of `let (a, b) = (x, y)` statements in all Rust sources. It may only decrease.
const TUPLE_LETS_MAX: usize = 75;

/// Directories that must not contain any of the dense forms.
const STRICT_FOLDERS: [&str; 2] = ["daemon/jobs/src/devices/", "daemon/jobs/src/firmware/"];

/// Each Rust source with its code, in which comments and literals are blank.
fn rust_code() -> Vec<(SourceFile, String)> {
    let files = workspace::sources().into_iter().filter(|file| !file.is_python());
    let with_code = |file: SourceFile| {
        let code = rust::mask(&file.text);
        (file, code)
    };
    files.map(with_code).collect()
}

/// The lower-case words of all names, split at `_` and before the capitals of camel case.
fn words(code: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for letter in code.chars() {
        if letter.is_ascii_uppercase() && previous.is_ascii_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if letter.is_ascii_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
        previous = letter;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

fn replacement(word: &str) -> Option<&'static str> {
    let is_form_of = |stem: &str| {
        word.strip_prefix(stem).is_some_and(|end| ["", "s", "es", "ed", "ing"].contains(&end))
    };
    PRIVATE_WORDS.iter().find(|(stem, _)| is_form_of(stem)).map(|(_, term)| *term)
}

fn tuple_lets(code: &str) -> usize {
    let is_tuple_let = |statement: &&str| {
        let Some((_, value)) = statement.split_once('=') else { return false };
        value.trim_start().starts_with('(')
    };
    code.split("let (").skip(1).filter(is_tuple_let).count()
}

#[test]
fn names_have_no_private_words() {
    let mut found = Vec::new();
    for (file, code) in rust_code() {
        for word in words(&format!("{} {code}", file.path)) {
            if let Some(term) = replacement(&word) {
                found.push(format!("{}: write {term}, not {word}", file.path));
            }
        }
    }
    found.dedup();
    assert_none("private words in names", found);
}

#[test]
fn a_private_word_is_found_in_every_case_style() {
    for name in ["CommandWish", "start_owed", "WISHES_MAX", "Tending"] {
        assert!(words(name).iter().any(|word| replacement(word).is_some()), "{name}");
    }
    for name in ["allowed", "extend", "Attended"] {
        assert!(words(name).iter().all(|word| replacement(word).is_none()), "{name}");
    }
}

#[test]
fn tuple_lets_and_other_dense_forms_stay_within_their_limits() {
    assert_eq!(tuple_lets("let (a, b) =\n (1, 2); let (c, d) = pair();"), 1);
    let mut count = 0;
    let mut found = Vec::new();
    for (file, code) in rust_code() {
        let in_file = tuple_lets(&code);
        count += in_file;
        let is_dense = in_file > 0 || code.contains(".and(Ok(") || code.contains("master().1");
        if is_dense && STRICT_FOLDERS.iter().any(|folder| file.path.starts_with(folder)) {
            found.push(file.path);
        }
    }
    assert_none("a tuple `let`, `.and(Ok(…))` or `master().1`", found);
    assert!(count <= TUPLE_LETS_MAX, "{count} tuple `let`s: write one `let` for each value");
}
