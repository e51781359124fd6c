//! The DHCP daemon's table of leases, and the requests that read and change it.
//!
//! The table has a `Slot` for each attachment. Two kinds of threads change a slot: threads that handle the plugin's
//! requests (ADD, DEL, …), and worker threads that renew leases in the background. A request interrupts a worker that
//! waits for a DHCP server.
//!
//! Each lease is also saved in a file. A restarted daemon fills the table from these files. If a file is damaged, the
//! container still has its address, but the table has no lease for it. REPAIR then recreates the lease.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cni_protocol::{AddResult, AttachmentId, Code, Error};
use model::Mac;
use nix::sys::resource::rlim_t;
use system::log;

use crate::binding::Binding;
use crate::client::{Ack, Server, explain};
use crate::clock::now;
use crate::interface::Interface;
use crate::lease::{Lease, LinkIdentity, State, client_id};
use crate::message::{CLIENT_ID, Options};
use crate::protocol::{LeaseRequest, RepairRequest, ValidAttachment};
use crate::renewal::Renewal;
use crate::settings::DaemonSettings;
use crate::store;

/// An attachment's entry in the table of leases, with the locks that protect its lease.
#[derive(Debug, Default)]
struct Slot {
    /// The lock that a thread holds while it changes the lease, including the wait for a DHCP server.
    writer: Mutex<()>,
    /// The lease with its renewal schedule, or `None` if the attachment has no lease. This mutex is held only to copy
    /// or replace the value, so CHECK never waits for a DHCP server.
    renewal: Mutex<Option<Renewal>>,
    /// Set while a request from the plugin, such as DEL, waits for the lock `writer`. If a background renewal holds the
    /// lock, it sees this flag, cancels its DHCP exchange and releases the lock.
    has_waiting_request: AtomicBool,
}

impl Slot {
    fn get(&self) -> Option<Renewal> {
        locked(&self.renewal).clone()
    }

    fn set(&self, renewal: Renewal) {
        *locked(&self.renewal) = Some(renewal);
    }
}

/// An ADD or REPAIR request, together with an open file for the container's network namespace.
struct LeaseTarget<'a> {
    request: &'a LeaseRequest,
    netns: File,
    inode: u64,
    has_private_mount: bool,
    sent: Options,
}

pub(crate) struct Leases {
    pub(crate) settings: DaemonSettings,
    /// The limit on file descriptors for keeping the containers' network namespaces open. Once it is reached, the
    /// daemon opens the namespace of each additional container only when it needs the namespace.
    max_open_netns: rlim_t,
    slots: Mutex<BTreeMap<AttachmentId, Arc<Slot>>>,
}

/// Locks a mutex, and ignores poisoning: the daemon's protected values are consistent at all times.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Leases {
    /// Creates the table from the lease files that an earlier daemon has saved.
    pub(crate) fn open(settings: DaemonSettings, max_open_netns: rlim_t) -> Self {
        let leases = Self { settings, max_open_netns, slots: Mutex::default() };
        for lease in store::read_all(&leases.settings.socket) {
            let attachment = lease.attachment.clone();
            if leases.settings.has_container_ended(&lease) {
                let address = lease.binding.address;
                log::info(format!("the lease of {address} is not renewed any more: its container has ended"));
                let _ = store::remove(&leases.settings.socket, &attachment);
                continue;
            }
            let netns = leases.settings.open_netns_of(&lease).ok().and_then(|netns| leases.keep_open(netns));
            leases.change_slot(&attachment, |slot| slot.set(Renewal::new(lease, netns)));
        }
        leases
    }

    pub(crate) fn is_empty(&self) -> bool {
        locked(&self.slots).is_empty()
    }

    /// Returns the namespace's file `netns` if the daemon may keep it open. Closes it and returns `None` if the daemon
    /// already has too many open files.
    ///
    /// The kernel always assigns the lowest free file descriptor, so the descriptor's number serves as an estimate of
    /// how many files are open.
    fn keep_open(&self, netns: File) -> Option<File> {
        (rlim_t::from(netns.as_raw_fd().cast_unsigned()) < self.max_open_netns).then_some(netns)
    }

    /// Locks an attachment's entry in the lease table, and calls `change` on the entry.
    fn change_slot<T>(&self, attachment: &AttachmentId, change: impl FnOnce(&Slot) -> T) -> T {
        let slot = Arc::clone(locked(&self.slots).entry(attachment.clone()).or_default());
        slot.has_waiting_request.store(true, Ordering::SeqCst);
        let writer = locked(&slot.writer);
        slot.has_waiting_request.store(false, Ordering::SeqCst);
        let outcome = change(&slot);

        drop(writer);
        self.remove_if_unused(attachment, slot);
        outcome
    }

    /// Removes an attachment's entry from the lease table, if the entry has no lease and no other thread uses it.
    fn remove_if_unused(&self, attachment: &AttachmentId, slot: Arc<Slot>) {
        let mut slots = locked(&self.slots);
        drop(slot);
        if slots.get(attachment).is_some_and(|slot| Arc::strong_count(slot) == 1 && locked(&slot.renewal).is_none()) {
            slots.remove(attachment);
        }
    }

    /// Calls `select` for each lease, and collects the results that are `Some`.
    pub(crate) fn select<T>(&self, select: impl Fn(&Renewal) -> Option<T>) -> Vec<T> {
        locked(&self.slots).values().filter_map(|slot| select(locked(&slot.renewal).as_ref()?)).collect()
    }

    /// ADD: gets an address from a server.
    pub(crate) fn add(&self, request: &LeaseRequest, plugin_pid: Option<i32>) -> Result<AddResult, Error> {
        let target = self.open_target(request, plugin_pid)?;
        self.change_slot(&request.attachment, |slot| {
            let mut interface = Interface::open(&target.netns, &request.attachment.ifname, None)?;
            interface.bring_up()?;
            let link = interface.identity();

            // An earlier lease counts only if it belongs to the same network namespace.
            let earlier = slot.get().map(|renewal| renewal.lease).filter(|lease| lease.inode == target.inode);
            let ack = match earlier {
                // Reuse the lease for a repeated ADD, for example after the plugin was killed.
                Some(lease) if lease.is_valid() => {
                    Ack { binding: lease.binding, server: lease.server, since: lease.since }
                }
                earlier => self.acquire(interface, &target, earlier.map(|lease| lease.binding.address))?,
            };

            let mut renewal = self.new_renewal(target, link, State::Bound, ack);
            if let Err(error) = store::save(&self.settings.socket, &renewal.lease) {
                // The lease cannot be saved, so ADD must fail. Give the address back to the server, unless the
                // interface has a lease from an earlier ADD: in that case, the container may still be using the
                // address.
                if slot.get().is_none() {
                    let _ = renewal.release(&self.settings);
                }
                return Err(error);
            }
            // Leave the route metric at 0: the plugin fills in the configured metric.
            let result = renewal.lease.binding.result(0);
            slot.set(renewal);
            Ok(result)
        })
    }

    /// Opens the container's network namespace, if necessary in the mount namespace of the process `plugin_pid`. Adds a
    /// default DHCP client id if the request has none.
    fn open_target<'a>(&self, request: &'a LeaseRequest, plugin_pid: Option<i32>) -> Result<LeaseTarget<'a>, Error> {
        let path = &request.netns;
        let has_private_mount = self.settings.is_plain_file(path);
        let opened = match plugin_pid {
            Some(process) if has_private_mount => self.settings.open_netns(&format!("/proc/{process}/root{path}")),
            _ => self.settings.open_netns(path),
        };
        let (netns, inode) = opened
            .map_err(|error| Error::new(Code::InvalidNetns, format!("failed to open netns {path:?}: {error}")))?;

        let mut sent = request.options.clone();
        sent.entry(CLIENT_ID).or_insert_with(|| client_id(&request.attachment));
        Ok(LeaseTarget { request, netns, inode, has_private_mount, sent })
    }

    /// Gets a lease from a DHCP server. `wanted` is the interface's previous address, which the client asks for again.
    fn acquire(&self, interface: Interface, target: &LeaseTarget<'_>, wanted: Option<Ipv4Addr>) -> Result<Ack, Error> {
        let client = interface.into_client(&target.sent)?;
        let timeouts = self.settings.timeouts;
        let ifname = &target.request.attachment.ifname;
        let ack = client.acquire(wanted, timeouts).map_err(|error| explain(&error, ifname, timeouts))?;
        if !ack.binding.has_subnet_mask() {
            let _ = client.release(ack.binding.address, ack.server);
            return Err(Error::internal("DHCP option Subnet Mask not found in DHCPACK").with_details(
                "configure the DHCP server to send a subnet mask (option 1); if ipam.request has \"skipDefault\", \
                 remove that key, so that the plugin asks for the mask",
            ));
        }
        Ok(ack)
    }

    fn new_renewal(&self, target: LeaseTarget<'_>, link: LinkIdentity, state: State, ack: Ack) -> Renewal {
        let LeaseTarget { request, netns, inode, has_private_mount, sent } = target;
        let Ack { binding, server, since } = ack;
        let lease = Lease {
            attachment: request.attachment.clone(),
            netns: request.netns.clone(),
            inode,
            has_private_mount,
            link,
            priority: request.priority,
            sent,
            state,
            binding,
            server,
            since,
            has_changed: false,
            former: None,
        };
        Renewal::new(lease, self.keep_open(netns))
    }

    /// CHECK: returns the leased address, or why the container cannot use it. Never waits for a DHCP server.
    pub(crate) fn check(&self, attachment: &AttachmentId) -> Result<Ipv4Addr, Error> {
        let Some(renewal) = self.get(attachment) else {
            let msg = format!("dhcp: there is no lease for {} of {}", attachment.ifname, attachment.container);
            // The lease may be missing because its file is damaged: the daemon skips such files when it starts. Read
            // the file again, so that the message can say what is wrong with it.
            let damage = store::read(&store::path(&self.settings.socket, attachment)).err();
            let cause = damage.map(|error| format!(": {error}")).unwrap_or_default();
            return Err(Error::new(Code::DRIFT, msg + &cause)
                .with_details("`cnm repair` requests the lease from the DHCP server again"));
        };
        match renewal.problem() {
            Some(problem) => Err(Error::new(Code::DRIFT, format!("dhcp: {problem}"))
                .with_details("the daemon keeps trying, see: journalctl -t cni-dhcp")),
            None => Ok(renewal.lease.binding.address),
        }
    }

    fn get(&self, attachment: &AttachmentId) -> Option<Renewal> {
        locked(&self.slots).get(attachment)?.get()
    }

    /// REPAIR: requests a container's address from the DHCP server again, if the container has no valid lease.
    ///
    /// - With `request.wait`, this call contacts the server itself. It does so for a lease that is missing from the
    ///   table, has expired or was refused.
    /// - Without `request.wait`, this call only recreates a lease that is missing from the table. A worker thread then
    ///   contacts the server in the background.
    pub(crate) fn repair(&self, request: &RepairRequest) -> Result<Ipv4Addr, Error> {
        let attachment = &request.lease.attachment;
        if request.wait || self.get(attachment).is_none() {
            self.change_slot(attachment, |slot| {
                let mut renewal = match slot.get() {
                    Some(renewal) => renewal,
                    None => self.assume_lease(request)?,
                };
                if request.wait {
                    // Contact the server at once, without waiting for the back-off after earlier failures.
                    renewal.skip_backoff();
                    renewal.advance(&self.settings, &slot.has_waiting_request);
                }
                slot.set(renewal);
                Ok::<(), Error>(())
            })?;
        }
        self.check(attachment)
    }

    /// Recreates a lease that the daemon does not know, from the container's address in a REPAIR request. The lease
    /// is unconfirmed until a DHCP server acknowledges it.
    fn assume_lease(&self, request: &RepairRequest) -> Result<Renewal, Error> {
        let target = self.open_target(&request.lease, None)?;
        let mut interface = Interface::open(&target.netns, &target.request.attachment.ifname, None)?;
        if request.wait {
            interface.bring_up()?;
        }

        let gateway = if let Some(IpAddr::V4(gateway)) = request.gateway { Some(gateway) } else { None };
        let binding = Binding::assumed(request.address, gateway);
        // The server is unknown, so its addresses are all zeros.
        let ack = Ack { binding, server: Server { ip: Ipv4Addr::UNSPECIFIED, mac: Mac([0; 6]) }, since: now() };
        Ok(self.new_renewal(target, interface.identity(), State::Unconfirmed, ack))
    }

    /// Renews a lease, or updates the interface after the lease has changed, if either is due. Releases the lease if
    /// its container has ended.
    pub(crate) fn maintain(&self, attachment: &AttachmentId) {
        let Some(slot) = locked(&self.slots).get(attachment).cloned() else { return };
        let writer = locked(&slot.writer);
        if let Some(mut renewal) = slot.get() {
            if self.settings.has_container_ended(&renewal.lease) {
                self.release_slot(attachment, &slot);
            } else {
                renewal.advance(&self.settings, &slot.has_waiting_request);
                slot.set(renewal);
            }
        }
        drop(writer);
        self.remove_if_unused(attachment, slot);
    }

    /// DEL: releases an attachment's lease, if it has one.
    pub(crate) fn release(&self, attachment: &AttachmentId) {
        self.change_slot(attachment, |slot| self.release_slot(attachment, slot));
    }

    /// Deletes an attachment's lease and its file, and sends DHCPRELEASE. The caller must hold the lock `slot.writer`.
    fn release_slot(&self, attachment: &AttachmentId, slot: &Slot) {
        // Delete the file before sending DHCPRELEASE. Otherwise, after a crash, a new daemon would renew a released
        // address.
        if let Err(error) = store::remove(&self.settings.socket, attachment) {
            log::warn(error);
        }
        let Some(mut renewal) = locked(&slot.renewal).take() else { return };
        if let Err(error) = renewal.release(&self.settings) {
            // Only warn: without renewals, the lease expires on the server.
            let address = renewal.lease.binding.address;
            log::warn(format!("cannot release the lease of {address}, so it will expire: {error}"));
        }
    }

    /// GC: releases the leases of a network's attachments that are not in `valid`.
    pub(crate) fn release_invalid(&self, network: &str, valid: &[ValidAttachment]) {
        let mut invalid: Vec<AttachmentId> = locked(&self.slots).keys().cloned().collect();
        invalid.retain(|attachment| {
            attachment.network == network
                && !valid.iter().any(|kept| kept.container == attachment.container && kept.ifname == attachment.ifname)
        });
        invalid.iter().for_each(|attachment| self.release(attachment));
    }

    /// STATUS: fails if a container of the network cannot use its address.
    pub(crate) fn status(&self, network: &str) -> Result<(), Error> {
        let problems =
            self.select(|renewal| if renewal.lease.attachment.network == network { renewal.problem() } else { None });
        let Some(first) = problems.first() else { return Ok(()) };
        let details = format!(
            "number of containers without a lease: {}; the daemon keeps trying, see: journalctl -t cni-dhcp",
            problems.len()
        );
        Err(Error::new(Code::LimitedConnectivity, format!("dhcp: {first}")).with_details(details))
    }
}
