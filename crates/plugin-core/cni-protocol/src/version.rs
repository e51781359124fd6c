//! The published versions of the CNI specification.

use std::fmt;

/// A version of the CNI specification. A smaller value is an older version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// 0.1.0. Configurations without `cniVersion` have this version.
    V0_1_0,
    /// 0.2.0 added VERSION.
    V0_2_0,
    /// 0.3.0 added lists of plugins, and `ips` and `interfaces` in results.
    V0_3_0,
    /// 0.3.1 has the same commands and results as 0.3.0.
    V0_3_1,
    /// 0.4.0 added CHECK, and `prevResult` for DEL.
    V0_4_0,
    /// 1.0.0 removed `version` from `ips`.
    V1_0_0,
    /// 1.1.0 added GC, STATUS, and more fields of routes and interfaces.
    V1_1_0,
}

impl Version {
    /// All versions, oldest first.
    pub const ALL: &'static [Self] =
        &[Self::V0_1_0, Self::V0_2_0, Self::V0_3_0, Self::V0_3_1, Self::V0_4_0, Self::V1_0_0, Self::V1_1_0];

    /// The newest version.
    pub const NEWEST: Self = Self::V1_1_0;

    /// Parses a version. `1.0` is not a version; `1.0.0` is.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|version| version.as_str() == text)
    }

    /// Returns the version as it is written in `cniVersion`, for example `1.0.0`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V0_1_0 => "0.1.0",
            Self::V0_2_0 => "0.2.0",
            Self::V0_3_0 => "0.3.0",
            Self::V0_3_1 => "0.3.1",
            Self::V0_4_0 => "0.4.0",
            Self::V1_0_0 => "1.0.0",
            Self::V1_1_0 => "1.1.0",
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
