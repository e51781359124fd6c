//! Looks up one link or lists links by rtnetlink, like `ip link show`.
//!
//! A process that handles many networks can enable a cache of the links (the module `cache`). The host's links are then
//! listed from that cache instead of by a netlink dump.

use model::{ALL_LINKS, KernelError, Link, LinkName, Netns};
use netlink::{Batch, Message, refused};
use nix::errno::Errno;
use nix::libc::{IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MASTER};

use super::cache;
use super::message::{parse, request_all, request_one};
use crate::sockets::{Sockets, open_rtnetlink};

/// Looks up one link by its name or index. `None` if there is no such link.
pub(crate) fn get(sockets: &mut Sockets, netns: Netns, name: &LinkName) -> Result<Option<Link>, KernelError> {
    let what = || format!("look up {name} {netns}");
    // ERANGE also means that there is no such link: the name is too long for a link name.
    let absent = [Errno::ENODEV, Errno::ERANGE];
    let link = sockets.get(netns, &what, &absent, |batch| request_one(batch, name), parse)?;
    if let (Netns::Host, Some(link)) = (netns, &link) {
        sockets.remember_link(&link.name, link.index);
    }
    Ok(link)
}

/// Returns the links of a network namespace: all of them if `master` is `ALL_LINKS`, else the ports of the bridge with
/// this index.
pub(crate) fn list(sockets: &mut Sockets, netns: Netns, master: u32) -> Result<Vec<Link>, KernelError> {
    if let (Netns::Host, Some(cache)) = (netns, &mut *cache::current()) {
        return Ok(cache.host_links(sockets)?.filter(|link| is_port_of(link, master)).cloned().collect());
    }

    // Filter again here: old kernels ignore `IFLA_MASTER` in a dump request.
    let parse = |message: &Message<'_>| parse(message).filter(|link| is_port_of(link, master));
    sockets.dump(netns, "list links", |batch| request_ports(batch, master), parse)
}

/// Returns the host's links for which `is_selected` is true.
pub(crate) fn select(sockets: &mut Sockets, is_selected: &dyn Fn(&Link) -> bool) -> Result<Vec<Link>, KernelError> {
    if let Some(cache) = &mut *cache::current() {
        return Ok(cache.host_links(sockets)?.filter(|link| is_selected(link)).cloned().collect());
    }
    Ok(list(sockets, Netns::Host, ALL_LINKS)?.into_iter().filter(is_selected).collect())
}

/// Returns the links of the calling thread's network namespace.
pub fn list_all() -> Result<Vec<Link>, KernelError> {
    select(&mut Sockets::open(None)?, &|_| true)
}

/// Adds a dump request for the ports of the bridge `master` to `batch`, or for all links if `master` is `ALL_LINKS`.
fn request_ports(batch: &mut Batch, master: u32) {
    request_all(batch);
    batch.nonzero_u32(IFLA_MASTER, master);
}

fn is_port_of(link: &Link, master: u32) -> bool {
    master == ALL_LINKS || link.master == master
}

/// Returns the first host link whose `IFLA_GROUP` is `group`. Searches the ports of the bridge `master`, or all links
/// if `master` is `ALL_LINKS`.
///
/// Stops reading the dump at the first match. It uses a separate socket, because closing that socket discards the
/// unread rest of the dump.
pub(crate) fn find_in_group(sockets: &mut Sockets, master: u32, group: u32) -> Result<Option<Link>, KernelError> {
    let is_wanted = |link: &Link| link.group == group && is_port_of(link, master);
    if let Some(cache) = &mut *cache::current() {
        return Ok(cache.host_links(sockets)?.find(|link| is_wanted(link)).cloned());
    }

    let what = "list links on the host";
    let mut socket = open_rtnetlink()?;
    let mut batch = socket.batch();
    request_ports(&mut batch, master);
    socket.send(&batch).map_err(|error| KernelError::io(what, &error))?;
    let mut found = None;
    let mut end = None;
    while found.is_none() && end.is_none() {
        let read = |message: Message<'_>| {
            match netlink::acknowledgement(&message) {
                Some(reply) => end = Some(reply),
                None => found = parse(&message).filter(is_wanted),
            }
            found.is_none()
        };
        socket.receive(read).map_err(|error| KernelError::io(what, &error))?;
    }
    end.transpose().map_err(|refusal| refused(what, refusal))?;
    Ok(found)
}

/// Whether the kernel supports a kind of link, such as `vxlan`, without having to load a module first.
///
/// To find out, this function asks the kernel to list only the links of that kind. If the kernel does not know the
/// kind, it ignores the filter, so the response contains links of other kinds.
pub(crate) fn is_known_kind(sockets: &mut Sockets, kind: &str) -> Result<bool, KernelError> {
    let request = |batch: &mut Batch| {
        request_all(batch);
        batch.nest(IFLA_LINKINFO, |info| info.text(IFLA_INFO_KIND, kind));
    };
    let links = sockets.dump(Netns::Host, "list links by kind", request, parse)?;
    Ok(links.iter().all(|link| link.kind.name() == kind))
}

#[cfg(test)]
mod tests {
    use model::{Kernel, LinkKind, LinkSpec};

    use super::*;
    use crate::Linux;

    /// Runs in a new network namespace. The list has several datagrams, and a link is created after the first one.
    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_links_are_listed_although_others_are_created_all_the_time() {
        let test = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root is needed: run with sudo");
            let (mut linux, sockets) = (Linux::open(None).unwrap(), &mut Sockets::open(None).unwrap());
            let bridge = LinkKind::Bridge { vlan_filtering: false };
            let mut create = |name: String| {
                linux.create(&LinkSpec::new(name, bridge.clone())).unwrap();
            };
            (0..200).for_each(|number| create(format!("old{number}")));
            let mut new = 0;
            let mut parse_and_create = |message: &Message<'_>| {
                let link = parse(message)?;
                if link.name == "lo" {
                    create(format!("new{new}"));
                    new += 1;
                }
                Some(link.name)
            };
            let each = |found: &mut Vec<String>, message: Message<'_>| found.extend(parse_and_create(&message));
            let refusal = sockets.socket(Netns::Host).unwrap().dump(request_all, each).unwrap_err();
            assert_eq!(refusal.errno, Errno::EINTR as i32);
            let names = sockets.dump(Netns::Host, "list links", request_all, parse_and_create).unwrap();
            for name in (0..200).map(|number| format!("old{number}")) {
                assert_eq!(names.iter().filter(|listed| **listed == name).count(), 1, "{name}");
            }
        });
        test.join().unwrap();
    }
}
