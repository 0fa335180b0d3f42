//! Reads a text's `#jinja2:` line, and checks the text without running it.

use crate::Dialect;
use minijinja::machinery::{Token, parse, tokenize};
use minijinja::syntax::SyntaxConfig;
use std::borrow::Cow;
use std::collections::BTreeMap;

const HEADER: &str = "#jinja2:";
const PARSER_STACK_BYTES: usize = 256 << 20;
const WARNINGS_MAX: usize = 5;
const NO_BREAK_SPACE: &str = "\u{a0}";
/// Each one costs a pass over the text.
const NO_BREAK_SPACES_MAX: usize = 256;

pub(crate) struct Source<'a> {
    /// The text after the `#jinja2:` line.
    pub body: Cow<'a, str>,
    pub syntax: SyntaxConfig,
    header_lines: usize,
    /// The number of newlines in which a result must end.
    final_newlines: usize,
}

fn parse_header(header: &str) -> Result<SyntaxConfig, String> {
    let mut options = BTreeMap::new();
    for pair in header.split(',').filter(|pair| !pair.trim().is_empty()) {
        let (key, value) = pair.split_once(':').ok_or("write each option as `name: value`")?;
        options.insert(key.trim(), value.trim().trim_matches(['"', '\'']));
    }
    let mut flag = |key: &str, default: bool| match options.remove(key) {
        Some(word) => word.to_lowercase().parse().map_err(|_| format!("`{key}` is True or False")),
        None => Ok(default),
    };
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(flag("trim_blocks", true)?);
    syntax.lstrip_blocks(flag("lstrip_blocks", false)?);
    syntax.keep_trailing_newline(true);
    let mut word = |key: &str, default: &str| options.remove(key).unwrap_or(default).to_owned();
    syntax.block_delimiters(word("block_start_string", "{%"), word("block_end_string", "%}"));
    syntax.comment_delimiters(word("comment_start_string", "{#"), word("comment_end_string", "#}"));
    let start = word("variable_start_string", "{{");
    syntax.variable_delimiters(start, word("variable_end_string", "}}"));
    match options.keys().next() {
        Some(key) => Err(format!("the option `{key}` is not supported")),
        None => syntax.build().map_err(|error| error.to_string()),
    }
}

fn count_final_newlines(text: &str) -> usize {
    text.len() - text.trim_end_matches('\n').len()
}

impl<'a> Source<'a> {
    pub fn new(text: &'a str, dialect: Dialect) -> Result<Source<'a>, String> {
        let mut source = Source::split_header(text, dialect)?;
        if dialect.is_edition_2() {
            // Jinja drops the text's last newline, and Ansible adds those that the result then
            // lacks.
            if source.body.ends_with('\n')
                && source.body.len() > 1
                && !source.body.ends_with("\r\n")
            {
                source.final_newlines = count_final_newlines(&source.body);
                source.body.to_mut().pop();
            }
            source.replace_no_break_spaces();
        }
        Ok(source)
    }

    /// Only the tokenizer knows whether one is in a tag, and not in a string or in plain text.
    fn replace_no_break_spaces(&mut self) {
        for _ in 0..self.body.matches(NO_BREAK_SPACE).count().min(NO_BREAK_SPACES_MAX) {
            let error = tokenize(&self.body, false, self.syntax.clone()).find_map(Result::err);
            let place =
                error.and_then(|it| it.range()).map(|it| it.start..it.start + NO_BREAK_SPACE.len());
            match place.filter(|place| self.body.get(place.clone()) == Some(NO_BREAK_SPACE)) {
                Some(place) => self.body.to_mut().replace_range(place, " "),
                None => break,
            }
        }
    }

    pub fn with_final_newlines(&self, result: String) -> String {
        let missing = self.final_newlines.saturating_sub(count_final_newlines(&result));
        if result.is_empty() { result } else { result + &"\n".repeat(missing) }
    }

    fn split_header(text: &'a str, dialect: Dialect) -> Result<Source<'a>, String> {
        let rest = text.trim_start_matches('\u{feff}').strip_prefix(HEADER);
        let split = rest.and_then(|rest| rest.split_once('\n'));
        if let Some((header, body)) = split.filter(|_| dialect != Dialect::Plain) {
            match parse_header(header) {
                Ok(syntax) => {
                    return Ok(Source {
                        body: body.into(),
                        syntax,
                        header_lines: 1,
                        final_newlines: 0,
                    });
                }
                Err(why) if dialect.is_strict() => return Err(format!("line 1: {why}")),
                Err(_) => {}
            }
        }
        Ok(Source {
            body: text.into(),
            syntax: parse_header("")?,
            header_lines: 0,
            final_newlines: 0,
        })
    }

    /// Converts a line number of the body to one of the whole text.
    pub fn line(&self, in_body: usize) -> usize {
        in_body + self.header_lines
    }
}

/// Drops the prefix by which Ansible's roles may name a built-in filter or test.
pub(crate) fn short_name(name: &str) -> &str {
    name.strip_prefix("ansible.builtin.").unwrap_or(name)
}

fn dotted_name(mut tokens: &[Token<'_>]) -> String {
    let mut parts = Vec::new();
    while let [Token::Ident(part), rest @ ..] = tokens {
        parts.push(*part);
        let [Token::Dot, rest @ ..] = rest else { break };
        tokens = rest;
    }
    parts.join(".")
}

const NOT_GO: &str = "this looks like Go's syntax, as in consul-template or confd, but templates \
    are Jinja: write `{{ app.shop.port }}` for the key shop/port, and `{% for … %}` for `range`";

/// Whether a line has `{{ .Key }}`, `{{ $a }}`, or a function's argument without parentheses.
fn has_go_action(line: &str) -> bool {
    line.split("{{").skip(1).any(|action| {
        let action = action.trim_start_matches('-').trim_start();
        let (word, rest) = action.split_once(' ').unwrap_or((action, ""));
        let is_function = word != "not" && word.chars().all(char::is_alphanumeric);
        action.starts_with(['.', '$'])
            || word == "range"
            || is_function && rest.trim_start().starts_with(['"', '.', '$'])
            || ["with", "if"].contains(&word) && rest.contains('"')
    })
}

fn check_names(source: &Source<'_>, dialect: Dialect) -> Result<Vec<String>, String> {
    use Token::{BlockStart, Ident, Pipe};
    let environment = crate::environment(dialect);
    let mut state = environment.empty_state();
    let tokens = tokenize(&source.body, false, source.syntax.clone()).map_while(Result::ok);
    let (tokens, spans): (Vec<_>, Vec<_>) = tokens.unzip();
    let mut warnings = Vec::new();
    for (at, span) in spans.iter().enumerate() {
        let line = source.line(span.start_line.into());
        let (kind, rest) = match &tokens[at..] {
            [BlockStart, Ident("include"), ..] => {
                return Err(format!(
                    "line {line}: `include` needs a fixed name and a file's `source`; or paste \
                     that text in"
                ));
            }
            [BlockStart, Ident(tag @ ("import" | "from" | "extends")), ..] => {
                return Err(format!("line {line}: `{tag}` is not supported; paste that text in"));
            }
            [BlockStart, Ident("block"), ..] if dialect == Dialect::Plain => {
                return Err(format!("line {line}: `block` needs this version on all nodes"));
            }
            [Pipe, rest @ ..] | [BlockStart, Ident("filter"), rest @ ..] => ("filter", rest),
            [Ident("is"), Ident("not"), rest @ ..] | [Ident("is"), rest @ ..] => ("test", rest),
            _ => continue,
        };
        let name = dotted_name(rest);
        let is_known = state.perform_test(kind, &[short_name(&name).into()]).unwrap_or(true);
        if !is_known && !name.is_empty() && warnings.len() < WARNINGS_MAX {
            warnings.push(format!("line {line}: unknown {kind} `{name}`"));
        }
    }
    Ok(warnings)
}

/// Checks a text's syntax, and returns warnings of unknown filters and tests. They are no errors,
/// because a branch that never runs may have them.
///
/// The text is not compiled, because that evaluates constants and can take minutes.
///
/// # Errors
/// The first fault, with its line.
pub fn check(text: &str, dialect: Dialect) -> Result<Vec<String>, String> {
    let source = Source::new(text, dialect)?;
    let parse_body = || {
        parse(&source.body, "", source.syntax.clone()).map(drop).map_err(|error| {
            let number = error.line().unwrap_or(1);
            let is_go = source.body.lines().nth(number.max(1) - 1).is_some_and(has_go_action);
            let why = if is_go { NOT_GO } else { error.detail().unwrap_or("syntax error") };
            format!("line {}: {why}", source.line(number))
        })
    };
    // A long expression needs a deep stack.
    let parsed = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES);
        thread.spawn_scoped(scope, parse_body).ok()?.join().ok()
    });
    parsed.ok_or("the text cannot be parsed")??;
    check_names(&source, dialect)
}
