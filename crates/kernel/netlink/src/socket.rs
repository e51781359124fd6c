//! A netlink socket that sends requests to the kernel, and receives its replies and events.
//!
//! A request is a [`Batch`] of one or more messages. Replies are matched to the messages by their sequence numbers. If
//! the kernel rejects a message, its error is returned as a [`Refusal`].

use std::io;
use std::os::fd::AsRawFd;

use netlink_sys::{Socket, SocketAddr};
use nix::libc;
use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce, SndBufForce};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt};

use crate::batch::Batch;
use crate::flags;
use crate::message::{Message, Refusal, acknowledgement, messages, read_u32};

/// `NETLINK_ROUTE`.
pub const ROUTE: i32 = libc::NETLINK_ROUTE;
/// `NETLINK_GENERIC`.
pub const GENERIC: i32 = libc::NETLINK_GENERIC;
/// `NETLINK_NETFILTER`.
pub const NETFILTER: i32 = libc::NETLINK_NETFILTER;

/// Size of the buffer for received datagrams. A datagram from the kernel normally has at most 32 KiB, but a single
/// large object can exceed that: a link's alternative names alone can take 64 KiB.
const DATAGRAM_BUFFER_SIZE: usize = 72 * 1024;
/// Size of the socket's receive queue (`SO_RCVBUF`). All replies to one batch must fit, because the kernel drops the
/// rest.
const RECEIVE_QUEUE_SIZE: usize = 1 << 20;
/// The maximum number of attempts of [`Netlink::dump`].
const DUMP_TRIES: usize = 10;
/// How many interrupted dumps [`Netlink::dump_changing`] merges at most.
const MERGED_DUMPS: usize = 3;

/// A netlink socket. It belongs to the network namespace in which it was opened.
#[derive(Debug)]
pub struct Netlink {
    socket: Socket,
    /// The sequence number of the next batch's first message.
    sequence: u32,
    buffer: Vec<u8>,
}

impl Netlink {
    /// Opens a socket for a protocol ([`ROUTE`], [`GENERIC`] or [`NETFILTER`]) in the network namespace of the calling
    /// thread.
    pub fn open(protocol: i32) -> io::Result<Self> {
        // bind(2) is not needed: the kernel binds the socket automatically when the first message is sent.
        let socket = Socket::new(protocol)?;

        // Ask for error texts, short acknowledgements and filtered dumps. Ignore errors, because all are optional:
        // kernels before 4.12 have no error texts, and kernels before 4.20 do not filter dumps.
        let _ = socket.set_ext_ack(true);
        let _ = socket.set_cap_ack(true);
        let _ = socket.set_netlink_strict_chk(true);
        // Enlarge the receive queue, because `net.core.rmem_default` may be small. Only root on the host may exceed
        // `net.core.rmem_max` (`SO_RCVBUFFORCE`), so fall back to `SO_RCVBUF`.
        let _ = setsockopt(&socket, RcvBufForce, &RECEIVE_QUEUE_SIZE)
            .or_else(|_| setsockopt(&socket, RcvBuf, &RECEIVE_QUEUE_SIZE));
        Ok(Self { socket, sequence: 1, buffer: vec![0; DATAGRAM_BUFFER_SIZE] })
    }

    /// Joins a multicast group. Read the group's events with [`Netlink::receive_now`].
    pub fn join(&mut self, group: u32) -> io::Result<()> {
        self.join_all(&[group])
    }

    /// Like [`Netlink::join`], for several groups.
    pub fn join_all(&mut self, groups: &[u32]) -> io::Result<()> {
        // Only a bound socket receives events. With port id 0, the kernel chooses the id.
        self.socket.bind(&SocketAddr::new(0, 0))?;
        groups.iter().try_for_each(|group| self.socket.add_membership(*group))
    }

    /// The socket, for poll(2).
    pub const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Returns an empty batch. Send it before creating the next batch, or both get the same sequence numbers.
    pub const fn batch(&self) -> Batch {
        Batch::new(self.sequence)
    }

    /// Returns an empty batch for one message that a child process will send on this socket.
    ///
    /// The kernel's reply may arrive during any later request, so the message gets a sequence number that no other
    /// request has.
    pub const fn batch_for_other_process(&mut self) -> Batch {
        self.sequence = self.sequence.wrapping_add(1);
        // Later requests count up from `self.sequence`. Flip the highest bit, so that they reach this message's
        // sequence number only after about two billion messages.
        Batch::new(self.sequence ^ (1 << 31))
    }

    /// Sends a batch. The caller receives the replies with [`Netlink::receive`].
    pub fn send(&mut self, batch: &Batch) -> io::Result<()> {
        self.sequence = batch.next_sequence;
        let sent = match self.socket.send(&batch.bytes, 0) {
            Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => {
                // The batch is larger than the send buffer, so enlarge the buffer and send again. Only root on the host
                // may use `SO_SNDBUFFORCE`. For other users, ignore the EPERM: the second send then reports EMSGSIZE.
                let _ = setsockopt(&self.socket, SndBufForce, &batch.bytes.len());
                self.socket.send(&batch.bytes, 0)?
            }
            sent => sent?,
        };
        if sent == batch.bytes.len() { Ok(()) } else { Err(io::Error::from(io::ErrorKind::WriteZero)) }
    }

    /// Reads the next datagram of a reply, and calls `each` for its messages until `each` returns `false`.
    ///
    /// Never blocks: the kernel queues replies during send(2), and continues a dump during recv(2). So a datagram that
    /// is not queued yet will never come.
    ///
    /// # Errors
    /// If no datagram is queued, because the kernel has dropped the reply.
    pub fn receive(&mut self, each: impl FnMut(Message<'_>) -> bool) -> io::Result<()> {
        if self.receive_now(each)? { Ok(()) } else { Err(no_reply()) }
    }

    /// Reads one datagram without blocking, and calls `each` for its messages until `each` returns `false`. Returns
    /// `Ok(false)` if there was no datagram to read.
    ///
    /// # Errors
    /// `ENOBUFS` if the kernel has dropped messages because the receive queue was full. The queued messages are then
    /// discarded, too.
    pub fn receive_now(&mut self, mut each: impl FnMut(Message<'_>) -> bool) -> io::Result<bool> {
        const RECEIVE_FLAGS: libc::c_int = libc::MSG_DONTWAIT | libc::MSG_TRUNC;
        let length = match self.socket.recv(&mut self.buffer, RECEIVE_FLAGS) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                // Drain the receive queue: after an overflow, the kernel silently drops all new messages until the
                // queue is empty.
                while self.socket.recv(&mut self.buffer, RECEIVE_FLAGS).is_ok() {}
                return Err(error);
            }
            other => other?,
        };

        // With `MSG_TRUNC` recv(2) returns the length of the datagram, even if the buffer was too small for it.
        let Some(datagram) = self.buffer.get(..length) else {
            return Err(io::Error::from_raw_os_error(libc::EMSGSIZE));
        };
        let _ = messages(datagram).all(&mut each);
        Ok(true)
    }

    /// Returns the ID of the network namespace from which the next notification comes, on a socket with
    /// `NETLINK_LISTEN_ALL_NSID`. `None` if the namespace has no ID.
    ///
    /// # Errors
    /// `WouldBlock` if no notification has arrived. `ENOBUFS` if the kernel has dropped notifications.
    pub fn next_netns_id(&self) -> io::Result<Option<i32>> {
        let mut control = nix::cmsg_space!(i32);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK;
        let received = recvmsg::<()>(self.socket.as_raw_fd(), &mut [], Some(&mut control), flags)?;
        Ok(received.cmsgs()?.find_map(|message| match message {
            ControlMessageOwned::Unknown(message) => Some(read_u32(&message.data_bytes).cast_signed()),
            _ => None,
        }))
    }

    /// Sends a batch and returns one result for each message, in order. A message needs [`flags::ACK`], unless the
    /// kernel answers it with exactly one object.
    ///
    /// Calls `each` for the objects that the kernel sends back ([`flags::ECHO`]).
    ///
    /// A message that the kernel does not answer gets the same result as the batch's first message. This is needed for
    /// netfilter: if the caller lacks privileges, netfilter refuses the first message and ignores the rest.
    pub fn exchange(
        &mut self,
        batch: &Batch,
        mut each: impl FnMut(Message<'_>),
    ) -> io::Result<Vec<Result<(), Refusal>>> {
        let mut replies: Vec<Option<Result<(), Refusal>>> = vec![None; batch.count()];
        let mut missing = replies.len();
        let awaits_ack = Vec::from_iter(messages(&batch.bytes).map(|message| message.flags & flags::ACK != 0));
        self.send(batch)?;

        let mut has_received = true;
        while missing > 0 && has_received {
            has_received = self.receive_now(|message| {
                // The sequence number shows which message of the batch the kernel is answering. If the number is
                // outside the batch, this is a late reply to an earlier request, so ignore it.
                let index = message.sequence.wrapping_sub(batch.first_sequence) as usize;
                if index < replies.len() {
                    let mut reply = acknowledgement(&message);
                    if reply.is_none() {
                        each(message);
                        if !awaits_ack[index] {
                            reply = Some(Ok(()));
                        }
                    }
                    if let Some(reply) = reply
                        && replies[index].replace(reply).is_none()
                    {
                        missing -= 1;
                    }
                }
                true
            })?;
        }

        let first_reply = if missing > 0 { replies.first().cloned().flatten() } else { None };
        let replies = replies.into_iter().map(|reply| reply.or_else(|| first_reply.clone()));
        replies.map(|reply| reply.ok_or_else(no_reply)).collect()
    }

    /// Sends a message that requests one object, and parses the object with `read`.
    ///
    /// Returns `Ok(Ok(None))` if the kernel sends only an acknowledgement, and `Ok(Err(_))` if it refuses the request.
    /// The outer error means that sending or receiving has failed.
    pub fn ask<T>(
        &mut self,
        batch: &Batch,
        read: impl Fn(&Message<'_>) -> Option<T>,
    ) -> io::Result<Result<Option<T>, Refusal>> {
        self.send(batch)?;

        let mut reply = None;
        while reply.is_none() {
            self.receive(|message| {
                if message.sequence == batch.first_sequence && reply.is_none() {
                    reply = Some(match acknowledgement(&message) {
                        Some(outcome) => outcome.map(|()| None),
                        None => Ok(read(&message)),
                    });
                }
                true
            })?;
        }
        Ok(reply.unwrap_or(Ok(None)))
    }

    /// Requests a list of objects from the kernel (a dump), such as all links.
    ///
    /// `fill` must write the request into the batch, with the flag [`flags::DUMP`]. `each` is called for every message
    /// of the reply, and can add the parsed object to the list that is returned.
    ///
    /// The dump is repeated if objects change while the kernel lists them.
    ///
    /// # Errors
    /// The kernel's error. `EINTR` if objects change during each of several attempts.
    pub fn dump<T>(
        &mut self,
        mut fill: impl FnMut(&mut Batch),
        mut each: impl FnMut(&mut Vec<T>, Message<'_>),
    ) -> Result<Vec<T>, Refusal> {
        for _ in 0..DUMP_TRIES {
            let mut objects = Vec::new();
            if self.dump_once(&mut fill, &mut |message| each(&mut objects, message))? {
                return Ok(objects);
            }
        }
        Err(Refusal {
            errno: libc::EINTR,
            message: format!(
                "the list kept changing while cnm was reading it from the kernel ({DUMP_TRIES} attempts); try again"
            ),
        })
    }

    /// Like [`Netlink::dump`], but does not fail if the objects keep changing, as the links of a busy host do.
    ///
    /// A dump that the kernel reports as incomplete (`NLM_F_DUMP_INTR`) is repeated. If every attempt is incomplete,
    /// the results of all attempts are merged. The merged list may contain deleted objects, and may contain a changed
    /// object twice.
    pub fn dump_changing<T: PartialEq>(
        &mut self,
        mut fill: impl FnMut(&mut Batch),
        mut each: impl FnMut(&mut Vec<T>, Message<'_>),
    ) -> Result<Vec<T>, Refusal> {
        let mut merged: Vec<T> = Vec::new();
        for _ in 0..MERGED_DUMPS {
            let mut objects = Vec::new();
            if self.dump_once(&mut fill, &mut |message| each(&mut objects, message))? {
                return Ok(objects);
            }
            objects.retain(|object| !merged.contains(object));
            merged.append(&mut objects);
        }
        Ok(merged)
    }

    /// Calls `each` for every object of one dump. Returns `false` if objects have changed meanwhile
    /// (`NLM_F_DUMP_INTR`).
    ///
    /// The callbacks are `dyn` to keep the binary small: a generic function would be compiled once for each caller.
    fn dump_once(
        &mut self,
        fill: &mut dyn FnMut(&mut Batch),
        each: &mut dyn FnMut(Message<'_>),
    ) -> Result<bool, Refusal> {
        let mut batch = self.batch();
        fill(&mut batch);
        self.send(&batch)?;

        let mut interrupted = false;
        let mut done = None;
        while done.is_none() {
            self.receive(|message| {
                if message.sequence == batch.first_sequence {
                    interrupted |= message.flags & flags::DUMP_INTR != 0;
                    match acknowledgement(&message) {
                        Some(reply) => done = Some(reply),
                        None => each(message),
                    }
                }
                true
            })?;
        }
        done.unwrap_or(Ok(())).map(|()| !interrupted)
    }
}

/// Returns the error to report when an expected reply from the kernel is missing.
fn no_reply() -> io::Error {
    io::Error::other("the kernel did not answer")
}
