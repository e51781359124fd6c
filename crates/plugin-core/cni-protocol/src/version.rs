//! The published versions of the CNI specification.

use strum::{Display, EnumString, IntoStaticStr, VariantArray};

/// A version of the CNI specification. A smaller value is an older version.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Display, EnumString, IntoStaticStr, VariantArray,
)]
pub enum Version {
    /// 0.1.0. Configurations without `cniVersion` have this version.
    #[strum(serialize = "0.1.0")]
    V0_1_0,
    /// 0.2.0 added VERSION.
    #[strum(serialize = "0.2.0")]
    V0_2_0,
    /// 0.3.0 added lists of plugins, and `ips` and `interfaces` in results.
    #[strum(serialize = "0.3.0")]
    V0_3_0,
    /// 0.3.1 has the same commands and results as 0.3.0.
    #[strum(serialize = "0.3.1")]
    V0_3_1,
    /// 0.4.0 added CHECK, and `prevResult` for DEL.
    #[strum(serialize = "0.4.0")]
    V0_4_0,
    /// 1.0.0 removed `version` from `ips`.
    #[strum(serialize = "1.0.0")]
    V1_0_0,
    /// 1.1.0 added GC, STATUS, and more fields of routes and interfaces.
    #[strum(serialize = "1.1.0")]
    V1_1_0,
}

impl Version {
    /// All versions, oldest first.
    pub const ALL: &'static [Self] = Self::VARIANTS;

    /// The newest version.
    pub const NEWEST: Self = Self::V1_1_0;

    /// Parses a version. `1.0` is not a version; `1.0.0` is.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    /// Returns the version as it is written in `cniVersion`, for example `1.0.0`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
