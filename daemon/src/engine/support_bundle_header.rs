//! Builds the header line of a support bundle, which is a verifiable export of the history. Both
//! the online export and the export from a stopped node use this module.

use tiebeam_core::State;
use tiebeam_history::bundle::BundleHeader;
use tiebeam_proto::chain;

/// Builds the header of a support bundle (an export of the job history) that ends at the newest
/// record in `state`. The bundle is verified with a hash chain over the digests of its records, so
/// the header names that chain's first record and starting hash.
pub fn support_bundle_header(state: &State) -> BundleHeader {
    let proof = &state.chain.proof;
    let mut header = BundleHeader::default();
    header.cluster = state.cluster.id.clone();
    header.nodes = state.node_names();
    let joined = |node: &u32| Some((*node, state.node_joined_at(*node)?));
    header.joined = header.nodes.keys().filter_map(joined).collect();
    // The history has two hash chains. The first covers whole records. The second, `proof`, covers
    // their digests and may start later, for example after an upgrade. If `proof` has not started
    // yet, it will start at the next record, from the current head of the first chain.
    let has_begun = proof.first > 0;
    header.from = if has_begun { proof.first } else { state.chain.index + 1 };
    header.previous = chain::to_text(if has_begun { &proof.begin } else { &state.chain.head });
    header.to = state.chain.index;
    header
}
