//! The stream of frames between nodes, and the payload of each kind of frame.

use super::driver::Parser;
use bytes::{Bytes, BytesMut};
use protobuf::Message;
use std::collections::BTreeMap;
use tiebeam_proto::time::Time;
use tiebeam_replica::compaction::DurableJobHistoryRange;
use tiebeamd::cluster::peer::take_complete_frames;
use tiebeamd::cluster::stop_notice::PeerShutdownNotice;
use tiebeamd::cluster::{DurableHistoryRangesReport, MemberProgressReport};

/// Two frames with a keepalive between them.
const STREAM: &[u8] = b"\0\0\0\x05\x01first\0\0\0\0\0\0\0\0\x06\x02second";
/// Member 1 sends entry 9 of term 5 to member 2.
const RAFT_APPEND: &[u8] = b"\x08\x03\x10\x02\x18\x01\x20\x05\x3a\x0a\x10\x05\x18\x09\x22\x04data";

pub fn parsers() -> Vec<Parser> {
    let progress = MemberProgressReport { term: 5, applied: 9, ..Default::default() };
    let ranges = BTreeMap::from([(1, DurableJobHistoryRange { from: 1, to: 90 })]);
    let notice = PeerShutdownNotice { time: Time(7), why: "the disk is full".to_owned() };
    vec![
        Parser::new("peer stream", read_stream, &[STREAM]),
        Parser::new("raft message", read_raft_message, &[RAFT_APPEND]),
        Parser::new(
            "progress report",
            |input| MemberProgressReport::decode(input).is_some(),
            &[progress.encode()],
        ),
        Parser::new(
            "history report",
            |input| DurableHistoryRangesReport::decode(input).is_some(),
            &[DurableHistoryRangesReport(ranges).encode()],
        ),
        Parser::new(
            "stop notice",
            |input| PeerShutdownNotice::decode(input).is_some(),
            &[notice.encode()],
        ),
    ]
}

/// The frames of a stream that arrives in reads of this size, if it ends after a frame.
fn frames(input: &[u8], read_bytes: usize) -> Option<Vec<(u8, Bytes)>> {
    let mut frames = Vec::new();
    let mut buffer = BytesMut::new();
    for read in input.chunks(read_bytes) {
        buffer.extend_from_slice(read);
        take_complete_frames(&mut buffer, |kind, frame| frames.push((kind, frame))).ok()?;
    }
    buffer.is_empty().then_some(frames)
}

fn read_stream(input: &[u8]) -> bool {
    let at_once = frames(input, input.len().max(1));
    assert_eq!(frames(input, 3), at_once);
    at_once.is_some()
}

fn read_raft_message(input: &[u8]) -> bool {
    raft::eraftpb::Message::parse_from_carllerche_bytes(&Bytes::copy_from_slice(input)).is_ok()
}
