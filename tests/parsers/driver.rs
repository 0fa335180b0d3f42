//! Runs each parser in a child process with limits on memory, stack and CPU time.
//!
//! A failed allocation or a stack overflow aborts the child. So it writes each input to a file
//! before it parses it, and the parent reports the last one.

use super::mutation;
use nix::sys::resource::{Resource, setrlimit};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use tiebeam_testkit::SplitMixRng;
use tiebeamd_store::durable_file::scratch::ScratchFolder;

/// Makes a test act as the child for the parser with this name.
const CHILD_VARIABLE: &str = "TIEBEAM_CHILD_PARSER";
const LAST_INPUT_FILE: &str = "last-input";
/// The child's status after its last input. A test binary that finds no test ends with 0.
const PASSED_STATUS: i32 = 42;
const RANDOM_MUTANTS: usize = 1_000;
/// The allowed growth of the address space. It leaves room for the allocator's pages of several
/// MiB, but not for the 64 MiB that mutated length fields claim.
const GROWTH_BYTES_MAX: u64 = 60 << 20;
/// The stack of the daemon's worker threads.
const STACK_BYTES: usize = 2 << 20;
const CPU_SECONDS_MAX: u64 = 20;
const SHOWN_BYTES_MAX: usize = 4096;

pub struct Parser {
    pub name: &'static str,
    /// Parses the input, and returns whether it is valid.
    accepts: fn(&[u8]) -> bool,
    /// Valid inputs, from which the mutants are made.
    samples: Vec<Vec<u8>>,
    /// Inputs that are parsed as they are, and may be refused.
    pub regressions: Vec<Vec<u8>>,
}

impl Parser {
    pub fn new(
        name: &'static str,
        accepts: fn(&[u8]) -> bool,
        samples: &[impl AsRef<[u8]>],
    ) -> Parser {
        let samples = samples.iter().map(|sample| sample.as_ref().to_vec()).collect();
        Parser { name, accepts, samples, regressions: Vec::new() }
    }
}

/// The input for a parser that takes a string.
pub fn text(input: &[u8]) -> String {
    String::from_utf8_lossy(input).into_owned()
}

/// The input for a parser that takes a file. The child's working directory is a scratch folder.
pub fn file(name: &'static str, input: &[u8]) -> &'static Path {
    // ext4 would flush a file that is overwritten.
    let _ = fs::remove_file(name);
    fs::write(name, input).unwrap();
    Path::new(name)
}

/// Returns a report for each parser that fails. `test` is the full name of the calling test, which
/// each child runs again up to this call.
pub fn find_failures(test: &str, parsers: &[Parser]) -> Vec<String> {
    let names = Vec::from_iter(parsers.iter().map(|parser| parser.name));
    run_in_children(test, &names, |at, seed| parse_all_inputs(&parsers[at], seed))
}

/// As [`find_failures`], for any `check`. It gets the index of its name, and the seed.
pub fn run_in_children(
    test: &str,
    names: &[&str],
    check: impl Fn(usize, u64) + Sync,
) -> Vec<String> {
    let seed = tiebeam_testkit::seed(1);
    let Ok(own) = std::env::var(CHILD_VARIABLE) else {
        return names.iter().filter_map(|name| run_child(test, name, seed)).collect();
    };
    let at = names.iter().position(|name| *name == own).expect("the parser exists");
    let limited_check = || {
        limit_this_process();
        check(at, seed);
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        thread.spawn_scoped(scope, limited_check).unwrap();
    });
    std::process::exit(PASSED_STATUS)
}

fn run_child(test: &str, name: &str, seed: u64) -> Option<String> {
    let folder = ScratchFolder::new();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).current_dir(folder.path());
    command.env(CHILD_VARIABLE, name);
    // Both allocators reserve address space ahead, in which a large allocation would go unnoticed.
    command.env("MIMALLOC_ARENA_RESERVE", "0").env("MALLOC_ARENA_MAX", "1");
    // The symbols for a backtrace do not fit into the memory limit.
    command.env("RUST_BACKTRACE", "0");
    let ended = tiebeam_tests::run(&mut command, "");
    if ended.code == PASSED_STATUS {
        return None;
    }
    let cause = match (ended.code, ended.err.trim()) {
        (-1, "") => format!("it was killed, probably after {CPU_SECONDS_MAX} s of CPU time"),
        (_, "") => ended.out,
        (_, message) => message.to_owned(),
    };
    let Ok(input) = fs::read(folder.path().join(LAST_INPUT_FILE)) else {
        return Some(format!("parser {name:?}: {cause}"));
    };
    let length = input.len();
    let shown = input[..length.min(SHOWN_BYTES_MAX)].escape_ascii();
    Some(format!(
        "parser {name:?}, TIEBEAM_SEED={seed}: {cause}\ninput of {length} bytes: b\"{shown}\""
    ))
}

fn limit_this_process() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
    let size_kib: u64 = size.trim_end_matches("kB").trim().parse().unwrap();
    for (resource, limit) in [
        (Resource::RLIMIT_AS, size_kib * 1024 + GROWTH_BYTES_MAX),
        (Resource::RLIMIT_CPU, CPU_SECONDS_MAX),
        (Resource::RLIMIT_CORE, 0),
    ] {
        setrlimit(resource, limit, limit).unwrap();
    }
}

fn parse_all_inputs(parser: &Parser, seed: u64) {
    let last_input = File::create(LAST_INPUT_FILE).unwrap();
    let accepts = |input: &[u8]| {
        last_input.write_all_at(input, 0).unwrap();
        last_input.set_len(input.len() as u64).unwrap();
        (parser.accepts)(input)
    };
    for sample in &parser.samples {
        assert!(accepts(sample), "a sample is refused");
    }
    let mut rng = SplitMixRng::new(seed);
    let random = (0..RANDOM_MUTANTS).map(|_| mutation::random_mutant(&mut rng, &parser.samples));
    let mut has_refused = false;
    for mutant in random.chain(mutation::fixed_mutants(&parser.samples[0])) {
        has_refused |= !accepts(&mutant);
    }
    assert!(has_refused, "no mutant is refused");
    for input in &parser.regressions {
        accepts(input);
    }
}
