//! Reads a `.properties` file by the rules of `java.util.Properties.load`.

use super::{Settings, WRAPPED, is_wrapped_token};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Java's escapes are UTF-16 units, so two of them may make one character.
fn unescape(text: &str) -> Result<String, &'static str> {
    let mut units = Vec::new();
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some('u') => {
                    let unit = (0..4)
                        .try_fold(0, |unit, _| Some(16 * unit + letters.next()?.to_digit(16)?));
                    let cause = r"`\u` needs four hex digits: write `\\` for a backslash";
                    units.push(unit.ok_or(cause)? as u16);
                    continue;
                }
                Some(other) => other,
                None => break,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| r"a `\u` escape is only half of a surrogate pair")
}

fn entry(line: &str) -> Result<(String, String), &'static str> {
    let mut is_escaped = false;
    let end = line.find(|letter: char| {
        let is_end = !is_escaped && (matches!(letter, '=' | ':') || BLANKS.contains(&letter));
        is_escaped = !is_escaped && letter == '\\';
        is_end
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    if key.is_empty() {
        return Err("the key is missing: write KEY=VALUE");
    }
    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS);
    Ok((unescape(key)?, unescape(value)?))
}

pub(super) fn read(text: &str) -> Result<Settings, String> {
    let mut settings = Settings::default();
    let mut joined = String::new();
    let mut first = 0;
    let mut has_documents = false;
    let mut awaits_value = None;
    // The added empty line ends an entry whose last line has a backslash.
    for (index, line) in text.split('\n').chain([""]).enumerate() {
        let line = line.trim_start_matches(BLANKS);
        if joined.is_empty() {
            has_documents |= ["#---", "!---"].contains(&line.trim_end());
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            first = index + 1;
        }
        joined.push_str(line);
        if (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            joined.pop();
            continue;
        }
        let (key, value) = entry(&joined).map_err(|cause| format!("line {first}: {cause}"))?;
        // Java takes a word alone as a key, which would put a secret into a path.
        let is_bare = joined.trim_end() == key;
        let is_dotted = key.contains('.') && !key.contains(|it: char| it.is_ascii_digit());
        let is_rest = is_bare && !is_dotted
            || joined.strip_prefix(&key).is_some_and(|it| it.starts_with("://"));
        if is_rest && awaits_value == Some(first) || is_wrapped_token(&key, &value) {
            return Err(format!("line {first}: {WRAPPED}"));
        }
        awaits_value = (value.is_empty() && !is_bare).then_some(index + 2);
        settings.assign(first, key, value.into());
        joined.clear();
    }
    // Spring merges documents in their order too, unless they have a condition.
    let is_condition =
        |key: &&String| *key == "spring.profiles" || key.starts_with("spring.config.activate.");
    match settings.values.keys().find(is_condition).filter(|_| has_documents) {
        None => Ok(settings),
        Some(key) => Err(format!(
            "it has documents that depend on {key}: split it at `#---`, and import each profile \
             into a path of its own"
        )),
    }
}
