//! Makes damaged input from valid samples.

use std::ops::Range;
use tiebeam_testkit::SplitMixRng;

const MUTANT_BYTES_MAX: usize = 32 << 10;
const SYNTAX: &[u8] = b"\0\t\n\r \"'\\/[]{}<>,:;=|&*!#%~.-+e0";
/// Characters of each width, some that are whitespace or digits, some whose width changes with
/// their case, and escapes.
const CHARACTERS: [&str; 12] = [
    "é", "€", "𝄞", "\u{a0}", "\u{2028}", "\u{feff}", "\u{663}", "\u{130}", "\u{212a}", "\\ud800",
    "\\u0000", "\\\"",
];
const NUMBERS: [&str; 14] = [
    "0",
    "-0",
    "-1",
    "65536",
    "999999999",
    "2147483648",
    "4294967295",
    "4294967296",
    "9223372036854775807",
    "-9223372036854775808",
    "-9223372036854775809",
    "18446744073709551615",
    "18446744073709551616",
    "1e999",
];
/// 64 MiB in both byte orders, the largest integers, and 4 GiB as protobuf writes it.
const LENGTHS: [&[u8]; 5] =
    [b"\x04\0\0\0", b"\0\0\0\x04", &[0xff; 4], &[0xff; 8], b"\xff\xff\xff\xff\x0f"];
const BRACKETS: [(&str, &str); 5] =
    [("[", "]"), ("{\"a\":", "}"), ("- ", ""), ("<a>", "</a>"), ("a/", "")];
/// Most are near a parser's limit.
const DEPTHS: [usize; 8] = [1, 2, 32, 62, 63, 64, 65, 129];

fn below(rng: &mut SplitMixRng, end: usize) -> usize {
    rng.below(end as u64) as usize
}

fn pick<T: Clone>(rng: &mut SplitMixRng, choices: &[T]) -> T {
    choices[below(rng, choices.len())].clone()
}

fn short_range(rng: &mut SplitMixRng, input: &[u8]) -> Range<usize> {
    let start = below(rng, input.len() + 1);
    start..input.len().min(start + 1 + below(rng, 24))
}

/// The range may reach beyond the input's end.
fn replace(input: &[u8], range: Range<usize>, new: &[u8]) -> Vec<u8> {
    [&input[..range.start], new, &input[range.end.min(input.len())..]].concat()
}

fn overwrite(input: &[u8], at: usize, new: &[u8]) -> Vec<u8> {
    replace(input, at..at + new.len(), new)
}

fn nest(inner: &[u8], (open, close): (&str, &str), depth: usize) -> Vec<u8> {
    [open.repeat(depth).as_bytes(), inner, close.repeat(depth).as_bytes()].concat()
}

fn digit_runs(input: &[u8]) -> Vec<Range<usize>> {
    let mut runs = Vec::new();
    let mut start = 0;
    for run in input.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            runs.push(start..start + run.len());
        }
        start += run.len();
    }
    runs
}

fn number_or_everything(rng: &mut SplitMixRng, input: &[u8]) -> Range<usize> {
    let mut ranges = digit_runs(input);
    ranges.push(0..input.len());
    pick(rng, &ranges)
}

fn mutate(rng: &mut SplitMixRng, input: &[u8], other: &[u8]) -> Vec<u8> {
    let range = short_range(rng, input);
    let at = range.start;
    match rng.below(12) {
        0 => overwrite(input, at, &[input.get(at).copied().unwrap_or(0) ^ (1_u8 << rng.below(8))]),
        1 => input[..at].to_vec(),
        2 => replace(input, range, b""),
        3 => replace(input, range, &other[short_range(rng, other)]),
        4 => replace(input, at..at, &input[range].repeat(pick(rng, &[1, 2, 50]))),
        5 => replace(input, at..at, &[pick(rng, SYNTAX)]),
        6 => replace(input, at..at, pick(rng, &CHARACTERS).as_bytes()),
        // This keeps the length, which a parser may check before it slices.
        7 => overwrite(input, at, pick(rng, &CHARACTERS).as_bytes()),
        8 => overwrite(input, at, pick(rng, &LENGTHS)),
        9 => {
            let inner = number_or_everything(rng, input);
            let nested = nest(&input[inner.clone()], pick(rng, &BRACKETS), pick(rng, &DEPTHS));
            replace(input, inner, &nested)
        }
        _ => replace(input, number_or_everything(rng, input), pick(rng, &NUMBERS).as_bytes()),
    }
}

/// One of the samples after one to three mutations.
pub fn random_mutant(rng: &mut SplitMixRng, samples: &[Vec<u8>]) -> Vec<u8> {
    let mut mutant = pick(rng, samples);
    let other = pick(rng, samples);
    for _ in 0..pick(rng, &[1_usize, 1, 2, 3]) {
        mutant = mutate(rng, &mutant, &other);
    }
    mutant.truncate(MUTANT_BYTES_MAX);
    mutant
}

/// The mutants that are not left to chance: a large value for each number, a large length at each
/// offset of a header, and nesting that is too deep for a stack.
pub fn fixed_mutants(sample: &[u8]) -> Vec<Vec<u8>> {
    let mut mutants = Vec::new();
    for run in digit_runs(sample) {
        // A number in a tar header is octal, and has a fixed width.
        mutants.push(overwrite(sample, run.start, &b"7".repeat(run.len())));
        mutants.push(replace(sample, run, b"999999999"));
    }
    for at in 0..sample.len().min(16) {
        mutants.extend(LENGTHS.map(|length| overwrite(sample, at, length)));
    }
    for (open, close) in BRACKETS {
        mutants.push(nest(sample, (open, close), MUTANT_BYTES_MAX / (open.len() + close.len())));
    }
    mutants
}
