//! Asks other DNS servers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::message::{has_failed, is_answer_to};

/// How long to wait for one server. A container asks again after five seconds.
const LIMIT: Duration = Duration::from_secs(2);
/// The longest answer by UDP, in bytes.
const LONGEST: usize = 4096;

/// Sends a question to the servers, one after the other, until one knows an answer. If no one answers, each is asked
/// once more, because packets get lost.
pub(crate) async fn by_udp(question: &[u8], servers: &[SocketAddr]) -> Option<Vec<u8>> {
    let mut failure = None;
    for server in servers.iter().chain(servers) {
        match timeout(LIMIT, exchange(question, *server)).await {
            Ok(Ok(answer)) if !has_failed(&answer) => return Some(answer),
            Ok(Ok(answer)) => failure = Some(answer),
            // Nobody listens there, or the answer was lost.
            Ok(Err(_)) | Err(_) => {}
        }
        if failure.is_some() && server == servers.last()? {
            break;
        }
    }
    failure
}

/// Sends a question with a random id from a random port, so that nobody can forge the answer.
async fn exchange(question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    let mut sent = question.to_vec();
    sent[..2].copy_from_slice(&rand::random::<[u8; 2]>());
    socket.send(&sent).await?;
    let mut buffer = vec![0; LONGEST];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if is_answer_to(&buffer[..length], &sent) {
            buffer.truncate(length);
            buffer[..2].copy_from_slice(&question[..2]);
            return Ok(buffer);
        }
    }
}

/// Like [`by_udp`], for long answers.
pub(crate) async fn by_tcp(question: &[u8], servers: &[SocketAddr]) -> Option<Vec<u8>> {
    for server in servers {
        if let Ok(Ok(answer)) = timeout(LIMIT, exchange_by_tcp(question, *server)).await {
            return Some(answer);
        }
    }
    None
}

async fn exchange_by_tcp(question: &[u8], server: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), question].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    if is_answer_to(&answer, question) { Ok(answer) } else { Err(io::Error::other("not an answer")) }
}
