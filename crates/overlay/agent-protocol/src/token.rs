//! The token that `cnm cluster join` takes to add a host to a cluster: `cnm1,PORT,SEED…,KEY…`. It needs no quotes in a
//! shell.
//!
//! PORT is the UDP port of the `overlay-agent` daemons. Each SEED is the address of a cluster member. Each KEY is a
//! secret key of the cluster, so this module also has functions that detect keys and hide them in messages.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The first field of a token. Its digit is the version of the format.
const PREFIX: &str = "cnm1";
/// The last field of a token if the cluster has no key.
const INSECURE: &str = "insecure";
/// The length of a cluster key (32 bytes) in base64.
const KEY_LENGTH: usize = 44;
/// `hide_keys` masks every sequence of at least this many base64 characters, because it may be part of a key. Ordinary
/// words are shorter.
const KEY_PART_LENGTH: usize = 16;

/// What a host needs to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The UDP port of the agents.
    pub port: u16,
    /// The addresses of the cluster's hosts that the new host contacts first.
    pub seeds: Vec<IpAddr>,
    /// The cluster's secret keys in base64. Empty if the agents' configuration has `insecure = true`.
    pub keys: Vec<String>,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX},{}", self.port)?;
        self.seeds.iter().try_for_each(|seed| write!(f, ",{seed}"))?;
        // Put the keys last, so that the parser detects a truncated token by its missing or incomplete key. A truncated
        // list of addresses could still look valid.
        if self.keys.is_empty() { write!(f, ",{INSECURE}") } else { write!(f, ",{}", self.keys.join(",")) }
    }
}

impl FromStr for Token {
    type Err = &'static str;

    /// Parses a token as people paste it: the parser ignores quotes, line breaks, and a leading command such as
    /// `cnm cluster join`. Errors never contain the key.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let start = text.find(PREFIX).ok_or("it does not begin with cnm1")?;
        let text: String = text[start..].chars().filter(|c| c.is_ascii_graphic() && !"'\"`\\".contains(*c)).collect();
        let mut fields = text.split(',').skip(1).peekable();

        let port = fields.next().and_then(|port| port.parse().ok()).ok_or("its port is missing")?;
        let mut seeds = Vec::new();
        while let Some(seed) = fields.next_if_map(|field| field.parse().map_err(|_| field)) {
            seeds.push(seed);
        }
        if seeds.is_empty() {
            return Err("it contains no host address");
        }

        let keys: Vec<String> = fields.map(str::to_owned).collect();
        if keys == [INSECURE] {
            return Ok(Self { port, seeds, keys: Vec::new() });
        }
        if keys.is_empty() || !keys.iter().all(|key| is_key(key)) {
            return Err("the key at its end is missing or damaged");
        }
        Ok(Self { port, seeds, keys })
    }
}

/// Replaces everything that looks like a key, or a long piece of a key, by `…`. Use it for messages that quote user
/// input.
#[must_use]
pub fn hide_keys(message: &str) -> String {
    // Each `part` is a run of base64 characters, followed by at most one other character (`end`).
    let hide = |part: &str| {
        let end = part.trim_start_matches(is_base64);
        if part.len() - end.len() < KEY_PART_LENGTH { part.to_owned() } else { format!("…{end}") }
    };
    message.split_inclusive(|character| !is_base64(character)).map(hide).collect()
}

/// Whether a command-line argument is a cluster key, or contains a complete or truncated join token.
#[must_use]
pub fn is_secret(word: &str) -> bool {
    contains_token(word) || is_key(word)
}

/// Whether a string contains a join token, or at least its beginning.
#[must_use]
pub fn contains_token(text: &str) -> bool {
    text.contains(&format!("{PREFIX},"))
}

fn is_key(text: &str) -> bool {
    text.len() == KEY_LENGTH && text.strip_suffix('=').is_some_and(|digits| digits.chars().all(is_base64))
}

fn is_base64(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+/".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        let seeds = ["192.0.2.1", "2001:db8::1"].map(|seed| seed.parse().unwrap()).into();
        Token { port: 4794, seeds, keys: vec!["dGVzdCB0ZXN0IHRlc3QgdGVzdCB0ZXN0IHRlc3Qg+/U=".into()] }
    }

    #[test]
    fn a_token_is_read_as_people_paste_it() {
        let text = token().to_string();
        let (first, second) = text.split_at(40);
        for pasted in
            [format!("  cnm cluster join {text}\r\n"), format!("'{first}\n{second}'"), format!("“{text}”\u{a0}")]
        {
            assert_eq!(pasted.parse(), Ok(token()), "{pasted}");
        }

        let insecure = Token { keys: Vec::new(), ..token() };
        assert_eq!(insecure.to_string().parse(), Ok(insecure));
    }

    #[test]
    fn only_keys_are_hidden() {
        let message = format!("unexpected argument '{}' found", token());
        assert_eq!(hide_keys(&message), "unexpected argument 'cnm1,4794,192.0.2.1,2001:db8::1,…=' found");
        assert_eq!(hide_keys(&token().keys[0][..20]), "…");
    }

    #[test]
    fn no_beginning_of_a_token_is_valid() {
        let text = token().to_string();
        for length in 0..text.len() {
            text[..length].parse::<Token>().unwrap_err();
        }
    }
}
