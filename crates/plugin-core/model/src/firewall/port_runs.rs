//! Stores a list of published ports as ranges, so that `-p 40000-49999:40000-49999` is one value in a record.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::PublishedPort;

/// Consecutive host ports that lead to consecutive container ports.
#[derive(Serialize, Deserialize)]
struct Run {
    first: PublishedPort,
    count: usize,
}

impl Run {
    fn port(&self, index: usize) -> Option<PublishedPort> {
        let offset = u16::try_from(index).ok()?;
        let port = self.first.port.checked_add(offset)?;
        Some(PublishedPort { port, target_port: self.first.target_port.checked_add(offset)?, ..self.first })
    }
}

pub(super) fn serialize<S: Serializer>(ports: &[PublishedPort], serializer: S) -> Result<S::Ok, S::Error> {
    let mut runs: Vec<Run> = Vec::new();
    for port in ports {
        match runs.last_mut() {
            Some(run) if run.port(run.count).as_ref() == Some(port) => run.count += 1,
            _ => runs.push(Run { first: port.clone(), count: 1 }),
        }
    }
    runs.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<PublishedPort>, D::Error> {
    let runs = Vec::<Run>::deserialize(deserializer)?;
    Ok(runs.iter().flat_map(|run| (0..run.count).map_while(|index| run.port(index))).collect())
}
