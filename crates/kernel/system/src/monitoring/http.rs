//! Formats the HTTP response in which a daemon returns its Prometheus metrics.

/// Returns a complete response with status 200, after which the server closes the connection.
#[must_use]
pub fn response(content_type: &str, body: &str) -> String {
    let length = body.len();
    let headers = format!("Content-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n");
    format!("HTTP/1.1 200 OK\r\n{headers}\r\n{body}")
}
