//! Reads and validates the agent's configuration file, `/etc/overlay-agent.toml`.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use agent_protocol::AGENT_PORT;
use agent_protocol::token::{contains_token, hide_keys};
use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use system::log;

use crate::transport::{KEY_SIZE, Keys};
use crate::wireguard::PresharedKeys;

/// The settings that the file may have, each with the form of its value for error messages.
const SETTINGS: [(&str, &str); 7] = [
    ("address", r#"an IP address in quotes, without a prefix length: address = "192.0.2.1""#),
    ("insecure", "true or false, without quotes: insecure = false"),
    ("key", r#"the cluster's key in quotes, or a list of keys: key = "…" or key = ["…", "…"]"#),
    ("metrics", r#"an address and a port in quotes: metrics = "127.0.0.1:9794""#),
    ("name", r#"a name in quotes: name = "web1""#),
    ("port", "a number up to 65535, without quotes: port = 4794"),
    ("seeds", r#"addresses or host names, each in quotes: seeds = ["192.0.2.1", "web2"]"#),
];

/// The error for a join token that was pasted into the file.
const MISPLACED_TOKEN: &str = "a join token (cnm1,…) does not belong in this file: delete the file and run \
    `cnm cluster join TOKEN`. Or copy the token's last field to `key = \"…\"`, and the token's addresses to `seeds`";

/// The agent's validated configuration.
#[derive(Clone)]
pub struct Config {
    /// The addresses or names of the seeds. The list may include this host.
    pub seeds: Vec<String>,
    /// One message for each malformed seed. The agent only logs these messages, but `overlay-agent --check` fails.
    pub(crate) seed_errors: Vec<String>,
    /// The cluster's keys in base64, as written in the configuration file. The token for `cnm cluster join` contains
    /// the keys in this form.
    pub(crate) encoded_keys: Vec<String>,
    /// The keys that encrypt the gossip between the agents.
    pub(crate) keys: Keys,
    /// WireGuard's preshared keys, derived from `keys`. With `insecure = true`, there are no keys, and networks cannot
    /// be encrypted.
    pub(crate) preshared_keys: PresharedKeys,
    /// Whether the cluster runs without a key, so that anybody can send valid gossip.
    pub insecure: bool,
    /// The address of this host that the other agents use. By default, the source address of packets to the first seed.
    pub address: Option<IpAddr>,
    /// The UDP port on which the agents exchange gossip. It must be the same on all hosts.
    pub port: u16,
    /// Name of this host in messages and in `cnm overlay`.
    pub name: String,
    /// The address and port on which the agent serves Prometheus metrics. `None` disables the metrics.
    pub metrics: Option<SocketAddr>,
}

/// The settings as written in the file, before they are validated and defaults are filled in.
#[derive(Deserialize)]
struct ConfigFile {
    seeds: Option<StringOrList>,
    key: Option<StringOrList>,
    #[serde(default)]
    insecure: bool,
    address: Option<IpAddr>,
    port: Option<u16>,
    name: Option<String>,
    metrics: Option<SocketAddr>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a string in quotes, or a list of them")]
enum StringOrList {
    Single(String),
    List(Vec<String>),
}

impl StringOrList {
    /// Returns the values of a setting. One string may hold several values, separated by commas, semicolons or spaces.
    fn split(setting: Option<Self>) -> Vec<String> {
        let strings = match setting {
            Some(Self::Single(string)) => vec![string],
            Some(Self::List(strings)) => strings,
            None => Vec::new(),
        };
        // U+200B is the zero-width space, which pasted text may contain, and which `is_whitespace` does not match.
        let is_separator = |character: char| character.is_whitespace() || ",;\u{200b}".contains(character);
        let values = strings.iter().flat_map(|string| string.split(is_separator));
        values.filter(|value| !value.is_empty()).map(str::to_owned).collect()
    }
}

impl Config {
    /// Reads and checks the configuration file, and logs warnings about it.
    ///
    /// # Errors
    /// If the file does not exist or is not valid. The error says how to correct it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = match system::text::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                bail!("{} does not exist: `cnm cluster init` and `cnm cluster join` write it", path.display())
            }
            text => text.with_context(|| format!("read {}", path.display()))?,
        };
        // If parsing fails, `parse_typed` tries again with ASCII in place of typographic quotes and no-break spaces.
        let config = system::text::parse_typed(&text, Self::parse)
            .with_context(|| format!("{} is not valid", path.display()))?;
        config.seed_errors.iter().for_each(|error| log::warn(format!("{}: {error}", path.display())));

        let mode = std::fs::metadata(path).map_or(0, |data| data.permissions().mode());
        if mode & 0o077 != 0 && !config.insecure {
            let path = path.display();
            log::warn(format!(
                "other users can read the key in {path} and use it to change the overlays; run: chmod 600 {path}"
            ));
        }
        Ok(config)
    }

    /// Parses and checks the text of a configuration file.
    ///
    /// # Errors
    /// If the file is not valid. The error says how to correct it.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let settings: toml::Table = text.parse().map_err(|error| describe_toml_error(&error, text))?;
        ensure!(
            !settings.is_empty(),
            "the file has no settings. Delete it, and run `cnm cluster init` on the first host, or `cnm \
             cluster join TOKEN` on any other host. To configure the agent by hand instead, generate a key with \
             `overlay-agent --new-key`, and add it as `key = \"…\"`"
        );
        for (name, value) in &settings {
            // A misplaced secret key may be parsed as a setting's name. Keep it out of the error messages.
            let name = hide_keys(name);
            ensure!(!value.is_table(), "unknown section [{name}]: write all settings without a section header");
            check_setting_name(&name)?;
        }

        let file: ConfigFile = toml::from_str(text).map_err(|error| describe_toml_error(&error, text))?;

        let port = file.port.unwrap_or(AGENT_PORT);
        let mut seeds = Vec::new();
        let mut seed_errors = Vec::new();
        let listed_seeds = StringOrList::split(file.seeds);
        // Detect a join token (`cnm1,…`) that was pasted into `seeds`. The prefix alone proves nothing, because a real
        // host may be named `cnm1`. But a token also contains a key, which is not a valid seed. So report a token only
        // if some seed is invalid.
        let has_invalid_seed = listed_seeds.iter().any(|seed| parse_seed(seed, port).is_err());
        if has_invalid_seed && contains_token(&listed_seeds.join(",")) {
            seed_errors.push(format!("seeds: {MISPLACED_TOKEN}"));
        }
        for seed in listed_seeds {
            match parse_seed(&seed, port) {
                Ok(host) => seeds.push(host.to_owned()),
                Err(reason) => {
                    let seed = hide_keys(&seed);
                    seed_errors.push(format!("seed {seed:?} {reason}"));
                    // Keep the malformed seed in the list, so that `cnm overlay` shows it as a seed that cannot be
                    // resolved.
                    seeds.push(seed);
                }
            }
        }

        let encoded_keys = StringOrList::split(file.key);
        ensure!(!contains_token(&encoded_keys.join(",")), "key: {MISPLACED_TOKEN}");
        let keys = decode_keys(&encoded_keys, file.insecure)?;
        Ok(Self {
            seeds,
            seed_errors,
            encoded_keys,
            preshared_keys: PresharedKeys::new(&keys),
            keys: if file.insecure { Keys::insecure() } else { Keys::new(&keys) },
            insecure: file.insecure,
            address: file.address,
            port,
            name: file.name.map_or_else(read_host_name, Ok)?,
            metrics: file.metrics,
        })
    }
}

impl fmt::Debug for Config {
    /// Omits the secret keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seeds, address, port, name, metrics, .. } = self;
        write!(f, "{name}: seeds {seeds:?}, address {address:?}, port {port}, metrics {metrics:?}")
    }
}

/// Describes a TOML error by line and column. The parser's own message quotes the line, which may reveal a secret key.
fn describe_toml_error(error: &toml::de::Error, text: &str) -> anyhow::Error {
    let reason = hide_keys(error.message());
    let Some((before, after)) = error.span().and_then(|span| text.split_at_checked(span.start)) else {
        return anyhow!(reason);
    };
    let line_start = before.rsplit('\n').next().unwrap_or_default();
    let line_end = after.lines().next().unwrap_or_default();
    let place = format!("line {}, column {}", before.split('\n').count(), line_start.chars().count() + 1);

    if contains_token(&format!("{line_start}{line_end}")) {
        return anyhow!("{place}: {MISPLACED_TOKEN}");
    }
    if reason.starts_with("duplicate key") {
        return anyhow!("{place}: this setting appears twice: delete one of the lines");
    }

    // For a known setting, show the expected form instead of the TOML parser's message, which can mislead: the parser
    // calls an unquoted IP address an "invalid float".
    let first_word = line_start.trim_start().split([' ', '\t', '=', ':']).next();
    match SETTINGS.iter().find(|(name, _)| first_word == Some(*name)) {
        Some((name, form)) => anyhow!("{place}: `{name}` needs {form}"),
        None => anyhow!("{place}: {reason}; write each setting as `name = value`, with every string in quotes"),
    }
}

/// Refuses an unknown setting, and suggests the most similar known setting.
fn check_setting_name(name: &str) -> anyhow::Result<()> {
    let settings = SETTINGS.map(|(setting, _)| setting);
    if settings.contains(&name) {
        return Ok(());
    }
    ensure!(name != "token", "unknown setting `token`: {MISPLACED_TOKEN}");

    let distances = settings.map(|setting| (strsim::levenshtein(&name.to_ascii_lowercase(), setting), setting));
    // A setting counts as similar if at most two in five letters differ.
    let similar = distances.into_iter().filter(|(distance, setting)| distance * 5 <= setting.len().max(name.len()) * 2);
    match similar.min() {
        Some((_, similar)) => bail!("unknown setting `{name}`: did you mean `{similar}`?"),
        None => bail!("unknown setting `{name}`: use one of {}", settings.join(", ")),
    }
}

/// Extracts the IP address or host name from an entry of `seeds`. For example, `192.0.2.1/24` and `192.0.2.1:4794` both
/// become `192.0.2.1`, and `[2001:db8::1]` loses its brackets. If the entry has a port, it must equal `port`.
fn parse_seed(seed: &str, port: u16) -> Result<&str, String> {
    if model::parse_padded_subnet(seed).is_some() {
        return Ok(seed.split('/').next().unwrap_or(seed));
    }
    // In an IPv6 address without brackets, the last colon does not introduce a port.
    let host = match seed.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':')) {
        Some((host, seed_port)) if seed_port.parse() == Ok(port) => host,
        Some((_, seed_port)) if seed_port.parse::<u16>().is_ok() => {
            return Err(format!(
                "has a port that differs from this agent's ({port}): remove the port from the seed, and set the \
                 same `port` on all hosts"
            ));
        }
        _ => seed,
    };

    let host = host.trim_start_matches('[').trim_end_matches(']');
    let has_only_digits = host.chars().all(|character| character.is_ascii_digit() || character == '.');
    let is_name = host.chars().all(|character| character.is_ascii_alphanumeric() || "-._".contains(character));
    if host.parse::<IpAddr>().is_ok() || (is_name && !has_only_digits) {
        Ok(host)
    } else {
        Err("is neither an IP address nor a host name".to_owned())
    }
}

/// Decodes the base64 values of the setting `key`. The configuration must have either `key` or `insecure = true`, but
/// not both.
fn decode_keys(encoded: &[String], insecure: bool) -> anyhow::Result<Vec<[u8; KEY_SIZE]>> {
    match (encoded.is_empty(), insecure) {
        (true, false) => bail!(
            "no key: run `overlay-agent --new-key` once, and add its output as `key = \"…\"` to this file on all \
             hosts. Or write `insecure = true`, which lets anyone who can reach the hosts change the overlays"
        ),
        (false, true) => bail!("`insecure = true` and `key` exclude each other: remove one of them"),
        (true, true) | (false, false) => encoded.iter().map(|key| decode_key(key)).collect(),
    }
}

fn decode_key(text: &str) -> anyhow::Result<[u8; KEY_SIZE]> {
    let bytes = BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.context(
        "key: not 32 bytes in base64 (44 characters, the last is `=`): copy the whole key from another host, or \
         generate one for a new cluster with `overlay-agent --new-key`",
    )
}

/// Generates a random key for the configuration file.
#[must_use]
pub fn new_key() -> String {
    BASE64_STANDARD.encode(rand::random::<[u8; KEY_SIZE]>())
}

fn read_host_name() -> anyhow::Result<String> {
    let name = nix::unistd::gethostname().context("read the host name")?;
    name.into_string().ok().context("the host name is not UTF-8: set `name = \"…\"` in the agent's configuration")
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
        assert_eq!((config.port, config.address, config.metrics), (AGENT_PORT, None, None));
        assert_eq!(config.name, read_host_name().unwrap());
    }

    #[test]
    fn seeds_are_read_as_people_type_them() {
        let seeds = |text: &str| Config::parse(&format!("insecure = true\nseeds = {text}")).unwrap();
        for text in [
            "'192.0.2.2, fd00::3 web'",
            "[' 192.0.2.2/24', '[fd00::3]:4794;web:4794\u{a0}']",
            "['192.0.2.2:4794', '[fd00::3]', 'web', '']",
        ] {
            assert_eq!(seeds(text).seeds, ["192.0.2.2", "fd00::3", "web"], "{text}");
            assert_eq!(seeds(text).seed_errors, Vec::<String>::new());
        }
        for (text, error) in
            [("'web:7946'", "port that differs"), ("'192.0.2.256'", "neither"), ("'https://web'", "neither")]
        {
            assert!(seeds(text).seed_errors[0].contains(error), "{text}");
        }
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
    fn a_value_of_the_wrong_form_is_refused_with_an_example() {
        for (line, example) in [
            ("seeds = [192.0.2.1]", r#"seeds = ["192.0.2.1", "web2"]"#),
            ("seeds = web2", r#"seeds = ["192.0.2.1", "web2"]"#),
            ("seeds: ['web2']", r#"seeds = ["192.0.2.1", "web2"]"#),
            ("name = db", r#"name = "web1""#),
            ("address = '192.0.2.7/24'", r#"address = "192.0.2.1""#),
            ("port = '4000'", "port = 4794"),
            ("insecure = yes", "insecure = false"),
            ("metrics = 9794", r#"metrics = "127.0.0.1:9794""#),
        ] {
            let error = error(line);
            assert!(error.starts_with("line 1, ") && error.ends_with(example), "{line}: {error}");
        }
        assert!(error("seeds = [\n  192.0.2.1,\n]").ends_with("every string in quotes"));
    }

    #[test]
    fn a_join_token_is_recognised_and_not_shown() {
        let key = "dGVzdCB0ZXN0IHRlc3QgdGVzdCB0ZXN0IHRlc3QgdGU=";
        for line in
            ["key = 'TOKEN'", "key = ['TOKEN']", "key = TOKEN", "token = 'TOKEN'", "TOKEN", "cnm cluster join TOKEN"]
        {
            let error = error(&line.replace("TOKEN", &format!("cnm1,4794,192.0.2.1,{key}")));
            assert!(error.ends_with(MISPLACED_TOKEN) && !error.contains(&key[..8]), "{line}: {error}");
        }
    }

    #[test]
    fn a_seed_named_cnm1_is_not_mistaken_for_a_join_token() {
        for seeds in ["['cnm1', 'cnm2']", "'cnm1,cnm2'"] {
            let config = Config::parse(&format!("insecure = true\nseeds = {seeds}")).unwrap();
            assert_eq!(config.seeds, ["cnm1", "cnm2"], "{seeds}");
            assert_eq!(config.seed_errors, Vec::<String>::new(), "{seeds}");
        }
    }

    #[test]
    fn an_empty_file_is_refused_with_the_commands_that_write_it() {
        for text in ["", "\n# key = ''\n"] {
            assert!(error(text).contains("has no settings. Delete it, and run `cnm cluster init`"));
        }
    }

    #[test]
    fn sections_and_repeated_settings_are_refused() {
        assert!(error("[agent]\ninsecure = true").starts_with("unknown section [agent]"));
        assert!(error("port = 1\nport = 2").contains("appears twice"));
    }

    #[test]
    fn misspelt_settings_are_refused_with_a_suggestion() {
        assert!(error("insecure = true\nseed = []").contains("did you mean `seeds`?"));
        assert!(error("insecure = true\nsed = []").contains("did you mean `seeds`?"));
        assert!(error("insecure = true\nsubnets = []").contains("use one of address, "));
    }

    #[test]
    fn metrics_are_served_at_the_named_address() {
        for address in ["10.1.2.10:9794", "[::1]:9794"] {
            let config = Config::parse(&format!("insecure = true\nmetrics = '{address}'")).unwrap();
            assert_eq!(config.metrics, address.parse().ok());
        }
    }

    #[test]
    fn no_mistake_in_the_file_shows_a_key() {
        let key = "dGVzdCB0ZXN0IHRlc3QgdGVzdCB0ZXN0IHRlc3QgdGU=";
        let digits = key.trim_end_matches('=');
        for (line, expected) in [
            (format!("key = ['{key}' '{key}']"), "line 2, column 55: "),
            (format!("key = {key}"), "line 2, "),
            (format!("key = '{key}"), "line 2, "),
            (format!("key = '{key}'\nkey = '{key}'"), "line 3, column 1: "),
            (format!("port = '{key}'"), "line 2, column 8: "),
            (key.to_owned(), "line 2, "),
            (format!("{digits} = 1"), "unknown setting"),
        ] {
            let error = error(&format!("name = 'web1'\n{line}\n"));
            assert!(error.starts_with(expected) && !error.contains(&key[..8]), "{line}: {error}");
        }

        let config = Config::parse(&format!("key = '{key}'\nseeds = 'cnm1,4794,192.0.2.1,{key}'")).unwrap();
        let shown = format!("{config:?} {:?}", config.seed_errors);
        assert!(shown.contains("is neither") && !shown.contains(&key[..8]), "{shown}");
        assert!(config.seed_errors[0].ends_with(MISPLACED_TOKEN));
    }

    #[test]
    fn keys_are_not_shown_in_logs() {
        let key = new_key();
        let shown = format!("{:?}", Config::parse(&format!("name = 'web1'\nkey = '{key}'")).unwrap());
        assert!(shown.starts_with("web1") && !shown.contains(&key), "{shown}");
    }
}
