//! Reads and checks the configuration file, `/etc/overlay-agent.toml`.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use tracing::warn;

use crate::transport::{KEY_SIZE, Keys};
use crate::wireguard::PresharedKeys;

/// Where the configuration is, unless `--config` names another file.
pub const DEFAULT_PATH: &str = "/etc/overlay-agent.toml";
/// Default UDP port. 4789 is VXLAN's port, and 7946 that of Docker's control plane.
const DEFAULT_PORT: u16 = 4794;
/// The settings that the file may have.
const SETTINGS: [&str; 7] = ["address", "insecure", "key", "metrics", "name", "port", "seeds"];

/// The checked configuration.
#[derive(Clone)]
pub struct Config {
    /// Addresses or names of some hosts, from which this host learns all others. This host may be one of them.
    pub seeds: Vec<String>,
    /// The keys that encrypt the datagrams.
    pub(crate) keys: Keys,
    /// What WireGuard gets from them. Empty without a key: then no network is encrypted.
    pub(crate) preshared_keys: PresharedKeys,
    /// Whether there is no key.
    pub insecure: bool,
    /// The address of this host that the other agents use. By default, the source address of packets to the first seed.
    pub address: Option<IpAddr>,
    /// UDP port, the same on all hosts.
    pub port: u16,
    /// Name of this host in messages and in `cnm overlay`.
    pub name: String,
    /// Where Prometheus can read metrics.
    pub metrics: Option<SocketAddr>,
}

#[derive(Deserialize)]
struct ConfigFile {
    #[serde(default)]
    seeds: Vec<String>,
    key: Option<KeySetting>,
    #[serde(default)]
    insecure: bool,
    address: Option<IpAddr>,
    port: Option<u16>,
    name: Option<String>,
    metrics: Option<SocketAddr>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a key, or a list of keys")]
enum KeySetting {
    Single(String),
    List(Vec<String>),
}

impl Config {
    /// Reads the file.
    ///
    /// # Errors
    /// When it does not exist or is not valid. The error says how to correct it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = match std::fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!(
                "{} does not exist: copy conf-examples/overlay-agent.toml there, and set `key` and `seeds`",
                path.display()
            ),
            text => text.with_context(|| format!("read {}", path.display()))?,
        };
        let config = Self::parse(&text).with_context(|| format!("{} is not valid", path.display()))?;

        let mode = std::fs::metadata(path).map_or(0, |data| data.permissions().mode());
        if mode & 0o077 != 0 && !config.insecure {
            let path = path.display();
            warn!(
                "other users can read the key in {path}, with which they can change the overlays; run: chmod 600 {path}"
            );
        }
        Ok(config)
    }

    /// Checks the text of a configuration file.
    ///
    /// # Errors
    /// When it is not valid. The error says how to correct it.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        for key in text.parse::<toml::Table>()?.keys() {
            check_setting(key)?;
        }

        let file: ConfigFile = toml::from_str(text)?;
        if let Some(metrics) = file.metrics {
            ensure!(
                metrics.ip().is_loopback(),
                "metrics: {metrics} is not a loopback address: use one like 127.0.0.1:9794"
            );
        }

        let keys = decode_keys(file.key, file.insecure)?;
        Ok(Self {
            seeds: file.seeds,
            preshared_keys: PresharedKeys::new(&keys),
            keys: if file.insecure { Keys::insecure() } else { Keys::new(&keys) },
            insecure: file.insecure,
            address: file.address,
            port: file.port.unwrap_or(DEFAULT_PORT),
            name: file.name.map_or_else(read_host_name, Ok)?,
            metrics: file.metrics,
        })
    }
}

impl fmt::Debug for Config {
    /// Omits the secret keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, keys: _, preshared_keys: _, insecure: _, address, port, name, metrics } = self;
        write!(f, "{name}: seeds {seeds:?}, address {address:?}, port {port}, metrics {metrics:?}")
    }
}

/// Refuses unknown settings, and suggests the most similar one.
fn check_setting(name: &str) -> anyhow::Result<()> {
    if SETTINGS.contains(&name) {
        return Ok(());
    }

    let distances = SETTINGS.map(|setting| (strsim::levenshtein(&name.to_ascii_lowercase(), setting), setting));
    // At most two of five letters may differ.
    let similar = distances.into_iter().filter(|(distance, setting)| distance * 5 <= setting.len().max(name.len()) * 2);
    match similar.min() {
        Some((_, similar)) => bail!("unknown setting `{name}`: did you mean `{similar}`?"),
        None => bail!("unknown setting `{name}`: use one of {}", SETTINGS.join(", ")),
    }
}

/// The keys in the file. Empty with `insecure = true`.
fn decode_keys(key: Option<KeySetting>, insecure: bool) -> anyhow::Result<Vec<[u8; KEY_SIZE]>> {
    let encoded = match key {
        Some(KeySetting::Single(key)) => vec![key],
        Some(KeySetting::List(keys)) => keys,
        None => vec![],
    };

    match (encoded.is_empty(), insecure) {
        (true, false) => bail!(
            "no key: run `overlay-agent --new-key` once, and write `key = \"…\"` with its output to the file on all hosts. \
             If everybody in the network may change the overlays, write `insecure = true` instead"
        ),
        (false, true) => bail!("`insecure = true` and `key` exclude each other: remove one of them"),
        (true, true) | (false, false) => encoded.iter().map(|key| decode_key(key)).collect(),
    }
}

fn decode_key(text: &str) -> anyhow::Result<[u8; KEY_SIZE]> {
    let bytes = BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.context("key: not 32 bytes in base64: generate one with `overlay-agent --new-key`")
}

/// Generates a random key for the configuration file.
#[must_use]
pub fn new_key() -> String {
    BASE64_STANDARD.encode(rand::random::<[u8; KEY_SIZE]>())
}

fn read_host_name() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    name.into_string().ok().context("the host name is not UTF-8: write `name = \"…\"` to the file")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        format!("{:#}", Config::parse(text).unwrap_err())
    }

    #[test]
    fn a_key_and_seeds_are_enough() {
        let config = Config::parse(&format!("seeds = ['192.0.2.1', 'web2']\nkey = '{}'", new_key())).unwrap();
        assert_eq!(config.seeds, ["192.0.2.1", "web2"]);
        assert_eq!((config.port, config.address, config.metrics), (DEFAULT_PORT, None, None));
        assert_eq!(config.name, read_host_name().unwrap());
    }

    #[test]
    fn several_keys_are_accepted() {
        Config::parse(&format!("key = ['{}', '{}']", new_key(), new_key())).unwrap();
    }

    #[test]
    fn without_a_key_the_error_says_how_to_make_one() {
        assert!(error("seeds = []").contains("overlay-agent --new-key"));
        assert!(error("key = []").contains("overlay-agent --new-key"));
        assert!(error("key = 'c2hvcnQ='").contains("overlay-agent --new-key"));
        Config::parse("insecure = true").unwrap();
        assert!(error(&format!("insecure = true\nkey = '{}'", new_key())).contains("exclude each other"));
    }

    #[test]
    fn misspelt_settings_are_refused_with_a_suggestion() {
        assert!(error("insecure = true\nseed = []").contains("did you mean `seeds`?"));
        assert!(error("insecure = true\nsed = []").contains("did you mean `seeds`?"));
        assert!(error("insecure = true\nsubnets = []").contains("use one of address, "));
    }

    #[test]
    fn metrics_are_served_on_loopback_only() {
        assert!(error("insecure = true\nmetrics = '0.0.0.0:9794'").contains("not a loopback address"));
        Config::parse("insecure = true\nmetrics = '[::1]:9794'").unwrap();
    }

    #[test]
    fn keys_are_not_shown_in_logs() {
        let key = new_key();
        let shown = format!("{:?}", Config::parse(&format!("name = 'web1'\nkey = '{key}'")).unwrap());
        assert!(shown.starts_with("web1") && !shown.contains(&key), "{shown}");
    }
}
