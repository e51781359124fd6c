//! What the daemon of a node has found. It writes that to a file, which `cnm status` reads.

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use system::file::{Access, Durability};

pub(crate) const FILE: &str = "/run/cnm/pod-network.json";
/// After this time without a new file, the daemon counts as stopped.
const MAX_AGE: Duration = Duration::from_secs(30);

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What is wrong.
    pub msg: String,
    /// How to correct it.
    pub details: String,
}

impl Finding {
    /// Makes one of its parts.
    pub fn new(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self { msg: msg.into(), details: details.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.details.is_empty() { f.write_str(&self.msg) } else { write!(f, "{}; {}", self.msg, self.details) }
    }
}

/// The state of the pod network on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// What cuts this node off. Its pod of cnm is not ready then.
    pub failures: Vec<Finding>,
    /// What cuts off single pods or other nodes.
    pub problems: Vec<Finding>,
    /// What may affect pods later.
    pub warnings: Vec<Finding>,
}

impl Status {
    /// Adds the findings of another one.
    pub fn extend(&mut self, other: Self) {
        self.failures.extend(other.failures);
        self.problems.extend(other.problems);
        self.warnings.extend(other.warnings);
    }

    /// All findings, the worst first.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.failures.iter().chain(&self.problems).chain(&self.warnings)
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self) -> io::Result<()> {
        let path = Path::new(FILE);
        let bytes = serde_json::to_vec(self)?;
        system::file::replace(path, &path.with_extension("new"), &bytes, Access::Public, Durability::Volatile)
    }

    /// Reads the file. `None` if the daemon does not run.
    #[must_use]
    pub fn read() -> Option<Self> {
        let age = fs::metadata(FILE).ok()?.modified().ok()?.elapsed().unwrap_or_default();
        if age >= MAX_AGE {
            return None;
        }
        serde_json::from_slice(&fs::read(FILE).ok()?).ok()
    }
}
