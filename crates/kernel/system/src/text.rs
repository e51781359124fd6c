//! Reads hand-edited configuration files, which may be in UTF-16, or contain typographic characters that were copied
//! from a web page.

use std::fs;
use std::io;
use std::path::Path;

/// Reads a file, and [decodes](decode) it.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&fs::read(path)?)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
///
/// # Errors
/// If a line has other bytes, unless they are in a comment after `#`.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    let is_garbled = |line: &str| line.chars().take_while(|c| *c != '#').any(|c| c == '\u{fffd}' || c == '\0');
    if let Some(index) = text.lines().position(is_garbled) {
        let message = format!("line {} is not text in UTF-8; save the file as UTF-8", index + 1);
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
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
    fn files_are_read_as_windows_saves_them() {
        let with_mark = format!("\u{feff}{TEXT}");
        let little_endian = Vec::from_iter(with_mark.encode_utf16().flat_map(u16::to_le_bytes));
        let big_endian = Vec::from_iter(with_mark.encode_utf16().flat_map(u16::to_be_bytes));
        for bytes in [TEXT.as_bytes(), with_mark.as_bytes(), &little_endian, &big_endian] {
            assert_eq!(decode(bytes).unwrap(), TEXT);
        }
        assert!(decode(b"# B\xfcro\nkey = 1\n").unwrap().ends_with("\nkey = 1\n"));
    }

    #[test]
    fn a_value_in_another_encoding_is_an_error() {
        let error = decode(b"key = 1\nname = 'B\xfcro'\n").unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not text in UTF-8; save the file as UTF-8");
        assert!(decode(b"k\0=\x001\0").is_err(), "UTF-16 without a byte order mark");
    }

    #[test]
    fn typographic_characters_are_replaced_only_in_a_text_that_is_not_valid() {
        let typed = "key\u{a0}=\u{200b} “Bob’s”\r";
        let ascii_only = |text: &str| if text.is_ascii() { Ok(text.to_owned()) } else { Err(()) };
        assert_eq!(parse_typed(typed, ascii_only), Ok("key = \"Bob's\"\n".to_owned()));
        assert_eq!(parse_typed(typed, |text| Ok::<_, ()>(text.to_owned())), Ok(typed.to_owned()));
    }
}
