//! The rtnetlink sockets that one plugin invocation uses, and helpers that get or dump kernel objects through them.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::time::Duration;

use model::{KernelError, Netns};
use netlink::{Batch, Message, Netlink, Refusal, refused};
use nix::errno::Errno;
use nix::libc::{self, c_int};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::netns::{self, Sandbox, SandboxNetns};

/// The maximum number of host links whose index [`Sockets::remember_link`] caches. This is enough for all links that
/// one ADD uses.
const MAX_HOST_LINKS: usize = 16;

/// The rtnetlink sockets of the host's network namespace and of the sandbox's.
#[derive(Debug)]
pub(crate) struct Sockets {
    host: Netlink,
    /// The sandbox's socket. Opened on first use, because most calls of DEL do not need it.
    sandbox: Option<Netlink>,
    sandbox_netns: Option<SandboxNetns>,
    /// A cache of the names and indexes of host links that were recently looked up or created.
    pub(crate) host_links: Vec<(String, u32)>,
}

impl Sockets {
    /// Sets up the sockets for the host and, optionally, for a `sandbox`. The calling thread must be in the host's
    /// network namespace.
    ///
    /// A [`Sandbox`] already holds an open socket for the host, so that socket is reused.
    pub(crate) fn open(sandbox: Option<Sandbox>) -> Result<Self, KernelError> {
        let (sandbox_netns, host) = match sandbox {
            Some(Sandbox { netns, host_socket }) => (Some(netns), host_socket),
            None => (None, open_rtnetlink()?),
        };
        Ok(Self { host, sandbox: None, sandbox_netns, host_links: Vec::new() })
    }

    /// Caches the index of a host link. Only the most recent links are kept, so that the cache does not grow without
    /// limit in a daemon.
    pub(crate) fn remember_link(&mut self, name: &str, index: u32) {
        self.host_links.retain(|(cached, _)| cached != name);
        if self.host_links.len() == MAX_HOST_LINKS {
            self.host_links.remove(0);
        }
        self.host_links.push((name.to_owned(), index));
    }

    /// Whether these sockets were opened with a sandbox, and not only for the host.
    pub(crate) fn has_sandbox(&self) -> bool {
        self.sandbox_netns.is_some()
    }

    pub(crate) fn sandbox_fd(&self) -> Result<RawFd, KernelError> {
        self.sandbox_netns.as_ref().map(SandboxNetns::fd).ok_or_else(no_sandbox)
    }

    /// Opens the host's network namespace as a file. Some netlink requests identify a namespace by a file descriptor,
    /// for example the request that moves a link into that namespace.
    pub(crate) fn open_host_netns(&self) -> Result<File, KernelError> {
        netns::open_netns_of(&self.host).map_err(|error| KernelError::io("open the host's network namespace", &error))
    }

    pub(crate) fn socket(&mut self, netns: Netns) -> Result<&mut Netlink, KernelError> {
        match (netns, &mut self.sandbox) {
            (Netns::Host, _) => Ok(&mut self.host),
            (Netns::Sandbox, Some(socket)) => Ok(socket),
            (Netns::Sandbox, unopened) => {
                let sandbox = self.sandbox_netns.as_ref().ok_or_else(no_sandbox)?;
                Ok(unopened.insert(sandbox.enter(open_rtnetlink)??))
            }
        }
    }

    /// Runs `work` in the host's or the sandbox's network namespace.
    ///
    /// If the sandbox's netlink socket is not open yet, it is opened while the thread is in the sandbox anyway. Opening
    /// it later would take two more setns(2) calls.
    pub(crate) fn run_in<T>(&mut self, netns: Netns, work: impl FnOnce() -> T) -> Result<T, KernelError> {
        let sandbox = match netns {
            Netns::Host => return Ok(work()),
            Netns::Sandbox => self.sandbox_netns.as_ref().ok_or_else(no_sandbox)?,
        };
        if self.sandbox.is_some() {
            return sandbox.enter(work);
        }
        let (socket, result) = sandbox.enter(|| (open_rtnetlink(), work()))?;
        self.sandbox = Some(socket?);
        Ok(result)
    }

    /// Sends requests in one batch, and returns the kernel's reply to the last request. `what` describes the operation
    /// in I/O errors.
    pub(crate) fn send(
        &mut self,
        netns: Netns,
        what: &str,
        requests: impl FnOnce(&mut Batch),
    ) -> Result<Result<(), Refusal>, KernelError> {
        let socket = self.socket(netns)?;
        let mut batch = socket.batch();
        requests(&mut batch);
        let replies = socket.exchange(&batch, |_| {}).map_err(|error| KernelError::io(what, &error))?;
        Ok(replies.into_iter().next_back().unwrap_or(Ok(())))
    }

    /// Like [`Sockets::send`], but the kernel's refusal is an error.
    pub(crate) fn change(
        &mut self,
        netns: Netns,
        what: &str,
        requests: impl FnOnce(&mut Batch),
    ) -> Result<(), KernelError> {
        self.send(netns, what, requests)?.map_err(|refusal| refused(what, refusal))
    }

    /// Requests one kernel object, such as a link. Returns `None` if the kernel answers with one of the errors in
    /// `absent`. For any other error, `what` is called to describe the operation in the message.
    pub(crate) fn get<T>(
        &mut self,
        netns: Netns,
        what: &dyn Fn() -> String,
        absent: &[Errno],
        request: impl FnOnce(&mut Batch),
        parse: impl Fn(&Message<'_>) -> Option<T>,
    ) -> Result<Option<T>, KernelError> {
        let socket = self.socket(netns)?;
        let mut batch = socket.batch();
        request(&mut batch);
        match socket.ask(&batch, parse).map_err(|error| KernelError::io(what(), &error))? {
            Err(refusal) if absent.contains(&Errno::from_raw(refusal.errno)) => Ok(None),
            other => other.map_err(|refusal| refused(what(), refusal)),
        }
    }

    /// Dumps kernel objects, such as links, and retries if they change during the dump. `parse` may return several
    /// objects for one message. `what` names the operation in errors.
    pub(crate) fn dump<T: PartialEq, I: IntoIterator<Item = T>>(
        &mut self,
        netns: Netns,
        what: &str,
        request: impl FnMut(&mut Batch),
        mut parse: impl FnMut(&Message<'_>) -> I,
    ) -> Result<Vec<T>, KernelError> {
        self.socket(netns)?
            .dump_changing(request, |objects: &mut Vec<T>, message| objects.extend(parse(&message)))
            .map_err(|refusal| refused(format!("{what} {netns}"), refusal))
    }
}

/// Opens an rtnetlink socket in the network namespace of the calling thread.
pub(crate) fn open_rtnetlink() -> Result<Netlink, KernelError> {
    Netlink::open(netlink::ROUTE).map_err(|error| KernelError::io("open an rtnetlink socket", &error))
}

/// Waits until a socket has a message, a signal arrives or the timeout is over.
pub(crate) fn wait_readable(socket: &Netlink, timeout: Duration) -> io::Result<()> {
    // Round up to whole milliseconds, so that poll(2) does not return just before the timeout is over.
    let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(socket.socket().as_fd(), PollFlags::POLLIN)], timeout) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Sets a socket option for which the crate `nix` has no type.
pub(crate) fn set_option(socket: &impl AsRawFd, level: c_int, option: c_int, value: &c_int) -> io::Result<()> {
    let length = size_of_val(value) as libc::socklen_t;
    // SAFETY: the pointer and the length describe `value`, which outlives the call.
    let result =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, std::ptr::from_ref(value).cast(), length) };
    Ok(Errno::result(result).map(drop)?)
}

/// Returns the error for a request that needs a sandbox when no sandbox was opened.
fn no_sandbox() -> KernelError {
    KernelError::other(
        "enter the container's network namespace",
        "it does not exist any more; the container has probably ended, so start it again",
    )
}
