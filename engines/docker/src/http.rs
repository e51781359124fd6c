//! The HTTP of Docker's calls and answers. Each connection has one of each.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

/// Docker sends a call at once.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The longest head or body, in bytes.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Reads a call: its name, like `NetworkDriver.Join`, and the JSON document.
///
/// # Errors
/// If it is not complete or not valid.
pub(crate) fn read_request(connection: &UnixStream) -> io::Result<(String, Value)> {
    connection.set_read_timeout(Some(TIMEOUT))?;
    parse_request(&mut BufReader::new(connection))
}

pub(crate) fn parse_request(reader: &mut impl BufRead) -> io::Result<(String, Value)> {
    let (line, length) = read_head(reader)?;
    let call = line.split(' ').nth(1).and_then(|path| path.strip_prefix('/')).unwrap_or_default().to_owned();
    let mut body = Vec::new();
    let _ = reader.take(length.min(MAX_MESSAGE_BYTES)).read_to_end(&mut body)?;
    // Calls without arguments have no document.
    let request = if body.trim_ascii().is_empty() { Value::Null } else { serde_json::from_slice(&body)? };
    Ok((call, request))
}

/// Answers the call. Errors are in the document, too.
///
/// # Errors
/// If Docker does not read it.
pub(crate) fn write_answer(mut connection: &UnixStream, answer: &Value) -> io::Result<()> {
    let body = format!("{answer}\n");
    // Without `Connection: close`, Docker would send its next call on this connection.
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.plugins.v1.2+json\r\nConnection: close";
    connection.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    connection.shutdown(std::net::Shutdown::Write)
}

/// Asks for the document at `path`. `None` if there is none.
///
/// # Errors
/// If the server does not answer within the timeout, or with an error.
pub(crate) fn get(socket: &str, path: &str, timeout: Duration) -> io::Result<Option<Value>> {
    let mut connection = UnixStream::connect(socket)?;
    connection.set_read_timeout(Some(timeout))?;
    // With HTTP 1.0, the answer ends with the connection.
    connection.write_all(format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n").as_bytes())?;
    parse_answer(&mut BufReader::new(connection))
}

pub(crate) fn parse_answer(reader: &mut impl BufRead) -> io::Result<Option<Value>> {
    let (line, _) = read_head(reader)?;
    match line.split(' ').nth(1) {
        Some("200") => Ok(Some(serde_json::from_reader(reader)?)),
        Some("404") => Ok(None),
        _ => Err(io::Error::other(line)),
    }
}

/// Reads the lines before the body. Returns the first one, and the length of the body.
fn read_head(reader: &mut impl BufRead) -> io::Result<(String, u64)> {
    let mut lines = reader.take(MAX_MESSAGE_BYTES).lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let mut length = 0;
    loop {
        let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        match line.split_once(':') {
            _ if line.is_empty() => return Ok((first, length)),
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
            _ => {}
        }
    }
}
