//! The SHA-256 of a file. It takes 32 bytes in memory, and is hex in JSON and in file names.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;
use tiebeam_proto::canonical;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileDigest([u8; 32]);

impl FileDigest {
    pub fn of(content: &[u8]) -> FileDigest {
        FileDigest(Sha256::digest(content).into())
    }

    /// Parses 64 hex digits.
    pub fn parse(text: &str) -> Option<FileDigest> {
        canonical::parse_hex(text)?.try_into().ok().map(FileDigest)
    }
}

impl fmt::Display for FileDigest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&canonical::hex(&self.0))
    }
}

impl Serialize for FileDigest {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for FileDigest {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<FileDigest, D::Error> {
        FileDigest::parse(&String::deserialize(input)?)
            .ok_or_else(|| serde::de::Error::custom("a SHA-256 has 64 hex digits"))
    }
}
