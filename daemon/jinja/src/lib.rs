//! Renders Jinja as Ansible does, with MiniJinja. No message has a value, because values may be
//! secret.
//!
//! Rendering can use much memory and stack, so the daemon calls [`render`] in a child process.

mod bytecode;
mod error;
mod filters;
mod predicates;
mod syntax;
#[cfg(test)]
mod tests;
mod undefined;

pub use syntax::check;

use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior, Value};
use serde::{Deserialize, Serialize};

const INSTRUCTIONS_MAX: u64 = 20_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Dialect {
    /// MiniJinja alone. All nodes must render alike, so a cluster uses it below feature level 20.
    #[default]
    Plain,
    /// Like `Strict`, but a doubtful value that `Plain` accepts is only a warning.
    Lenient,
    Strict,
    /// The second edition, from feature level 21 on, prints null and newlines as Ansible does.
    Lenient2,
    Strict2,
}

impl Dialect {
    fn is_strict(self) -> bool {
        matches!(self, Dialect::Strict | Dialect::Strict2)
    }

    fn is_edition_2(self) -> bool {
        matches!(self, Dialect::Lenient2 | Dialect::Strict2)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Rendered {
    pub text: String,
    pub warning: Option<String>,
}

fn environment<'a>(dialect: Dialect) -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(INSTRUCTIONS_MAX * bytecode::GROWTH_MAX));
    // MiniJinja names an undefined variable only in its debug mode.
    environment.set_debug(true);
    if dialect == Dialect::Plain {
        environment.remove_filter("urlencode");
        return environment;
    }
    minijinja_contrib::add_to_environment(&mut environment);
    filters::register(&mut environment, dialect);
    predicates::register(&mut environment);
    undefined::register(&mut environment, dialect);
    environment
}

fn render_as(text: &str, values: &Value, dialect: Dialect) -> Result<String, String> {
    let source = syntax::Source::new(text, dialect)?;
    let rendered = bytecode::run(&source, values, dialect)
        .map_err(|error| error::describe(&error, &source))?;
    Ok(source.with_final_newlines(rendered))
}

/// Renders a text with the members of `values` as its variables.
///
/// # Errors
/// The line, the kind of fault, and the part of the text that caused it.
pub fn render(
    text: &str,
    values: &serde_json::Value,
    dialect: Dialect,
) -> Result<Rendered, String> {
    let values = Value::from(Serde(values));
    let first = match dialect {
        Dialect::Lenient => Dialect::Strict,
        Dialect::Lenient2 => Dialect::Strict2,
        other => other,
    };
    match render_as(text, &values, first) {
        Err(why) if dialect != first => {
            Ok(Rendered { text: render_as(text, &values, dialect)?, warning: Some(why) })
        }
        rendered => Ok(Rendered { text: rendered?, warning: None }),
    }
}

/// Escapes non-ASCII characters as `\uXXXX`, as Python's `json.dumps` does.
pub fn escape_non_ascii(text: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(ascii @ ..0x7f) => char::from(ascii).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    text.encode_utf16().map(escape).collect()
}
