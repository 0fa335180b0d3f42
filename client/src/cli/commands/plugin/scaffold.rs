//! Writes the folder of a new plug-in.

use crate::cli::output::cli_error::CliError;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use tiebeam_proto::plugin::{MANIFEST_FILE, check_plugin_name};

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub(super) enum PluginScaffoldLanguage {
    Sh,
    Python,
}

const MANIFEST: &str = r#"name: NAME
version: "0.1"
jobs:
  NAME_hello:
    kind: read # read, modify or act
    summary: Greet somebody from every node
    run: [hello, "{who}"]
    params:
      - {name: who, type: line, about: whom to greet, optional: true}
"#;

const SH: &str = r#"#!/bin/sh
# What this prints is the job's output. An exit status other than 0 fails the job.
set -eu

echo "hello, ${1:-world}"
"#;

const PYTHON: &str = r#"#!/usr/bin/env python3
import json
import os
import sys

# The call has job, name, user, node, dry_run, params and config.
call = json.load(sys.stdin)
who = call["params"].get("who", "world")

# The result may have output, error, warnings and merge. What this prints is the job's log.
with open(os.environ["TIEBEAM_RESULT"], "w") as result:
    json.dump({"output": f"hello, {who}, from {call['node']['name']}"}, result)
"#;

pub(super) fn create(name: &str, language: PluginScaffoldLanguage) -> Result<(), CliError> {
    check_plugin_name(name).map_err(CliError::usage)?;
    let folder = Path::new(name);
    let failed = |source| CliError::File { what: "create", path: folder.to_owned(), source };
    fs::create_dir(folder).map_err(failed)?;
    let program = match language {
        PluginScaffoldLanguage::Sh => SH,
        PluginScaffoldLanguage::Python => PYTHON,
    };
    let manifest = MANIFEST.replace("NAME", name);
    for (file, mode, text) in [(MANIFEST_FILE, 0o666, manifest.as_str()), ("hello", 0o777, program)]
    {
        let created =
            File::options().write(true).create_new(true).mode(mode).open(folder.join(file));
        created.and_then(|mut file| file.write_all(text.as_bytes())).map_err(failed)?;
    }
    Ok(())
}
