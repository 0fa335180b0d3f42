//! `tiebeam_history`: bundles, checkpoints and the replay of values.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{BufRead, Seek};
use std::ops::RangeInclusive;
use tiebeam_history::bundle::{
    BundleCheckpointSelector, BundleHeader, BundleProblem, BundleReport,
};
use tiebeam_history::checkpoint_verification::{
    CheckpointVerificationReport, SignedCheckpointVerifier, SignedTo,
};
use tiebeam_history::config_value_replay::ReconstructedConfigValue;
use tiebeam_history::{bundle, checkpoint_verification};
use tiebeam_proto::chain::Hash;
use tiebeam_proto::checkpoint::{Checkpoint, SignedCheckpoint};
use tiebeam_proto::record::Change;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Names;

// tiebeam_history::bundle::BundleProblem
fn bundle_problem_fields(this: BundleProblem) {
    let _: u64 = this.line;
    let _: Option<u64> = this.index;
    let _: String = this.what;
}

fn bundle_problem_traits()
where
    BundleProblem: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::bundle::BundleReport
fn bundle_report_fields(this: BundleReport) {
    let _: BundleHeader = this.header;
    let _: u64 = this.records;
    let _: u64 = this.pruned;
    let _: u64 = this.erased;
    let _: Option<(Time, Time)> = this.period;
    let _: String = this.head;
    let _: Option<SignedTo> = this.signed_to;
    let _: u64 = this.problem_count;
    let _: Vec<BundleProblem> = this.problems;
}

fn bundle_report_traits()
where
    BundleReport: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

fn bundle_verify_bundle(
    input: &mut (impl BufRead + Seek),
    known: &[SignedCheckpoint],
) -> std::io::Result<BundleReport> {
    bundle::verify_bundle(input, known)
}

const _: u32 = bundle::FORMAT;

// tiebeam_history::bundle::BundleHeader
fn bundle_header_fields(this: BundleHeader) {
    let _: String = this.cluster;
    let _: Names = this.nodes;
    let _: BTreeMap<u32, Time> = this.joined;
    let _: u64 = this.from;
    let _: u64 = this.to;
    let _: String = this.previous;
}

const _: fn(&BundleHeader) -> String = BundleHeader::to_line;

fn bundle_header_traits()
where
    BundleHeader:
        Clone + Debug + Default + DeserializeOwned + Eq + PartialEq + Send + Serialize + Sync,
{
}

// tiebeam_history::bundle::BundleCheckpointSelector
const _: fn(u64) -> BundleCheckpointSelector = BundleCheckpointSelector::new;
const _: fn(&mut BundleCheckpointSelector, SignedCheckpoint) = BundleCheckpointSelector::add_older;
const _: fn(BundleCheckpointSelector) -> String = BundleCheckpointSelector::into_line;

fn bundle_checkpoint_selector_traits()
where
    BundleCheckpointSelector: Debug + Send + Sync,
{
}

const _: fn(&Checkpoint, &str, &str) -> bool = checkpoint_verification::is_valid_signature;

// tiebeam_history::checkpoint_verification::SignedTo
fn signed_to_fields(this: SignedTo) {
    let _: u64 = this.index;
    let _: Time = this.time;
    let _: Vec<u32> = this.nodes;
}

fn signed_to_traits()
where
    SignedTo: Clone + Debug + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::checkpoint_verification::CheckpointVerificationReport
fn checkpoint_verification_report_fields(this: CheckpointVerificationReport) {
    let _: Option<SignedTo> = this.signed_to;
    let _: Option<u64> = this.reads_from;
    let _: Option<u64> = this.computed_from;
    let _: Vec<(u64, String)> = this.problems;
}

fn checkpoint_verification_report_traits()
where
    CheckpointVerificationReport: Clone + Debug + Default + Eq + PartialEq + Send + Sync,
{
}

// tiebeam_history::checkpoint_verification::SignedCheckpointVerifier
const _: fn(Vec<SignedCheckpoint>, &[SignedCheckpoint]) -> SignedCheckpointVerifier =
    SignedCheckpointVerifier::new;
const _: fn(&mut SignedCheckpointVerifier, u64, &Hash) = SignedCheckpointVerifier::add_link;
const _: fn(
    &SignedCheckpointVerifier,
    RangeInclusive<u64>,
    Option<&str>,
) -> CheckpointVerificationReport = SignedCheckpointVerifier::verify;

fn signed_checkpoint_verifier_traits()
where
    SignedCheckpointVerifier: Debug + Default + Send + Sync,
{
}

// tiebeam_history::config_value_replay::ReconstructedConfigValue
fn reconstructed_config_value_fields<'a>(this: ReconstructedConfigValue<'a>) {
    let _: Option<Value> = this.value;
    let _: bool = this.is_complete;
}

fn reconstructed_config_value_new<'a>(path: &'a str) -> ReconstructedConfigValue<'a> {
    ReconstructedConfigValue::new(path)
}

fn reconstructed_config_value_apply<'a>(this: &mut ReconstructedConfigValue<'a>, change: &Change) {
    ReconstructedConfigValue::apply(this, change)
}

fn reconstructed_config_value_traits()
where
    ReconstructedConfigValue<'static>: Clone + Debug + Send + Sync,
{
}
