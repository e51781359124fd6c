//! Converts an iptables [`Rule`] from and to the text that `iptables-save` prints and `iptables-restore` reads.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};

use itertools::Itertools;
use model::{Family, Protocol};

use crate::iptables::rule::{Condition, Match, PROTOCOLS, Rule, Target};

impl Rule {
    /// Parses what `iptables-save` prints after the name of the chain. Options that are unknown to cnm are kept as they
    /// are written, in [`Match::Other`] and [`Target::Other`].
    pub(crate) fn parse(text: &str) -> Self {
        let mut rule = Self::default();
        // Group the words by option. The word after `--comment` is a value, even if it looks like an option.
        for option in split_words(text).chunk_by(|before, word| before.value == "--comment" || !word.begins_option()) {
            let values: Vec<&str> = option.iter().map(|word| word.value.as_ref()).collect();
            let (name, is_negated) = values[0].strip_prefix("! ").map_or((values[0], false), |name| (name, true));
            if rule.set_option(is_negated, name, &values[1..]).is_none() {
                let written = option.iter().map(|word| word.written).join(" ");
                match name {
                    "-j" => rule.target = Some(Target::Other(written)),
                    _ => rule.matches.push(Match::Other(written)),
                }
            }
        }
        rule
    }

    /// Stores one option in the rule. Returns `None` if cnm does not know the option.
    fn set_option(&mut self, is_negated: bool, name: &str, values: &[&str]) -> Option<()> {
        match (name, values) {
            ("-s", [net]) => self.source = Some(Condition { is_negated, value: net.parse().ok()? }),
            ("-d", [net]) => self.destination = Some(Condition { is_negated, value: net.parse().ok()? }),
            // Treat a wildcard such as `cni+` as an unknown option, so that it is not mistaken for the name of one
            // interface.
            ("-i" | "-o", [interface]) if interface.ends_with('+') => return None,
            ("-i", [interface]) => self.in_interface = Some(Condition { is_negated, value: (*interface).to_owned() }),
            ("-o", [interface]) => self.out_interface = Some(Condition { is_negated, value: (*interface).to_owned() }),
            // `Rule` cannot represent a negation of the remaining options, so treat such an option as unknown.
            (..) if is_negated => return None,
            ("-p", [name]) => self.protocol = Some(PROTOCOLS.iter().find(|known| known.as_str() == *name)?.number()),
            ("-m", [name, option, value]) => self.matches.push(Match::parse(name, option, value)?),
            ("-g", [chain]) => self.target = Some(Target::Goto((*chain).to_owned())),
            ("-j", values) => self.target = Some(Target::parse(values)?),
            _ => return None,
        }
        Some(())
    }
}

impl Match {
    fn parse(name: &str, option: &str, value: &str) -> Option<Self> {
        Some(match (name, option, value) {
            ("comment", "--comment", text) => Self::Comment(text.to_owned()),
            ("tcp" | "udp" | "sctp", "--dport", port) => Self::DestinationPort(port.parse().ok()?),
            ("multiport", "--dports", ports) => {
                Self::DestinationPorts(ports.split(',').map(|port| port.parse().ok()).collect::<Option<_>>()?)
            }
            ("mark", "--mark", mark) => {
                let (value, mask) = parse_mark(mark)?;
                Self::Mark(value, mask)
            }
            ("mark", "! --mark", mark) => match parse_mark(mark)? {
                (value, u32::MAX) => Self::OtherMark(value),
                _ => return None,
            },
            ("ttl", "! --ttl-eq", "255") => Self::NotMaxTtl(Family::V4),
            ("hl", "! --hl-eq", "255") => Self::NotMaxTtl(Family::V6),
            ("addrtype", "--dst-type", "LOCAL") => Self::LocalDestination,
            ("iprange", "--dst-range", range) => {
                let (first, last) = range.split_once('-')?;
                Self::DestinationRange(first.parse().ok()?, last.parse().ok()?)
            }
            ("conntrack", "--ctstate", "RELATED,ESTABLISHED") => Self::Established,
            ("conntrack", "--ctstate", "DNAT") => Self::Redirected,
            _ => return None,
        })
    }
}

impl Target {
    fn parse(words: &[&str]) -> Option<Self> {
        Some(match words {
            ["ACCEPT"] => Self::Accept,
            ["DROP"] => Self::Drop,
            ["RETURN"] => Self::Return,
            ["MASQUERADE"] => Self::Masquerade,
            ["SNAT", "--to-source", address] => Self::Snat(address.parse().ok()?),
            ["DNAT", "--to-destination", address] => Self::Dnat(address.parse().ok()?),
            ["MARK", "--set-xmark", mark] => {
                let (value, mask) = parse_mark(mark)?;
                Self::SetMark(value, mask)
            }
            // `-j LOG`, `-j NFLOG` and `-j REJECT` look like jumps to chains, but are built-in targets. Treat them as
            // unknown targets, before the next arm takes them for chain names.
            ["LOG" | "NFLOG" | "REJECT"] => return None,
            [chain] => Self::Jump((*chain).to_owned()),
            _ => return None,
        })
    }
}

/// Parses a mark like `0x2000/0x2000` into value and mask.
fn parse_mark(text: &str) -> Option<(u32, u32)> {
    let number = |text: &str| u32::from_str_radix(text.strip_prefix("0x")?, 16).ok();
    let (value, mask) = text.split_once('/').unwrap_or((text, "0xffffffff"));
    Some((number(value)?, number(mask)?))
}

/// A word in the text of an iptables rule. A negated option such as `! -s` counts as one word.
struct Word<'a> {
    /// The word as it appears in the rule, including any quotation marks and escapes.
    written: &'a str,
    /// The word without quotation marks and escapes.
    value: Cow<'a, str>,
}

impl Word<'_> {
    /// Whether this word is a top-level option like `-s`, `-m` or `-j`. Long options like `--dport` belong to the
    /// preceding match or target.
    fn begins_option(&self) -> bool {
        let name = self.written.trim_prefix("! ");
        ["-s", "-d", "-i", "-o", "-p", "-f", "-m", "-j", "-g"].contains(&name)
    }
}

fn split_words(text: &str) -> Vec<Word<'_>> {
    let mut words = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (length, value) = match rest.strip_prefix('"') {
            Some(quoted) => unquote(quoted),
            None => {
                let start = if rest.starts_with("! ") { 2 } else { 0 };
                let length = rest[start..].find(' ').map_or(rest.len(), |at| start + at);
                (length, Cow::Borrowed(&rest[..length]))
            }
        };
        let (written, after) = rest.split_at(length);
        words.push(Word { written, value });
        rest = after.trim_start();
    }
    words
}

/// Parses a string in double quotes. `quoted` is the input that follows the opening quote.
///
/// Returns the number of bytes that the string occupies in the rule, counting both quotes, and the string's value
/// without backslash escapes.
fn unquote(quoted: &str) -> (usize, Cow<'_, str>) {
    let mut value = String::new();
    let mut characters = quoted.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (at + 2, value.into()),
            '\\' => value.extend(characters.next().map(|(_, character)| character)),
            other => value.push(other),
        }
    }
    (quoted.len() + 1, value.into())
}

/// Returns the iptables option `-m comment --comment TEXT`. Truncates `text` to 255 bytes, because iptables refuses
/// longer comments.
pub(crate) fn comment(text: &str) -> String {
    format!("-m comment --comment {}", quote(truncate(text, MAX_COMMENT_LENGTH)))
}

/// Returns the iptables option `-m comment --comment TEXT`. If `text` exceeds the limit of 255 bytes, it is truncated
/// and ends with `...`.
pub(crate) fn comment_with_ellipsis(text: &str) -> String {
    match text.len() {
        0..=MAX_COMMENT_LENGTH => comment(text),
        _ => comment(&format!("{}...", truncate(text, MAX_COMMENT_LENGTH - 3))),
    }
}

const MAX_COMMENT_LENGTH: usize = 255;

fn truncate(text: &str, length: usize) -> &str {
    &text[..text.floor_char_boundary(length)]
}

/// Quotes a word as `iptables-save` does.
pub(crate) fn quote(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    let mut quoted = String::from("\"");
    for character in text.chars() {
        if matches!(character, '"' | '\\' | '\'') {
            quoted.push('\\');
        }
        quoted.push(character);
    }
    quoted + "\""
}

impl Display for Rule {
    /// Writes the rule as `iptables-save` prints it after the chain's name, with a leading space.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { source, destination, in_interface, out_interface, protocol, matches, target } = self;
        write_option(f, "-s", source.as_ref())?;
        write_option(f, "-d", destination.as_ref())?;
        write_option(f, "-i", in_interface.as_ref())?;
        write_option(f, "-o", out_interface.as_ref())?;
        let protocol = protocol
            .map(|number| Protocol::of_number(number).map_or_else(|| number.to_string(), |known| known.to_string()));
        if let Some(name) = &protocol {
            write!(f, " -p {name}")?;
        }
        for rule_match in matches {
            match rule_match {
                Match::Comment(text) => write!(f, " -m comment --comment {}", quote(text))?,
                Match::DestinationPort(port) => {
                    write!(f, " -m {} --dport {port}", protocol.as_deref().unwrap_or_default())?
                }
                Match::DestinationPorts(ports) => write!(f, " -m multiport --dports {}", ports.iter().format(","))?,
                Match::Mark(value, u32::MAX) => write!(f, " -m mark --mark {value:#x}")?,
                Match::Mark(value, mask) => write!(f, " -m mark --mark {value:#x}/{mask:#x}")?,
                Match::OtherMark(value) => write!(f, " -m mark ! --mark {value:#x}")?,
                Match::NotMaxTtl(Family::V4) => f.write_str(" -m ttl ! --ttl-eq 255")?,
                Match::NotMaxTtl(Family::V6) => f.write_str(" -m hl ! --hl-eq 255")?,
                Match::LocalDestination => f.write_str(" -m addrtype --dst-type LOCAL")?,
                Match::DestinationRange(first, last) => write!(f, " -m iprange --dst-range {first}-{last}")?,
                Match::Established => f.write_str(" -m conntrack --ctstate RELATED,ESTABLISHED")?,
                Match::Redirected => f.write_str(" -m conntrack --ctstate DNAT")?,
                Match::Other(written) => write!(f, " {written}")?,
            }
        }
        match target {
            None => Ok(()),
            Some(Target::Accept) => f.write_str(" -j ACCEPT"),
            Some(Target::Drop) => f.write_str(" -j DROP"),
            Some(Target::Return) => f.write_str(" -j RETURN"),
            Some(Target::Jump(chain)) => write!(f, " -j {chain}"),
            Some(Target::Goto(chain)) => write!(f, " -g {chain}"),
            Some(Target::Masquerade) => f.write_str(" -j MASQUERADE"),
            Some(Target::Snat(to)) => write!(f, " -j SNAT --to-source {to}"),
            Some(Target::Dnat(to)) => write!(f, " -j DNAT --to-destination {to}"),
            Some(Target::SetMark(value, mask)) => write!(f, " -j MARK --set-xmark {value:#x}/{mask:#x}"),
            Some(Target::Other(written)) => write!(f, " {written}"),
        }
    }
}

fn write_option<T: Display>(f: &mut Formatter<'_>, name: &str, condition: Option<&Condition<T>>) -> fmt::Result {
    let Some(Condition { is_negated, value }) = condition else { return Ok(()) };
    write!(f, "{}{name} {value}", if *is_negated { " ! " } else { " " })
}
