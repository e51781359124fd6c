//! A minimal HTTP client for Docker's Unix socket.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;

pub(super) const SOCKET: &str = "/run/docker.sock";
/// The size limit for HTTP headers.
const MAX_HEAD_BYTES: u64 = 1 << 20;

/// A connection to a server.
pub(super) type Connection = BufReader<UnixStream>;

/// The start line of a request or response, and what its headers say about the body.
#[derive(Debug, Default)]
pub struct Head {
    /// The first line, like `HTTP/1.1 200 OK`.
    pub start_line: String,
    /// The `Content-Length`.
    pub length: Option<u64>,
    is_chunked: bool,
}

impl Head {
    pub(super) fn status(&self) -> Option<&str> {
        self.start_line.split(' ').nth(1)
    }
}

/// Connects to Docker's socket. `timeout` limits each read.
pub(super) fn connect(timeout: Duration) -> io::Result<Connection> {
    let stream = UnixStream::connect(SOCKET)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(BufReader::new(stream))
}

/// Sends a request after which the connection stays open.
pub(super) fn send(connection: &mut Connection, method: &str, path: &str) -> io::Result<()> {
    connection.get_mut().write_all(format!("{method} {path} HTTP/1.1\r\nHost: docker\r\n\r\n").as_bytes())
}

/// Sends a GET request on a connection of its own. Returns the connection from which the response can be read.
pub(super) fn send_once(path: &str, timeout: Duration) -> io::Result<Connection> {
    let mut connection = connect(timeout)?;
    // Use HTTP 1.0, so that the body is not chunked and ends when the server closes the connection.
    connection.get_mut().write_all(format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n").as_bytes())?;
    Ok(connection)
}

/// Reads a response. Returns the JSON body, or `None` for status 404.
///
/// # Errors
/// If the timeout expires, the status is neither 200 nor 404, or the body is not JSON.
pub(super) fn read_response(reader: &mut impl BufRead) -> io::Result<Option<Value>> {
    let head = read_head(reader)?;
    let mut body = Vec::new();
    if head.is_chunked {
        while read_chunk(reader, &mut body)? > 0 {}
    } else {
        reader.take(head.length.unwrap_or(u64::MAX)).read_to_end(&mut body)?;
    }

    match head.status() {
        Some("200") => Ok(Some(serde_json::from_slice(&body)?)),
        Some("404") => Ok(None),
        _ => Err(io::Error::other(head.start_line)),
    }
}

/// Appends a chunk to `body`, and returns its length.
fn read_chunk(reader: &mut impl BufRead, body: &mut Vec<u8>) -> io::Result<u64> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let length = u64::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
    reader.take(length).read_to_end(body)?;
    // A line break ends each chunk.
    reader.read_exact(&mut [0; 2]).map(|()| length)
}

/// Reads the start line and the headers.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<Head> {
    let mut lines = reader.take(MAX_HEAD_BYTES).lines();
    let mut head = Head { start_line: lines.next().ok_or(io::ErrorKind::UnexpectedEof)??, ..Head::default() };
    loop {
        let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??.to_ascii_lowercase();
        match line.split_once(':') {
            _ if line.is_empty() => return Ok(head),
            Some(("content-length", value)) => head.length = Some(value.trim().parse().map_err(io::Error::other)?),
            Some(("transfer-encoding", value)) => head.is_chunked = value.trim() == "chunked",
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_of_docker_is_read() {
        let read = |text: &str| read_response(&mut text.as_bytes());
        assert_eq!(read("HTTP/1.0 200 OK\r\nServer: Docker\r\n\r\n[1]\n").unwrap().unwrap()[0], 1);
        assert_eq!(read("HTTP/1.0 404 Not Found\r\n\r\n{}").unwrap(), None);
        assert!(read("HTTP/1.0 500 Internal Server Error\r\n\r\n{}").unwrap_err().to_string().contains("500"));
    }

    #[test]
    fn responses_on_one_connection_are_read_one_by_one() {
        let mut connection =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n[1\r\na\r\n,2       ]\r\n0\r\n\r\n\
            HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\n{}\
            HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n[]"
                .as_bytes();
        assert_eq!(read_response(&mut connection).unwrap(), Some(serde_json::json!([1, 2])));
        assert_eq!(read_response(&mut connection).unwrap(), None);
        assert_eq!(read_response(&mut connection).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
