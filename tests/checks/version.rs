//! Checks that all packages and the changelog name one version, and that jobs name their release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn read(path: &str) -> String {
    tiebeam_tests::node::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path))
}

#[test]
fn the_packages_and_the_changelog_have_one_version() {
    for (file, start) in [
        ("client/python/src/tiebeam/_version.py", "__version__ = "),
        ("client/ansible/galaxy.yml", "version: "),
        ("CHANGELOG.md", "## "),
    ] {
        let text = read(file);
        let written = text.lines().find_map(|line| line.strip_prefix(start));
        assert_eq!(written.map(|version| version.trim_matches('"')), Some(VERSION), "{file}");
    }
    let manifest = read("Cargo.toml");
    let ours =
        manifest.lines().filter(|line| line.contains("{ version") && line.contains("path ="));
    let versions = BTreeSet::from_iter(ours.filter_map(|line| line.split('"').nth(1)));
    assert_eq!(versions, BTreeSet::from([VERSION]), "the crates' dependencies on each other");
}

#[test]
fn job_desc_names_the_release_that_brought_a_job() {
    let mut jobs: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for job in tiebeam_jobs::JOBS {
        let since = job.declaration.job_desc_details()[10].as_str().expect("a version").to_owned();
        jobs.entry(since).or_default().push(job.declaration.name);
    }
    for (release, count, example) in [
        ("0.1.0", 55, "config_set"),
        ("0.1.1", 43, "config_undo"),
        ("0.1.2", 64, "db_create"),
        ("0.1.3", 11, "template_wait"),
        ("0.1.4", 1, "approval_grant"),
        ("0.1.5", 8, "config_change"),
        ("0.1.6", 5, "config_move"),
    ] {
        let names = &jobs[release];
        assert!(names.len() == count && names.contains(&example), "{release}: {names:?}");
    }
}
