//! Creates links on the host or in the sandbox.
//!
//! Most links are created by one `RTM_NEWLINK` request. Two cases differ:
//!
//! - A tap is created by ioctl.
//! - A link such as a macvlan may be in the sandbox while its parent interface is on the host. The request is then sent
//!   on the host, and names the sandbox as the target. Kernels before 6.15 refuse it if the link's name is taken on the
//!   host, so the link may have to be created under a temporary name.

use model::{CreatedLink, KernelError, Link, LinkKind, LinkName, LinkSpec, Netns, Tap};
use netlink::{Batch, Message, refused};
use nix::errno::Errno;
use system::trace::Trace;

use super::list::get;
use super::message::{self, References};
use super::netns_id;
use super::offload;
use super::tap::OpenTap;
use crate::sockets::Sockets;

/// Creates a link. If the name is taken, the error is `EEXIST` and nothing has changed.
pub(crate) fn create(sockets: &mut Sockets, spec: &LinkSpec) -> Result<CreatedLink, KernelError> {
    let trace = Trace::start();
    let creation = Creation { spec, what: format!("create {} {} {}", spec.kind.name(), spec.name, spec.netns) };
    let created = creation.run(sockets);
    trace.print([&creation.what]);
    created
}

/// A link to create, and the description of the operation for error messages.
struct Creation<'a> {
    spec: &'a LinkSpec,
    what: String,
}

impl Creation<'_> {
    fn run(&self, sockets: &mut Sockets) -> Result<CreatedLink, KernelError> {
        let Self { spec, .. } = self;
        let requested_in = spec.requested_in();
        // The index of the new link's parent or bridge, or 0 if the link has neither.
        let attached_to = match spec.attached_to() {
            Some(name) => self.index_of(sockets, requested_in, name)?,
            None => 0,
        };
        let sandbox = if sockets.has_sandbox() || spec.needs_sandbox() { Some(sockets.sandbox_fd()?) } else { None };
        let references = References { attached_to, sandbox };

        let created = if spec.netns != requested_in {
            self.create_in_sandbox(sockets, references)
        } else {
            if let (Netns::Sandbox, Some(sandbox)) = (requested_in, sandbox) {
                // Give the sandbox a netns ID, which GC needs to find the link from the host.
                netns_id::ensure(sockets, sandbox, &self.what)?;
            }
            match &spec.kind {
                LinkKind::Tap(tap) => self.create_tap(sockets, tap, references),
                _ => self.create_in(sockets, requested_in, references),
            }
        };

        let created = created.map_err(|error| self.explain_deleted_parent(sockets, attached_to, error))?;
        if spec.netns == Netns::Host {
            sockets.remember_link(&spec.name, created.index);
        }
        if spec.peer.as_ref().is_some_and(|peer| peer.netns == Netns::Sandbox) {
            // Adapt the veth's GSO and GRO sizes to the host's uplink. Ignore errors: the sizes affect only the
            // throughput.
            let _ = offload::copy_uplink_sizes(sockets, &created, attached_to);
        }
        Ok(created)
    }

    fn index_of(&self, sockets: &mut Sockets, netns: Netns, name: &str) -> Result<u32, KernelError> {
        if let Some((_, index)) = sockets.host_links.iter().find(|(cached, _)| netns == Netns::Host && cached == name) {
            return Ok(*index);
        }
        let link = get(sockets, netns, &LinkName::Name(name.to_owned()))?;
        Ok(link.ok_or_else(|| self.error(Errno::ENODEV, format!("there is no interface {name}")))?.index)
    }

    /// Returns a clearer error if creating a link has failed because its parent or bridge was deleted.
    ///
    /// The request refers to the parent or bridge by its index, `attached_to`. If that index does not exist any more,
    /// the kernel reports only `EINVAL`. The clearer error is `ENODEV`, and names the deleted link.
    fn explain_deleted_parent(&self, sockets: &mut Sockets, attached_to: u32, error: KernelError) -> KernelError {
        let Some(name) = self.spec.attached_to() else { return error };
        // The cache may still have the old index of the parent or bridge. Remove that entry, and ask the kernel.
        sockets.host_links.retain(|(cached, _)| cached != name);
        match get(sockets, self.spec.requested_in(), &LinkName::Name(name.to_owned())) {
            Ok(link) if link.as_ref().is_none_or(|link| link.index != attached_to) => {
                self.error(Errno::ENODEV, format!("{name} was deleted"))
            }
            Ok(_) | Err(_) => error,
        }
    }

    /// Creates the link in `netns` through that namespace's own netlink socket. If the link is a veth, the same request
    /// may create its peer in the sandbox.
    fn create_in(
        &self,
        sockets: &mut Sockets,
        netns: Netns,
        references: References,
    ) -> Result<CreatedLink, KernelError> {
        let socket = sockets.socket(netns)?;
        let mut batch = socket.batch();
        message::create(&mut batch, self.spec, &self.spec.name, references);

        let mut created = None;
        let read_echo = |message: Message<'_>| {
            if let Some(link) = message::parse(&message).filter(|link| link.name == self.spec.name) {
                created = Some(created_link(&link));
            }
        };
        let replies = socket.exchange(&batch, read_echo).map_err(|error| KernelError::io(&*self.what, &error))?;
        if let Some(Err(refusal)) = replies.into_iter().next() {
            return Err(refused(&self.what, refusal));
        }

        match created {
            Some(created) => Ok(created),
            // The request asks the kernel to reply with the new link (`NLM_F_ECHO`), and all tested kernels do. If a
            // kernel does not, look the link up.
            None => self.look_up(sockets, netns, &self.spec.name),
        }
    }

    /// Creates a tap and configures it. The tap is made persistent last, so the kernel deletes a half-configured tap if
    /// this process ends early.
    fn create_tap(&self, sockets: &mut Sockets, tap: &Tap, references: References) -> Result<CreatedLink, KernelError> {
        let failed = |error: std::io::Error| KernelError::io(&*self.what, &error);
        let LinkSpec { name, netns, .. } = self.spec;
        let device = sockets.run_in(*netns, || OpenTap::create(name, tap))?.map_err(failed)?;

        let index = self.look_up(sockets, *netns, name)?.index;
        let settings = |batch: &mut Batch| message::configure(batch, index, self.spec, references);
        sockets.change(*netns, &self.what, settings)?;

        device.keep().map_err(failed)?;
        self.look_up(sockets, *netns, name)
    }

    /// Creates the link in the sandbox, on top of a parent interface that is on the host, as for a macvlan.
    fn create_in_sandbox(&self, sockets: &mut Sockets, references: References) -> Result<CreatedLink, KernelError> {
        let name = &self.spec.name;
        let Err(error) = self.request_in_sandbox(sockets, name, references) else {
            return self.look_up(sockets, Netns::Sandbox, name);
        };
        // Kernels before 6.15 also return EEXIST if only the host has a link with this name.
        if error.errno == Errno::EEXIST as i32
            && let Some(temporary) = &self.spec.temporary_name
            && get(sockets, Netns::Host, &LinkName::Name(name.clone()))?.is_some()
        {
            return self.create_then_rename(sockets, temporary, references);
        }
        Err(error)
    }

    /// Asks the kernel to create the link `name` in the sandbox.
    ///
    /// Also gives the sandbox a netns ID, which GC needs to find the link from the host.
    fn request_in_sandbox(&self, sockets: &mut Sockets, name: &str, references: References) -> Result<(), KernelError> {
        sockets.change(Netns::Host, &self.what, |batch| {
            if let Some(sandbox) = references.sandbox {
                netns_id::assign(batch, sandbox);
            }
            message::create(batch, self.spec, name, references);
        })
    }

    /// Creates a link in the sandbox under the name `temporary` and renames it. Deletes it if the final name is taken
    /// in the sandbox.
    fn create_then_rename(
        &self,
        sockets: &mut Sockets,
        temporary: &str,
        references: References,
    ) -> Result<CreatedLink, KernelError> {
        self.request_in_sandbox(sockets, temporary, references)?;
        let created = self.look_up(sockets, Netns::Sandbox, temporary)?;

        let rename = |batch: &mut Batch| message::rename(batch, created.index, &self.spec.name);
        let Err(refusal) = sockets.send(Netns::Sandbox, &self.what, rename)? else { return Ok(created) };
        let _ = sockets.send(Netns::Sandbox, &self.what, |batch| _ = message::delete(batch, created.index))?;
        Err(refused(&self.what, refusal))
    }

    fn look_up(&self, sockets: &mut Sockets, netns: Netns, name: &str) -> Result<CreatedLink, KernelError> {
        let link = get(sockets, netns, &LinkName::Name(name.to_owned()))?;
        let link =
            link.ok_or_else(|| self.error(Errno::ENODEV, "another program has deleted the new link; try again"))?;
        Ok(created_link(&link))
    }

    fn error(&self, errno: Errno, message: impl Into<String>) -> KernelError {
        KernelError::new(&*self.what, errno as i32, message)
    }
}

fn created_link(link: &Link) -> CreatedLink {
    CreatedLink { index: link.index, peer_index: link.parent, mac: link.mac, mtu: link.mtu }
}
