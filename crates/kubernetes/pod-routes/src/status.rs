//! Reads and writes the status file, in which the daemon `cnm-kubernetes` passes its node's problems to `cnm status`.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use model::{Problem, Severity};
use serde::{Deserialize, Serialize};
use system::file::{Access, Durability};

/// The path of the status file.
pub const FILE: &str = "/run/cnm/pod-network.json";
/// If the status file is older than this, the daemon counts as stopped. A running daemon rewrites the file every few
/// seconds.
const MAX_AGE: Duration = Duration::from_secs(30);

/// The JSON of the status file. It has one list for each [`Severity`]: `failures` for `Critical`, `problems` for
/// `Error`, and `warnings` for `Warning`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StatusJson {
    failures: Vec<ProblemJson>,
    problems: Vec<ProblemJson>,
    warnings: Vec<ProblemJson>,
    /// The cluster IP of the Service `kubernetes`.
    #[serde(rename = "apiService", skip_serializing_if = "Option::is_none")]
    api_service: Option<IpAddr>,
}

#[derive(Serialize, Deserialize)]
struct ProblemJson {
    msg: String,
    details: String,
}

/// Replaces the status file. `api_service` is the cluster IP by which pods reach the API server.
pub fn write(problems: &[Problem], api_service: Option<IpAddr>) -> io::Result<()> {
    let path = Path::new(FILE);
    let content = encode(problems, api_service)?;
    system::file::replace(path, &path.with_extension("new"), &content, Access::Public, Durability::Volatile)
}

/// Reads the problems in the status file, the worst first. `None` if the daemon does not run.
pub fn read() -> io::Result<Option<Vec<Problem>>> {
    let file = match File::open(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if file.metadata()?.modified()?.elapsed().is_ok_and(|age| age >= MAX_AGE) {
        return Ok(None);
    }
    Ok(Some(decode(io::read_to_string(file)?.as_bytes())?))
}

/// Reads the cluster IP by which pods reach the API server. `None` if the daemon has not reported it since the boot.
pub fn read_api_service() -> io::Result<Option<IpAddr>> {
    match std::fs::read(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(serde_json::from_slice::<StatusJson>(&bytes?)?.api_service),
    }
}

fn encode(problems: &[Problem], api_service: Option<IpAddr>) -> serde_json::Result<Vec<u8>> {
    let mut json = StatusJson { api_service, ..StatusJson::default() };
    for problem in problems {
        let list = match problem.severity {
            Severity::Critical => &mut json.failures,
            Severity::Error => &mut json.problems,
            Severity::Warning => &mut json.warnings,
        };
        list.push(ProblemJson { msg: problem.msg.clone(), details: problem.details.clone() });
    }
    serde_json::to_vec(&json)
}

fn decode(bytes: &[u8]) -> serde_json::Result<Vec<Problem>> {
    let json: StatusJson = serde_json::from_slice(bytes)?;
    let mut problems = Vec::new();
    problems.extend(json.failures.into_iter().map(|entry| Problem::critical(entry.msg, entry.details)));
    problems.extend(json.problems.into_iter().map(|entry| Problem::error(entry.msg, entry.details)));
    problems.extend(json.warnings.into_iter().map(|entry| Problem::warning(entry.msg, entry.details)));
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_keeps_the_format_of_0_3_0() {
        let file = concat!(
            r#"{"failures":[{"msg":"a","details":"b"}],"problems":[{"msg":"c","details":""}],"#,
            r#""warnings":[{"msg":"d","details":"e"}]}"#
        );
        let problems = [Problem::critical("a", "b"), Problem::error("c", ""), Problem::warning("d", "e")];
        assert_eq!(decode(file.as_bytes()).unwrap(), problems);
        assert_eq!(encode(&problems, None).unwrap(), file.as_bytes());
    }
}
