//! Feeds mutated input to Tiebeam's own parsers. None may panic, overflow its stack, hang, or
//! allocate by a length that the input only claims. The JSON readers must agree with `serde_json`.

mod archives;
mod driver;
mod firmware;
mod json;
mod mutation;
mod nesting;
mod peer_frames;
mod program_output;
mod regressions;
mod settings;
mod user_input;

use driver::{Parser, find_failures, text};
use std::hint::black_box;

#[test]
fn parsers_survive_mutated_input() {
    let tables = [
        json::parsers(),
        user_input::parsers(),
        settings::parsers(),
        archives::parsers(),
        peer_frames::parsers(),
        firmware::parsers(),
        program_output::postgres_parsers(),
        program_output::slurm_parsers(),
    ];
    let mut parsers = Vec::from_iter(tables.into_iter().flatten());
    for (name, input) in regressions::inputs() {
        let parser = parsers.iter_mut().find(|parser| parser.name == name);
        parser.expect("a regression names a parser").regressions.push(input);
    }
    let failures = find_failures("parsers::parsers_survive_mutated_input", &parsers);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Never touches the memory, so a check of the resident size would miss it.
fn reserve_by_header(input: &[u8]) -> bool {
    let Some((header, body)) = input.split_first_chunk::<4>() else { return false };
    let length = u32::from_be_bytes(*header) as usize;
    black_box(Vec::<u8>::with_capacity(length.min(64 << 20)));
    body.len() == length
}

fn recurse_without_limit(input: &[u8]) -> bool {
    let frame = black_box([0_u8; 256]);
    let is_valid = input.strip_prefix(b"[").map_or(input == b"1]", recurse_without_limit);
    black_box(&frame);
    is_valid
}

fn split_inside_a_character(input: &[u8]) -> bool {
    let text = text(input);
    text.split_at(text.len() / 2).0 == "ab"
}

#[test]
fn planted_faults_are_found() {
    let planted = [
        (Parser::new("reserves", reserve_by_header, &[b"\0\0\0\x02ab"]), "memory allocation of"),
        (Parser::new("recurses", recurse_without_limit, &["[1]"]), "overflowed its stack"),
        (Parser::new("splits", split_inside_a_character, &["abcd"]), "char boundary"),
        (Parser::new("accepts all", |_| true, &["a"]), "no mutant is refused"),
        (Parser::new("refuses all", |_| false, &["a"]), "a sample is refused"),
    ];
    let (parsers, causes): (Vec<Parser>, Vec<&str>) = planted.into_iter().unzip();
    let failures = find_failures("parsers::planted_faults_are_found", &parsers);
    assert_eq!(failures.len(), causes.len(), "{}", failures.join("\n\n"));
    for (failure, cause) in failures.iter().zip(causes) {
        assert!(failure.contains(cause), "{cause:?} is missing in: {failure}");
    }
}
