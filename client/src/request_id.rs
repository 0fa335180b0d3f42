//! Generates request ids, the idempotency keys of job starts. A request id is a UUIDv7 whose
//! timestamp follows the cluster's wall clock instead of the local one.

use crate::cluster_clock::ClusterClockOffset;

/// Generates a request id of 36 characters.
pub(crate) fn generate(clock: &ClusterClockOffset) -> String {
    let now_ms = clock.now_ms();
    let nanoseconds = u32::try_from(now_ms % 1000).unwrap_or(0) * 1_000_000;
    let time = uuid::Timestamp::from_unix(uuid::NoContext, now_ms / 1000, nanoseconds);
    uuid::Uuid::new_v7(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_use_the_server_clock() {
        let clock = ClusterClockOffset::new();
        clock.sync_from_date_header("Fri, 20 Nov 2099 04:05:06 GMT");
        let one = generate(&clock);
        let two = generate(&clock);
        assert_ne!(one, two);
        let time = uuid::Uuid::parse_str(&one).unwrap().get_timestamp().unwrap();
        assert!(time.to_unix().0.abs_diff(4_098_830_706) < 60);
        assert!(one.len() <= tiebeam_proto::limits::REQUEST_ID_CHARS_MAX);
    }
}
