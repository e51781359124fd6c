//! Reads hand-edited configuration files, which may be in UTF-16 or Latin-1, or contain typographic characters that
//! were copied from a web page.

use std::fs;
use std::io;
use std::path::Path;

/// Reads a file in UTF-8, UTF-16 or Latin-1, with or without a byte order mark.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read(path).map(decode)
}

fn decode(bytes: Vec<u8>) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text = match bytes[..] {
        // Without a BOM, detect UTF-16 by the NUL byte of the first ASCII character.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(u16::from_be_bytes),
        _ => {
            // Read invalid UTF-8 as Latin-1, in which each byte is its own code point.
            String::from_utf8(bytes).unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect())
        }
    };
    text.trim_start_matches('\u{feff}').to_owned()
}

/// Parses text that a person has typed or pasted. If that fails, parses it again with ASCII characters in place of
/// typographic ones.
///
/// # Errors
/// The error of the second attempt, if both fail.
pub fn parse_typed<T, E>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
    parse(text).or_else(|_| parse(&to_plain(text)))
}

/// Converts no-break spaces and typographic quotes to ASCII, and CR and CRLF to LF. Removes invisible characters.
fn to_plain(text: &str) -> String {
    let plain = |character: char| match character {
        // Zero-width characters, direction marks, the byte order mark and the soft hyphen.
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => None,
        '“' | '”' | '„' => Some('"'),
        '‘' | '’' => Some('\''),
        '\r' => Some('\n'),
        _ if character.is_whitespace() && !character.is_ascii() => Some(' '),
        _ => Some(character),
    };
    text.replace("\r\n", "\n").chars().filter_map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Büro\nkey = 1\n";

    #[test]
    fn the_usual_encodings_are_read() {
        for text in [TEXT.to_owned(), format!("\u{feff}{TEXT}")] {
            assert_eq!(decode(text.clone().into_bytes()), TEXT);
            assert_eq!(decode(text.encode_utf16().flat_map(u16::to_le_bytes).collect()), TEXT);
            assert_eq!(decode(text.encode_utf16().flat_map(u16::to_be_bytes).collect()), TEXT);
        }
        assert_eq!(decode(b"# B\xfcro\nkey = 1\n".to_vec()), TEXT);
        assert_eq!(decode(Vec::new()), "");
    }

    #[test]
    fn typographic_characters_are_replaced_only_in_a_text_that_is_not_valid() {
        let typed = "key\u{a0}=\u{200b} “Bob’s”\r";
        let ascii_only = |text: &str| if text.is_ascii() { Ok(text.to_owned()) } else { Err(()) };
        assert_eq!(parse_typed(typed, ascii_only), Ok("key = \"Bob's\"\n".to_owned()));
        assert_eq!(parse_typed(typed, |text| Ok::<_, ()>(text.to_owned())), Ok(typed.to_owned()));
    }
}
