//! Parses JSON text into a [`Json`] value, with `serde_json`. For common mistakes in hand-written files, such as a
//! comment or a typographic quotation mark, the error names the mistake and says how to correct it.

use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::Json;
use crate::{Code, Error};

impl Json {
    /// Parses a document. Bytes that are not valid UTF-8 become U+FFFD, as in Go.
    ///
    /// # Errors
    /// `Code::Decoding`, with line and column, if the text is not one JSON value or is nested deeper than 128 levels.
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let text = String::from_utf8_lossy(bytes);
        serde_json::from_str(&text).map_err(|error| {
            let msg = if text.trim().is_empty() {
                "unexpected end of JSON input: the input is empty, expected a JSON object".to_owned()
            } else if error.is_eof() {
                format!("unexpected end of JSON input: {error}")
            } else {
                error.to_string()
            };
            explain_invisible_mistake(&text, &error)
                .or_else(|| explain_foreign_syntax(&text, &error))
                .unwrap_or_else(|| Error::new(Code::Decoding, msg))
        })
    }
}

/// Explains a syntax error that editors do not show: a wrong encoding, or a Unicode character that is invisible or
/// looks like ASCII.
fn explain_invisible_mistake(text: &str, error: &serde_json::Error) -> Option<Error> {
    if text.contains('\0') {
        let msg = "the text is not UTF-8, but probably UTF-16: it has NUL bytes";
        return Some(Error::new(Code::Decoding, msg).with_details("save the file as UTF-8"));
    }
    let line = text.split('\n').nth(error.line().checked_sub(1)?)?;
    let character = line.get(error.column().checked_sub(1)?..)?.chars().next()?;
    let (name, advice) = match character {
        '\u{feff}' => ("a byte-order mark", "save the file as UTF-8 without BOM"),
        '\u{fffd}' => ("a byte that is not UTF-8", "save the file as UTF-8"),
        '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with a plain space"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", "delete it"),
        '\u{2018}'..='\u{201f}' => ("a typographic quotation mark", "replace it by \""),
        _ if character.is_whitespace() && !character.is_ascii() => {
            ("an unusual space", "replace it with a plain space")
        }
        _ => return None,
    };
    let code = u32::from(character);
    let line = error.line();
    let column = error.column();
    let msg = format!("{name} (U+{code:04X}) at line {line} column {column}");
    Some(Error::new(Code::Decoding, msg).with_details(advice))
}

/// Explains a syntax error that comes from another language, such as a comment or Python's `True`.
fn explain_foreign_syntax(text: &str, error: &serde_json::Error) -> Option<Error> {
    /// Each entry has the prefixes that reveal a mistake, the mistake's name for the message, and the fix.
    const MISTAKES: [(&[&str], &str, &str); 4] = [
        (&["//", "/*", "#"], "a comment", "delete it: JSON has no comments"),
        (&["```", "~~~"], "a Markdown fence", "delete the lines before and after the JSON object"),
        (&["True", "False", "TRUE", "FALSE"], "a boolean with a capital letter", "write true or false"),
        (&["None", "NULL"], "a null value of another language", "write null, or leave out the key"),
    ];

    if error.is_eof() {
        return None;
    }

    let line = error.line();
    let column = error.column();
    let rest = text.split('\n').nth(line.checked_sub(1)?)?.get(column.checked_sub(1)?..)?;
    let (_, name, advice) = MISTAKES.iter().find(|(starts, ..)| starts.iter().any(|start| rest.starts_with(start)))?;
    Some(Error::new(Code::Decoding, format!("{name} at line {line} column {column}")).with_details(*advice))
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

/// The serde visitor that builds a [`Json`] value. It recurses into arrays and objects, but needs no depth limit of its
/// own, because `serde_json` rejects input that is nested too deeply.
struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Json, E> {
        serde_json::Number::from_f64(value).map(Json::Number).ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::String(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, sequence: A) -> Result<Json, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(sequence)).map(Json::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let mut members = Vec::new();
        while let Some(member) = map.next_entry()? {
            members.push(member);
        }
        Ok(Json::Object(members))
    }
}
