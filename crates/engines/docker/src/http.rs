//! A minimal HTTP server and client on Unix sockets. The server side answers Docker's calls to cnm's network driver.
//! The client side queries Docker's API. Each connection carries one request and one response.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

/// The timeout for reading a request. Docker sends the request as soon as it has connected.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit for HTTP headers, and for the body of a request from Docker.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Reads Docker's HTTP request. Returns the call's name from the URL path, like `NetworkDriver.Join`, and the JSON
/// body.
pub(crate) fn read_request(connection: &UnixStream) -> io::Result<(String, Value)> {
    connection.set_read_timeout(Some(TIMEOUT))?;
    parse_request(&mut BufReader::new(connection))
}

/// Parses Docker's HTTP request from `reader`. Returns the same as [`read_request`].
pub(crate) fn parse_request(reader: &mut impl BufRead) -> io::Result<(String, Value)> {
    let (line, length) = read_head(reader)?;
    let call = line.split(' ').nth(1).and_then(|path| path.strip_prefix('/')).unwrap_or_default().to_owned();
    let mut body = Vec::new();
    let _ = reader.take(length.min(MAX_MESSAGE_BYTES)).read_to_end(&mut body)?;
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

/// Sends a GET request for `path` to a Unix socket. Returns the JSON body, or `None` for status 404.
///
/// # Errors
/// If the timeout expires, the status is neither 200 nor 404, or the body is not JSON.
pub(crate) fn get(socket: &str, path: &str, timeout: Duration) -> io::Result<Option<Value>> {
    parse_response(&mut BufReader::new(send_get(socket, path, timeout)?))
}

/// Sends a GET request for `path` to a Unix socket. Returns the connection from which the response can be read.
pub(crate) fn send_get(socket: &str, path: &str, timeout: Duration) -> io::Result<UnixStream> {
    let mut connection = UnixStream::connect(socket)?;
    connection.set_read_timeout(Some(timeout))?;
    // Use HTTP 1.0, so that the body is not chunked and ends when the server closes the connection.
    connection.write_all(format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n").as_bytes())?;
    Ok(connection)
}

/// Reads an HTTP response.
pub(crate) fn parse_response(reader: &mut impl BufRead) -> io::Result<Option<Value>> {
    let (line, _) = read_head(reader)?;
    match line.split(' ').nth(1) {
        Some("200") => Ok(Some(serde_json::from_reader(reader)?)),
        Some("404") => Ok(None),
        _ => Err(io::Error::other(line)),
    }
}

/// Reads the start line and the headers. Returns the start line and the `Content-Length`.
pub(crate) fn read_head(reader: &mut impl BufRead) -> io::Result<(String, u64)> {
    let mut lines = reader.take(MAX_MESSAGE_BYTES).lines();
    let start_line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let mut length = 0;
    loop {
        let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        match line.split_once(':') {
            _ if line.is_empty() => return Ok((start_line, length)),
            Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
            _ => {}
        }
    }
}
