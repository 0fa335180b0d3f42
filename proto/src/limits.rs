//! The limits that a client can hit, with the reasons for their values.

use std::time::Duration;

/// Maximum size of a request body in bytes. It easily fits a configuration value of 64 KiB or a
/// certificate chain.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// Deepest nesting of JSON containers or XML values: ConfD's clients send at most 5.
pub const NESTING_MAX: usize = 64;
/// Maximum weight of the values in one JSON body, where an object counts 4 and any other value 1. A
/// value takes 32 bytes in memory and an object 600, so this limits 1 MiB of brackets to 20 MiB of
/// memory instead of 80.
pub const VALUES_MAX: usize = 128 << 10;
/// Maximum number of calls in a JSON-RPC batch or a `system.multicall`.
pub const BATCH_MAX: usize = 100;
/// Largest body that is read before login (`user_login`, `user_init`).
pub const BODY_BYTES_BEFORE_LOGIN: usize = 4096;
/// Time to send a request's head.
pub const HEAD_READ: Duration = Duration::from_secs(10);
/// Time to send a request's body.
pub const BODY_READ: Duration = Duration::from_secs(30);
/// Timeout for a connection without an open request.
pub const IDLE: Duration = Duration::from_secs(120);
/// Time for a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// Client connections at once.
pub const CONNECTIONS_MAX: usize = 10_000;
/// TLS handshakes in progress at once, all sources.
pub const HANDSHAKES_MAX: usize = 256;
/// TLS handshakes in progress at once from one source address.
pub const HANDSHAKES_PER_SOURCE_MAX: usize = 16;
/// Bytes of request bodies in memory at once.
pub const BODIES_BYTES_MAX: usize = 64 << 20;
/// Calls of one user that wait for a job at once.
pub const WAITING_PER_USER_MAX: usize = 1_000;
/// Calls of all users that wait for a job at once on one node.
pub const WAITING_PER_NODE_MAX: usize = 5_000;
/// Longest `job_wait` in seconds, and its default.
pub const WAIT_SECONDS: (u64, u64) = (300, 30);
/// Characters of a `request_id`.
pub const REQUEST_ID_CHARS_MAX: usize = 64;
/// Bytes of a `reason`: a sentence and a ticket number, not a report.
pub const REASON_BYTES_MAX: usize = 4096;
/// Maximum bytes of a header that are stored in a record.
pub const HEADER_BYTES_MAX: usize = 256;
/// Request ids that the cluster keeps.
pub const REQUEST_IDS_MAX: usize = 250_000;
/// Time that a request id is kept, in microseconds of cluster time.
pub const REQUEST_ID_AGE_US: u64 = 24 * 3600 * 1_000_000;
/// Maximum number of live jobs.
pub const LIVE_JOBS_MAX: usize = 200_000;
/// Maximum number of times that a stale plan is recomputed before the outcome is `conflict`.
pub const REPLANS_MAX: u32 = 5;
/// Events that each node keeps.
pub const EVENTS_MAX: usize = 100_000;
/// Maximum bytes of one configuration value, maximum bytes of the tree, and maximum depth of the
/// tree.
pub const CONFIG_LIMITS: (usize, usize, usize) = (64 << 10, 4 << 20, 32);
/// Maximum bytes of a hold's reason. It is small because each held device's entry has a copy.
pub const HOLD_WHY_BYTES_MAX: usize = 200;
/// Bytes by which holds, members and logins may exceed the configuration's size limit. This
/// suffices for a hold on every device.
pub const CONFIG_RESERVE_BYTES: usize = 4 << 20;
/// Bytes of the path of any value in a new change. A diff repeats the path for each value.
pub const VALUE_PATH_BYTES_MAX: usize = 4096;
/// Requests and responses up to this weight are exempt from the byte limits.
pub const SMALL_CALL_BYTES: usize = 16 << 10;
/// Maximum total weight of the large requests and responses in flight on a node, per user and for
/// all users.
pub const OPEN_CALLS_BYTES_MAX: (usize, usize) = (64 << 20, 256 << 20);
/// Maximum total weight of the parameters of jobs that wait for their start time or their locks,
/// per user and for all users.
pub const WAITING_JOBS_BYTES_MAX: (usize, usize) = (32 << 20, 128 << 20);
/// Maximum weight of large parameters that an ordinary user's read jobs may add to the history per
/// hour. At this rate, a week fills half of the history's default size.
pub const READ_PARAMETERS_BYTES_PER_HOUR: usize = 64 << 20;
/// Bytes of the selectors of all valid permits.
pub const PERMITS_BYTES_MAX: usize = 8 << 20;
/// Records that one `what_happened` reads.
pub const RECORDS_READ_MAX: usize = 200_000;
/// Maximum number of changes that one query about a path scans.
pub const CHANGES_SCANNED_MAX: usize = 2_000_000;
