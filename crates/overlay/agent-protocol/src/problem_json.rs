//! The JSON form of a [`Problem`]. `overlay-agent` sends problems in this form over its Unix socket, and
//! `cnm overlay --json` prints the same form.

use model::{Problem, Severity};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Vni;

/// A [`Problem`] as the agent sends it. The network is identified only by its VNI.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProblemJson {
    vni: Option<Vni>,
    host: Option<String>,
    msg: String,
    details: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    warning: bool,
}

impl From<&Problem> for ProblemJson {
    fn from(problem: &Problem) -> Self {
        let Problem { vni, host, msg, details, .. } = problem.clone();
        Self { vni, host, msg, details, warning: problem.is_warning() }
    }
}

impl From<ProblemJson> for Problem {
    fn from(ProblemJson { vni, host, msg, details, warning }: ProblemJson) -> Self {
        let severity = if warning { Severity::Warning } else { Severity::Error };
        Self { network: None, vni, host, msg, details, severity }
    }
}

pub(crate) fn serialize<S: Serializer>(problem: &Problem, serializer: S) -> Result<S::Ok, S::Error> {
    ProblemJson::from(problem).serialize(serializer)
}

pub(crate) fn serialize_list<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(ProblemJson::from))
}

pub(crate) fn deserialize_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Problem>, D::Error> {
    Ok(Vec::<ProblemJson>::deserialize(deserializer)?.into_iter().map(Problem::from).collect())
}
