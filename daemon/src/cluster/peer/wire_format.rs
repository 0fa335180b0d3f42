//! The wire format of the peer channel: the greeting and the frame header.
//!
//! The dialer sends four bytes: a letter for the connection's purpose, the version of this layout,
//! and its own format number (big-endian). The acceptor echoes them with its own format number, or
//! closes. With TLS 1.3, that reply is also how the dialer learns that its certificate was
//! accepted. A frame is a five-byte header (big-endian payload length, then kind) followed by the
//! payload. This module does no I/O.

use std::time::Duration;

/// This version's format number for frames and requests. A member with another number is accepted,
/// so that a cluster can be upgraded node by node. Code that extends the format must check
/// [`super::PeerConnectionManager::wire_format`] first.
pub const FORMAT: u16 = 1;
/// The version of the greeting and header layout. A peer with another version is refused.
pub const VERSION: u8 = 1;
/// The kind of the empty frames that keep a stream alive; never delivered.
pub const KEEPALIVE: u8 = 0;
/// The maximum size of a frame: 64 MiB of entries plus raft's overhead.
pub const FRAME_BYTES_MAX: usize = 65 << 20;
/// The size of a frame header.
pub const HEAD_BYTES: usize = 5;
/// The interval of keepalive frames in each direction.
pub const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// A stream is dead after this many [`KEEPALIVE_EVERY`] intervals without a received byte.
pub const SILENT_MAX: u32 = 5;
/// A connection is dropped if writing to it makes no progress for this duration.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerConnectionPurpose {
    /// Frames from the dialer to the acceptor.
    Stream,
    /// HTTP/2 requests, with the dialer as the client.
    Requests,
}

impl PeerConnectionPurpose {
    fn preamble_byte(self) -> u8 {
        match self {
            PeerConnectionPurpose::Stream => b'R',
            PeerConnectionPurpose::Requests => b'H',
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerConnectionPreamble {
    pub purpose: PeerConnectionPurpose,
    /// The sender's format number.
    pub format: u16,
}

/// A greeting that this version does not support.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerPreambleError {
    /// The peer requested an unknown kind of connection. The value is the byte that names the kind.
    #[error("it wants a connection of kind {0}, which this version does not have")]
    Purpose(u8),
    /// The layout version differs.
    #[error("it speaks version {0} of the peer channel; this node speaks {VERSION}")]
    Version(u8),
}

impl PeerConnectionPreamble {
    /// The length of an encoded greeting, in bytes.
    pub const BYTES: usize = 4;

    /// Encodes the greeting.
    pub fn to_bytes(self) -> [u8; PeerConnectionPreamble::BYTES] {
        let [high, low] = self.format.to_be_bytes();
        [self.purpose.preamble_byte(), VERSION, high, low]
    }

    /// Decodes the peer's greeting.
    ///
    /// # Errors
    /// [`PeerPreambleError`]. The version is checked first, because it determines the meaning of
    /// the other bytes.
    pub fn from_bytes(
        bytes: [u8; PeerConnectionPreamble::BYTES],
    ) -> Result<PeerConnectionPreamble, PeerPreambleError> {
        let [letter, version, high, low] = bytes;
        if version != VERSION {
            return Err(PeerPreambleError::Version(version));
        }
        let purpose = match letter {
            b'R' => PeerConnectionPurpose::Stream,
            b'H' => PeerConnectionPurpose::Requests,
            other => return Err(PeerPreambleError::Purpose(other)),
        };
        Ok(PeerConnectionPreamble { purpose, format: u16::from_be_bytes([high, low]) })
    }
}

/// Encodes a frame header. The caller must have checked the length against [`FRAME_BYTES_MAX`].
pub fn encode_header(kind: u8, length: usize) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [a, b, c, d, kind]
}

/// Decodes the length and kind from a frame header. Returns `None` if the header is incomplete.
pub fn decode_header(bytes: &[u8]) -> Option<(usize, u8)> {
    let [a, b, c, d, kind] = *bytes.first_chunk::<HEAD_BYTES>()?;
    Some((usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX), kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greetings_and_headers_round_trip() {
        for purpose in [PeerConnectionPurpose::Stream, PeerConnectionPurpose::Requests] {
            let greeting = PeerConnectionPreamble { purpose, format: 0x1234 };
            assert_eq!(PeerConnectionPreamble::from_bytes(greeting.to_bytes()), Ok(greeting));
        }
        assert_eq!(
            PeerConnectionPreamble::from_bytes(*b"R\x01\x00\x07").map(|read| read.format),
            Ok(7)
        );
        assert_eq!(
            PeerConnectionPreamble::from_bytes(*b"X\x01\x00\x01"),
            Err(PeerPreambleError::Purpose(b'X'))
        );
        assert_eq!(
            PeerConnectionPreamble::from_bytes(*b"X\x02\x00\x01"),
            Err(PeerPreambleError::Version(2))
        );
        assert_eq!(encode_header(9, 258), [0, 0, 1, 2, 9]);
        assert_eq!(decode_header(&[0, 0, 1, 2, 9, 77]), Some((258, 9)));
        assert_eq!(decode_header(&[0, 0, 1, 2]), None);
    }
}
