//! Sockets at which questions arrive.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::forward;
use crate::message::{self, Reply};
use crate::networks::Networks;
use crate::upgrade::Inherited;

/// The longest question that is accepted by UDP, in bytes.
const LONGEST: usize = 4096;
/// The questions of one sandbox that may be forwarded at the same time. More are refused, so that one container cannot
/// prevent that others get answers. Docker has the same number for each container.
const FORWARDED: usize = 1024;
/// The TCP connections of one sandbox at the same time.
const CONNECTIONS: usize = 100;
/// How long a TCP connection stays open without a question.
const IDLE: Duration = Duration::from_secs(10);
/// The pause after an error of the socket, so that a permanent one does not fill a processor.
const PAUSE: Duration = Duration::from_millis(100);

/// A UDP and a TCP socket with the same address, which nobody reads yet.
#[derive(Debug)]
pub(crate) struct Sockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

/// Two tasks that answer questions. They end when this value is dropped.
#[derive(Debug)]
pub(crate) struct Listener {
    networks: Rc<RefCell<Vec<String>>>,
    udp: Rc<UdpSocket>,
    tcp: Rc<TcpListener>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Listener {
    /// Its sockets.
    pub(crate) fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }

    /// Changes the networks whose names are known here.
    pub(crate) fn set_networks(&self, names: Vec<String>) {
        *self.networks.borrow_mut() = names;
    }
}

impl Sockets {
    /// Opens the sockets in the network namespace of this thread.
    pub(crate) fn bind(address: SocketAddr, inherited: &mut Inherited) -> io::Result<Self> {
        if let Some((udp, tcp)) = inherited.take(address) {
            return Ok(Self { udp, tcp });
        }
        let (udp, tcp) = (std::net::UdpSocket::bind(address)?, std::net::TcpListener::bind(address)?);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    /// Starts to answer questions with the names of these networks.
    pub(crate) fn listen(self, networks: Rc<RefCell<Vec<String>>>, all: &Rc<Networks>) -> io::Result<Listener> {
        let (udp, tcp) = (Rc::new(UdpSocket::from_std(self.udp)?), Rc::new(TcpListener::from_std(self.tcp)?));
        let context = Rc::new(Context { networks: Rc::clone(&networks), all: Rc::clone(all) });
        let tasks = [
            spawn_local(serve_udp(Rc::clone(&udp), Rc::clone(&context))),
            spawn_local(serve_tcp(Rc::clone(&tcp), context)),
        ];
        Ok(Listener { networks, udp, tcp, tasks })
    }
}

/// What the tasks of one listener need.
struct Context {
    networks: Rc<RefCell<Vec<String>>>,
    all: Rc<Networks>,
}

impl Context {
    /// Answers a question from the names of containers, or says where to forward it.
    fn reply(&self, question: &[u8], longest: usize) -> (Reply, Vec<SocketAddr>) {
        let networks = self.all.get_all(&self.networks.borrow());
        let reply = message::reply(question, &networks, longest);
        let servers = if reply == Reply::Forward { self.all.servers(&networks) } else { Vec::new() };
        (reply, servers)
    }
}

async fn serve_udp(socket: Rc<UdpSocket>, context: Rc<Context>) {
    let forwarded = Arc::new(Semaphore::new(FORWARDED));
    let mut buffer = vec![0; LONGEST];
    loop {
        let Ok((length, peer)) = socket.recv_from(&mut buffer).await else {
            sleep(PAUSE).await;
            continue;
        };
        let question = &buffer[..length];
        let answer = match context.reply(question, message::UDP) {
            (Reply::Nothing, _) => continue,
            (Reply::Answer(answer), _) => Some(answer),
            (Reply::Forward, servers) => match Arc::clone(&forwarded).try_acquire_owned() {
                Ok(permit) if !servers.is_empty() => {
                    // Without the socket: it must be closed when the sandbox is deleted.
                    let (socket, question) = (Rc::downgrade(&socket), question.to_vec());
                    spawn_local(async move {
                        let answer = forward::by_udp(&question, &servers).await.or_else(|| message::failure(&question));
                        if let (Some(answer), Some(socket)) = (answer, socket.upgrade()) {
                            let _ = socket.send_to(&answer, peer).await;
                        }
                        drop(permit);
                    });
                    continue;
                }
                _ => message::failure(question),
            },
        };
        if let Some(answer) = answer {
            // If the sandbox does not take it, the container asks again.
            let _ = socket.send_to(&answer, peer).await;
        }
    }
}

async fn serve_tcp(listener: Rc<TcpListener>, context: Rc<Context>) {
    // Dropping it closes the connections.
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS {
            let context = Rc::clone(&context);
            connections.spawn_local(async move {
                // The container has closed the connection, or sends no more questions.
                let _ = serve_connection(stream, &context).await;
            });
        }
    }
}

async fn serve_connection(mut stream: TcpStream, context: &Context) -> io::Result<()> {
    loop {
        let length = timeout(IDLE, stream.read_u16()).await??;
        let mut question = vec![0; length.into()];
        timeout(IDLE, stream.read_exact(&mut question)).await??;
        let answer = match context.reply(&question, message::TCP) {
            (Reply::Nothing, _) => return Ok(()),
            (Reply::Answer(answer), _) => Some(answer),
            (Reply::Forward, servers) => forward::by_tcp(&question, &servers).await,
        };
        let Some(answer) = answer.or_else(|| message::failure(&question)) else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let answer = [&length.to_be_bytes(), answer.as_slice()].concat();
        timeout(IDLE, stream.write_all(&answer)).await??;
    }
}
