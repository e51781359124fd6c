//! A minimal HTTP server for Docker's calls to cnm's network driver. Each connection carries one request and one
//! response.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use engine_client::docker::http::read_head;
use serde_json::Value;

/// The timeout for reading a request. Docker sends the request as soon as it has connected.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit for the body of a request from Docker.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Reads Docker's HTTP request. Returns the call's name from the URL path, like `NetworkDriver.Join`, and the JSON
/// body.
pub(crate) fn read_request(connection: &UnixStream) -> io::Result<(String, Value)> {
    connection.set_read_timeout(Some(TIMEOUT))?;
    parse_request(&mut BufReader::new(connection))
}

/// Parses Docker's HTTP request from `reader`. Returns the same as [`read_request`].
pub(crate) fn parse_request(reader: &mut impl BufRead) -> io::Result<(String, Value)> {
    let head = read_head(reader)?;
    let call = head.start_line.split(' ').nth(1).and_then(|path| path.strip_prefix('/')).unwrap_or_default().to_owned();
    let mut body = Vec::new();
    let _ = reader.take(head.length.unwrap_or_default().min(MAX_MESSAGE_BYTES)).read_to_end(&mut body)?;
    // Calls without arguments, such as `Plugin.Activate`, have an empty body.
    let request = if body.trim_ascii().is_empty() { Value::Null } else { serde_json::from_slice(&body)? };
    Ok((call, request))
}

/// Writes the response to a driver call. The status is always 200, because errors are reported in the JSON body.
pub(crate) fn write_response(mut connection: &UnixStream, response: &Value) -> io::Result<()> {
    let body = format!("{response}\n");
    // Without `Connection: close`, Docker would send its next call on this connection.
    let head = "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.plugins.v1.2+json\r\nConnection: close";
    connection.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    connection.shutdown(std::net::Shutdown::Write)
}
