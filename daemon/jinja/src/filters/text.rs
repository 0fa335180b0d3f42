//! Filters that make a string of a string.

use crate::error::invalid;
use base64::prelude::{BASE64_STANDARD, Engine};
use minijinja::value::{Kwargs, Tuple, from_args};
use minijinja::{Environment, Error, State, Value, context};

pub(super) fn comment(text: &str, style: Option<&str>, named: Kwargs) -> Result<String, Error> {
    let (opening, margin, closing) = match style.or(named.get("style")?).unwrap_or("plain") {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        _ => return Err(invalid("the styles are plain, erlang, c, cblock and xml")),
    };
    let word = |key, default| named.get::<Option<&str>>(key).map(|it| it.unwrap_or(default));
    let count = |key| named.get::<Option<u8>>(key).map(|it| usize::from(it.unwrap_or(1)));
    let margin = word("decoration", margin)?;
    let blank = margin.trim_end();
    let mut lines = vec![word("beginning", opening)?];
    lines.extend(vec![word("prefix", blank)?; count("prefix_count")?]);
    lines.retain(|line| !line.is_empty());
    lines.iter_mut().filter(|line| **line == "\n").for_each(|line| *line = "");
    let body = Vec::from_iter(text.split('\n').map(|line| format!("{margin}{line}"))).join("\n");
    let body = body.replace(&format!("{margin}\n"), &format!("{blank}\n"));
    lines.push(&body);
    lines.extend(vec![word("postfix", blank)?; count("postfix_count")?]);
    lines.extend(Some(word("end", closing)?).filter(|line| !line.is_empty()));
    named.assert_all_used()?;
    Ok(lines.join("\n"))
}

/// Quotes for a shell in the spelling of Python's `shlex`, which differs from that of the crate.
pub(super) fn quote(value: &Value) -> String {
    let text = if value.is_none() { String::new() } else { value.to_string() };
    let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "_@%+=:,./-".contains(sign);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r#"'"'"'"#))
}

pub(super) fn b64encode(text: String) -> String {
    BASE64_STANDARD.encode(text)
}

pub(super) fn b64decode(text: &str) -> Result<String, Error> {
    let bytes = BASE64_STANDARD.decode(String::from_iter(text.split_whitespace())).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| invalid("give UTF-8 text in Base64"))
}

pub(super) fn basename(path: &str) -> String {
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

pub(super) fn dirname(path: &str) -> String {
    let with_slashes = path.trim_end_matches(|sign| sign != '/');
    match with_slashes.trim_end_matches('/') {
        "" => with_slashes.to_owned(),
        directory => directory.to_owned(),
    }
}

/// Encodes a string for a path, and a map or a list of pairs for a query.
pub(super) fn urlencode(value: &Value) -> Result<String, Error> {
    let for_path = |part: &Value| {
        let encoded = minijinja::filters::urlencode(&part.to_string().into())?;
        Ok::<_, Error>(encoded.replace("%7E", "~"))
    };
    let for_query = |part| for_path(&part).map(|it| it.replace('/', "%2F").replace("%20", "+"));
    let pairs = match super::members(value) {
        Ok(pairs) => pairs,
        Err(_) if super::is_list(value) => {
            let pair = |it: Value| Ok((it.get_item_by_index(0)?, it.get_item_by_index(1)?));
            value.try_iter()?.map(pair).collect::<Result<_, Error>>()?
        }
        Err(_) => return for_path(value),
    };
    let field = |(key, value)| Ok(format!("{}={}", for_query(key)?, for_query(value)?));
    Ok(pairs.into_iter().map(field).collect::<Result<Vec<_>, Error>>()?.join("&"))
}

pub(super) fn justify(text: &str, method: &str, args: &[Value]) -> Result<Value, Error> {
    let (width, fill): (u16, Option<char>) = from_args(args)?;
    let missing = usize::from(width).saturating_sub(text.chars().count());
    let padding = fill.unwrap_or(' ').to_string().repeat(missing);
    Ok(if method == "ljust" { [text, &padding] } else { [&padding, text] }.concat().into())
}

/// The operator `%`: it formats a string, and is the remainder of numbers.
pub(super) fn percent(state: &mut State, left: Value, right: Value) -> Result<Value, Error> {
    if left.as_str().is_none() {
        let plain = Environment::empty();
        let remainder = plain.compile_expression("left % right")?.eval(context! { left, right });
        return remainder.map_err(|error| error.kind().into());
    }
    let mut args = vec![left];
    match right.downcast_object_ref::<Tuple>() {
        Some(_) => args.extend(right.try_iter()?),
        None => args.push(right),
    }
    state.apply_filter("format", &args)
}

/// Unlike MiniJinja's, this keeps a final newline.
pub(super) fn indent(
    text: &str,
    width: Option<Value>,
    first: Option<Value>,
    blank: Option<Value>,
    named: Kwargs,
) -> Result<String, Error> {
    let width = width.or(named.get("width")?).unwrap_or(4.into());
    let first = first.or(named.get("first")?).is_some_and(|it| it.is_true());
    let blank = blank.or(named.get("blank")?).is_some_and(|it| it.is_true());
    named.assert_all_used()?;
    let margin = match width.as_str() {
        Some(margin) => margin.to_owned(),
        None => " ".repeat(u16::try_from(width)?.into()),
    };
    let lines = text.split('\n').enumerate().map(|(at, line)| {
        let is_indented = if at == 0 { first } else { blank || !matches!(line, "" | "\r") };
        [if is_indented { &margin } else { "" }, line].concat()
    });
    Ok(Vec::from_iter(lines).join("\n"))
}

pub(super) fn hash(text: String, kind: Option<&str>, named: Kwargs) -> Result<String, Error> {
    use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512, digest};
    let by = |algorithm| digest(algorithm, text.as_bytes()).as_ref().to_vec();
    let bytes = match kind.or(named.get("hashtype")?).unwrap_or("sha1") {
        "md5" => <md5::Md5 as md5::Digest>::digest(&text).to_vec(),
        "sha1" => by(&SHA1_FOR_LEGACY_USE_ONLY),
        "sha256" => by(&SHA256),
        "sha384" => by(&SHA384),
        "sha512" => by(&SHA512),
        _ => return Err(invalid("give md5, sha1, sha256, sha384 or sha512")),
    };
    named.assert_all_used()?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

pub(super) fn rsplit(text: &str, args: &[Value]) -> Result<Value, Error> {
    let (separator, splits, named): (Option<&str>, Option<i64>, Kwargs) = from_args(args)?;
    let splits = splits.or(named.get("maxsplit")?).and_then(|count| usize::try_from(count).ok());
    let count = splits.map_or(usize::MAX, |splits| splits + 1);
    let mut parts = Vec::new();
    match separator.or(named.get("sep")?) {
        Some("") => return Err(invalid("the separator is empty")),
        Some(separator) => parts.extend(text.rsplitn(count, separator)),
        None => {
            let mut rest = text.trim_end();
            while !rest.is_empty() {
                let split =
                    rest.rsplit_once(char::is_whitespace).filter(|_| parts.len() + 1 < count);
                let (before, last) = split.unwrap_or(("", rest));
                parts.push(last);
                rest = before.trim_end();
            }
        }
    }
    named.assert_all_used()?;
    Ok(parts.into_iter().rev().collect())
}
