//! Encodes two kinds of progress report. A member reports to the master after each batch of log
//! entries that it applies. The master tells all members which range of job history records each
//! member has on disk.
//!
//! A report is a format byte followed by little-endian integers. Later versions append fields, and
//! earlier versions ignore the fields that they do not know.

use std::collections::BTreeMap;
use tiebeam_replica::compaction::DurableJobHistoryRange;

/// The format that this version writes.
const FORMAT: u8 = 1;

/// The progress and health that a member reports to the master.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgressReport {
    /// The term of the report.
    pub term: u64,
    /// The index of the last log entry that the member has applied to its state machine. The
    /// applied index that raft itself tracks cannot be used, because it also counts entries that
    /// are in the member's log but may still be waiting to be applied.
    pub applied: u64,
    /// The newest config revision that the member has written to `cluster.yaml`.
    pub published: u64,
    /// The index of the newest record that is durable in the member's history.
    pub history_to: u64,
    /// The lowest record index from which the member's history has no gap.
    pub history_from: u64,
    /// The member's wall clock, in microseconds.
    pub wall_us: u64,
    /// The feature level that the member supports.
    pub feature_level: u64,
    /// The number of the current cluster key if the member has that key, otherwise 0.
    pub key: u64,
    /// Whether this is the member's last report before it shuts down. If so, the master stops
    /// waiting for the member.
    pub leaving: bool,
    /// Whether the member is unable to become master, because its job history has a gap, its index
    /// of recent history records is missing, or its disk is full.
    pub cannot_lead: bool,
    /// Whether the member's log disk is stalled. The member then applies nothing, and is not waited
    /// for.
    pub log_stalls: bool,
}

impl MemberProgressReport {
    /// Merges this report with the previous one, so that `applied` never decreases within a term.
    /// Two threads of a member send reports, so they can arrive out of order.
    pub fn merged_with(self, before: Option<&MemberProgressReport>) -> MemberProgressReport {
        let same_term = before.filter(|before| before.term == self.term);
        let applied = same_term.map_or(0, |before| before.applied).max(self.applied);
        MemberProgressReport { applied, ..self }
    }

    /// Serializes the report as the payload of a peer frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for number in self.encoded_fields() {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out
    }

    fn encoded_fields(&self) -> [u64; 11] {
        [
            self.term,
            self.applied,
            self.published,
            self.history_to,
            self.history_from,
            self.wall_us,
            self.feature_level,
            self.key,
            u64::from(self.leaving),
            u64::from(self.cannot_lead),
            u64::from(self.log_stalls),
        ]
    }

    /// Decodes a frame. Returns `None` if it is not a valid report.
    pub fn decode(bytes: &[u8]) -> Option<MemberProgressReport> {
        let (format, rest) = bytes.split_first()?;
        let field = |nth: usize| {
            let bytes = rest.get(nth * 8..nth * 8 + 8)?;
            Some(u64::from_le_bytes(bytes.try_into().ok()?))
        };
        (*format >= FORMAT).then_some(())?;
        Some(MemberProgressReport {
            term: field(0)?,
            applied: field(1)?,
            published: field(2)?,
            history_to: field(3)?,
            history_from: field(4)?,
            wall_us: field(5)?,
            feature_level: field(6)?,
            // Reports of earlier versions may lack this field and the following ones.
            key: field(7).unwrap_or_default(),
            leaving: field(8) == Some(1),
            cannot_lead: field(9) == Some(1),
            log_stalls: field(10) == Some(1),
        })
    }
}

/// The master's broadcast of the range of job history records that each member has on disk, by raft
/// id.
pub struct DurableHistoryRangesReport(pub BTreeMap<u64, DurableJobHistoryRange>);

impl DurableHistoryRangesReport {
    /// Serializes the report as the payload of a peer frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (member, range) in &self.0 {
            for number in [*member, range.from, range.to] {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
        out
    }

    /// Decodes a frame. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<DurableHistoryRangesReport> {
        let (format, rest) = bytes.split_first()?;
        let rows = rest.chunks_exact(24);
        if *format != FORMAT || !rows.remainder().is_empty() {
            return None;
        }
        let number = |row: &[u8], nth: usize| {
            let bytes = row.get(nth * 8..nth * 8 + 8)?;
            Some(u64::from_le_bytes(bytes.try_into().ok()?))
        };
        let row = |row: &[u8]| {
            let range = DurableJobHistoryRange { from: number(row, 1)?, to: number(row, 2)? };
            Some((number(row, 0)?, range))
        };
        rows.map(row).collect::<Option<_>>().map(DurableHistoryRangesReport)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_round_trips_and_ignores_unknown_fields() {
        let report =
            MemberProgressReport { term: 3, applied: 9, feature_level: 1, ..Default::default() };
        let mut bytes = report.encode();
        assert_eq!(MemberProgressReport::decode(&bytes), Some(report));
        bytes.extend_from_slice(&[7; 8]);
        assert_eq!(MemberProgressReport::decode(&bytes), Some(report));
        let leaving = MemberProgressReport { leaving: true, ..report };
        let encoded = leaving.encode();
        assert_eq!(MemberProgressReport::decode(&encoded), Some(leaving));
        assert_eq!(
            MemberProgressReport::decode(&encoded[..encoded.len() - 16]),
            Some(leaving),
            "two before"
        );
        assert_eq!(
            MemberProgressReport::decode(&encoded[..encoded.len() - 24]),
            Some(report),
            "three before"
        );
        let unable = MemberProgressReport { cannot_lead: true, ..report };
        assert_eq!(MemberProgressReport::decode(&unable.encode()), Some(unable));
        let hangs = MemberProgressReport { log_stalls: true, ..unable };
        assert_eq!(MemberProgressReport::decode(&hangs.encode()), Some(hangs));
        assert_eq!(MemberProgressReport::decode(&bytes[..20]), None);
        assert_eq!(MemberProgressReport::decode(&[]), None);
    }

    #[test]
    fn applied_index_never_decreases_within_a_term() {
        let report = |term, applied| MemberProgressReport { term, applied, ..Default::default() };
        let before = report(3, 9);
        assert_eq!(report(3, 8).merged_with(Some(&before)).applied, 9);
        assert_eq!(report(3, 10).merged_with(Some(&before)).applied, 10);
        assert_eq!(report(4, 8).merged_with(Some(&before)).applied, 8, "another term begins anew");
        assert_eq!(report(3, 8).merged_with(None).applied, 8);
    }

    #[test]
    fn durable_ranges_round_trip_and_truncated_frames_are_rejected() {
        let held = |from, to| DurableJobHistoryRange { from, to };
        let all = BTreeMap::from([(7, held(1, 90)), (9, held(5, 4))]);
        let bytes = DurableHistoryRangesReport(all.clone()).encode();
        assert_eq!(
            DurableHistoryRangesReport::decode(&bytes).map(|histories| histories.0),
            Some(all)
        );
        assert!(DurableHistoryRangesReport::decode(&bytes[..40]).is_none());
        assert!(
            DurableHistoryRangesReport::decode(&[FORMAT + 1]).is_none()
                && DurableHistoryRangesReport::decode(&[]).is_none()
        );
        assert!(
            DurableHistoryRangesReport::decode(&[FORMAT])
                .is_some_and(|histories| histories.0.is_empty())
        );
    }
}
