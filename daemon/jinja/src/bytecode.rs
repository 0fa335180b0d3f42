//! Compiles a text, rewrites some of its instructions, and runs it.
//!
//! In Ansible a member of an undefined value is undefined, and any other use is an error. MiniJinja
//! has a mode for each of the two rules, but none for both, and no hook for filters or operators.

use crate::syntax::{Source, short_name};
use crate::{Dialect, filters, undefined};
use minijinja::machinery::{self, CodeGenerator, Instruction, Instructions};
use minijinja::{AutoEscape, Error, Value};
use std::collections::BTreeMap;
use std::ops::Range;

/// A rewritten instruction takes at most this many times the fuel.
pub(crate) const GROWTH_MAX: u64 = 6;
/// The cache slot that makes MiniJinja look a filter up by its name.
const UNCACHED: u8 = !0;

/// Finds the whole text of a lookup such as `a.b.c`. MiniJinja's span has only its last two parts.
#[derive(Default)]
struct Lookups(Vec<Range<usize>>);

impl Lookups {
    fn text_at<'a>(&mut self, code: &Instructions<'a>, at: u32) -> &'a str {
        let span = code.get_span(at).unwrap_or_default();
        let start = span.start_offset as usize;
        let parent = self.0.iter().rev().take(8).find(|earlier| earlier.contains(&start));
        let whole = parent.map_or(start, |parent| parent.start)..span.end_offset as usize;
        self.0.push(whole.clone());
        code.source().get(whole).unwrap_or_default()
    }
}

/// Skips `lookup` if its parent is undefined. An undefined result is replaced by the variable named
/// `text`. No such variable can exist, so a later error names the whole lookup.
fn chainable<'a>(lookup: &Instruction<'a>, text: &'a str, start: u32) -> Vec<Instruction<'a>> {
    use Instruction::{DiscardTop, DupTop, GetItem, IsUndefined, Jump, JumpIfFalse, Lookup, Swap};
    let mut code = match lookup {
        GetItem => {
            let test = [Swap, DupTop, IsUndefined, JumpIfFalse(start + 6)];
            [test, [DiscardTop, Jump(start + 11), Swap, GetItem]].concat()
        }
        _ => vec![DupTop, IsUndefined, JumpIfFalse(start + 4), Jump(start + 8), lookup.clone()],
    };
    let end = start + code.len() as u32 + 5;
    code.extend([DupTop, IsUndefined, JumpIfFalse(end), DiscardTop, Lookup(text)]);
    code
}

/// The instructions that stand for the one at `at`, if they begin at `start`.
fn replacement<'a>(
    code: &Instructions<'a>,
    (at, start): (u32, u32),
    lookups: &mut Lookups,
    dialect: Dialect,
) -> Option<Vec<Instruction<'a>>> {
    use Instruction::{ApplyFilter, GetAttr, GetItem, LoadConst, Lookup, PerformTest, Rem};
    use Instruction::{StringConcat, Swap};
    let checked = |caller, name, count: u16| {
        vec![LoadConst(short_name(name).into()), ApplyFilter(caller, Some(count + 1), UNCACHED)]
    };
    let is_of_loop = matches!(code.get(at.wrapping_sub(1)), Some(Lookup("loop")));
    Some(match code.get(at)? {
        // Older nodes are built without these two members.
        GetAttr("nextitem" | "previtem") if dialect == Dialect::Plain && is_of_loop => {
            vec![GetAttr("")]
        }
        other if dialect == Dialect::Plain => vec![other.clone()],
        lookup @ (GetAttr(_) | GetItem) => chainable(lookup, lookups.text_at(code, at), start),
        ApplyFilter(name, Some(count), _) => checked(undefined::APPLY_FILTER, name, *count),
        PerformTest(name, Some(count), _) => checked(undefined::PERFORM_TEST, name, *count),
        StringConcat if dialect.is_strict() => {
            let check = ApplyFilter(undefined::REQUIRE, Some(1), UNCACHED);
            vec![Swap, check.clone(), Swap, check, StringConcat]
        }
        Instruction::Lt if dialect.is_strict() => checked(undefined::PERFORM_TEST, "<", 2),
        Instruction::Lte if dialect.is_strict() => checked(undefined::PERFORM_TEST, "<=", 2),
        Instruction::Gt if dialect.is_strict() => checked(undefined::PERFORM_TEST, ">", 2),
        Instruction::Gte if dialect.is_strict() => checked(undefined::PERFORM_TEST, ">=", 2),
        Rem => checked(undefined::APPLY_FILTER, filters::PERCENT, 2),
        other => vec![other.clone()],
    })
}

fn jump_target<'a>(instruction: &'a mut Instruction<'_>) -> Option<&'a mut u32> {
    match instruction {
        Instruction::Jump(target)
        | Instruction::JumpIfFalse(target)
        | Instruction::JumpIfFalseOrPop(target)
        | Instruction::JumpIfTrueOrPop(target)
        | Instruction::Iterate(target)
        | Instruction::BuildMacro(_, target, _) => Some(target),
        _ => None,
    }
}

fn rewrite<'a>(old: &Instructions<'a>, dialect: Dialect) -> Instructions<'a> {
    let mut new = Instructions::new(old.name(), old.source());
    let mut lookups = Lookups::default();
    let mut starts = Vec::new();
    let mut next = 0;
    for at in 0.. {
        starts.push(next);
        let Some(instructions) = replacement(old, (at, next), &mut lookups, dialect) else { break };
        for instruction in instructions {
            next = 1 + match old.get_span(at) {
                Some(span) => new.add_with_span(instruction, span),
                None => new.add_with_line(instruction, old.get_line(at).unwrap_or(1) as u16),
            };
        }
    }
    // No replacement begins with a jump of its own, so this moves only the original ones.
    for start in &starts {
        if let Some(target) = new.get_mut(*start).and_then(jump_target) {
            *target = starts.get(*target as usize).copied().unwrap_or(next);
        }
    }
    new
}

pub(crate) fn run(source: &Source<'_>, values: &Value, dialect: Dialect) -> Result<String, Error> {
    let mut generator = CodeGenerator::new("", &source.body);
    generator.compile_stmt(&machinery::parse(&source.body, "", source.syntax.clone())?);
    let (code, blocks) = generator.finish();
    let environment = crate::environment(dialect);
    let code = rewrite(&code, dialect);
    let blocks = BTreeMap::from_iter(blocks.iter().map(|(name, it)| (*name, rewrite(it, dialect))));
    let mut text = String::new();
    let mut output = machinery::make_string_output(&mut text);
    machinery::eval(&environment, &code, values.clone(), &blocks, &mut output, AutoEscape::None)?;
    Ok(text)
}
