//! Whole answers of `what_happened`. Each `NAME.txt` in this folder is a script with its
//! transcript, which `UPDATE_GOLDEN=1` rewrites. `README.md` has the commands.

mod environment;
mod jobs;
mod kinds;
mod seeded;
mod site;

use site::Site;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/answers");
const INDENT: &str = "  ";

/// Runs a script, and returns it with the present output below each command.
fn transcript(site: &mut Site, script: &str) -> Result<String, String> {
    let mut written = Vec::new();
    let mut lines = script.lines().filter(|line| !line.starts_with(INDENT)).peekable();
    while let Some(line) = lines.next() {
        written.push(line.to_owned());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let command = line.strip_prefix("> ").ok_or_else(|| format!("no command: {line}"))?;
        let mut command = command.to_owned();
        while let Some(more) = lines.next_if(|line| line.starts_with("| ")) {
            written.push(more.to_owned());
            command.push_str(&more[1..]);
        }
        if let Some(name) = command.strip_prefix("setup ") {
            set_up(site, name)?;
            continue;
        }
        let output = catch_unwind(AssertUnwindSafe(|| site.execute(&command)));
        let output = output.map_err(|_| format!("this command has panicked: {command}"))?;
        written.extend(output.lines().map(|line| format!("{INDENT}{line}")));
    }
    Ok(written.join("\n") + "\n")
}

fn set_up(site: &mut Site, name: &str) -> Result<(), String> {
    let script = fs::read_to_string(format!("{FOLDER}/setup/{name}.txt"));
    transcript(site, &script.map_err(|error| format!("setup {name}: {error}"))?).map(drop)
}

/// Each command whose output differs, with both outputs.
fn diff(old: &str, new: &str) -> String {
    let mut lines = Vec::new();
    for (old, new) in old.split("\n> ").zip(new.split("\n> ")).filter(|(old, new)| old != new) {
        lines.push(format!("> {}", new.lines().next().unwrap_or_default()));
        for (sign, step) in [('-', old), ('+', new)] {
            let output = step.lines().filter(|line| line.starts_with(INDENT));
            lines.extend(output.map(|line| format!("{sign}{line}")));
        }
    }
    lines.join("\n")
}

fn check(path: &Path) -> Result<(), String> {
    let old = fs::read_to_string(path).unwrap();
    let mut site = Site::new();
    set_up(&mut site, "users")?;
    let new = transcript(&mut site, &old)?;
    if new == old {
        Ok(())
    } else if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, new).map_err(|error| error.to_string())
    } else {
        Err(diff(&old, &new))
    }
}

#[test]
fn every_script_gives_its_answers() {
    let mut paths = Vec::from_iter(fs::read_dir(FOLDER).unwrap().map(|it| it.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|it| it == "txt"));
    paths.sort();
    assert!(!paths.is_empty(), "{FOLDER} has no script");
    let mut failures = Vec::new();
    for path in &paths {
        failures.extend(check(path).err().map(|why| format!("{}\n{why}\n", path.display())));
    }
    println!("{} scripts", paths.len());
    assert!(failures.is_empty(), "{}\nUPDATE_GOLDEN=1 rewrites the answers", failures.join("\n"));
}
