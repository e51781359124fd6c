//! The state machine of one lease (RFC 2131, section 4.4.5).
//!
//! After the renewal time (T1), the daemon sends DHCPREQUEST to the lease's server. After the rebinding time (T2), it
//! broadcasts the request to all servers. If the lease expires or the server sends DHCPNAK, the daemon removes the
//! address from the interface, and sends DHCPDISCOVER until a server replies. Then it applies the new lease to the
//! interface and to the container's DNS names.
//!
//! The work has two steps, each with its own schedule and back-off. The *request* step contacts a server. The *apply*
//! step updates the interface, the DNS names and the lease file.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cni_protocol::{AttachmentId, Error};
use system::log;

use crate::client::{Ack, Client, Reply, Responder, Timeouts, explain};
use crate::clock::{Backoff, now};
use crate::interface::Interface;
use crate::lease::{Lease, State};
use crate::settings::DaemonSettings;
use crate::store;

/// The shortest pause after a renewal that no server has answered, in seconds (RFC 2131, section 4.4.5).
const MIN_RENEWAL_PAUSE: i64 = 60;

/// A lease, and the schedule of the daemon's work for it.
#[derive(Debug, Clone)]
pub(crate) struct Renewal {
    pub(crate) lease: Lease,
    /// The container's network namespace. Holding it open preserves the interface after the container has exited, so
    /// that the daemon can still send DHCPRELEASE.
    ///
    /// If this is `None`, for example because the daemon has too many open files, the namespace is opened for each use.
    netns: Option<Arc<File>>,
    /// When to contact a DHCP server next, in seconds since the boot.
    request_at: i64,
    /// The back-off for requests to a DHCP server.
    request_backoff: Backoff,
    /// When to run the apply step. `None` if everything is up to date.
    apply_at: Option<i64>,
    /// The back-off for the apply step.
    apply_backoff: Backoff,
}

impl Renewal {
    pub(crate) fn new(lease: Lease, netns: Option<File>) -> Self {
        let request_at = if lease.state == State::Bound { lease.renews_at() } else { now() };
        // Schedule an immediate update of the interface and the lease file, unless both are up to date.
        let is_applied = lease.state == State::Bound && lease.former.is_none();
        let apply_at = if is_applied { None } else { Some(now()) };
        Self {
            lease,
            netns: netns.map(Arc::new),
            request_at,
            request_backoff: Backoff::default(),
            apply_at,
            apply_backoff: Backoff::default(),
        }
    }

    /// Returns the time at which [`Renewal::advance`] must be called next, in seconds since the boot.
    pub(crate) fn due(&self) -> i64 {
        self.apply_at.map_or(self.request_at, |apply_at| apply_at.min(self.request_at))
    }

    /// Skips the back-off, so that the next [`Renewal::advance`] retries a failed step at once.
    pub(crate) fn skip_backoff(&mut self) {
        if self.apply_at.is_some() {
            self.apply_at = Some(now());
        }
        if !self.lease.is_valid() {
            self.request_at = now();
        }
    }

    /// Returns why the container cannot use its address, or `None` if the lease is valid and applied.
    pub(crate) fn problem(&self) -> Option<String> {
        let address = self.lease.binding.address;
        let mut backoff = &self.request_backoff;
        let problem = if self.lease.state == State::Unconfirmed {
            format!("the file with the lease of {address} was lost, so the daemon is requesting the lease again")
        } else if !self.lease.is_valid() {
            format!("the lease of {address} has ended, and the daemon is requesting a new one")
        } else if self.lease.former.is_some() {
            backoff = &self.apply_backoff;
            format!("the new lease of {address} is not applied to the interface yet")
        } else {
            return None;
        };
        let reason = backoff.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        Some(format!("{}: {problem}{reason}", self.subject()))
    }

    /// Runs the steps that are due: contacts a server, and applies the lease. Setting `cancelled` aborts the wait for
    /// the server.
    pub(crate) fn advance(&mut self, settings: &DaemonSettings, cancelled: &AtomicBool) {
        let max_pause = settings.timeouts.max_pause.as_secs().cast_signed();
        if self.request_at <= now() {
            let before = self.lease.clone();
            if let Err(error) = self.renew_or_acquire(settings, cancelled)
                && !cancelled.load(Ordering::SeqCst)
            {
                self.request_at = self.request_backoff.fail(&self.subject(), error.msg, max_pause);
            }
            // Wake up no later than the lease's expiry, so that an expired address is removed on time.
            if self.lease.state == State::Bound {
                self.request_at = self.request_at.min(self.lease.expires_at());
            }
            if self.lease != before {
                self.apply_at = Some(now());
            }
        }

        if self.apply_at.is_some_and(|apply_at| apply_at <= now()) {
            self.apply_at = None;
            if let Err(error) = self.apply(settings) {
                self.apply_at = Some(self.apply_backoff.fail(&self.subject(), error.msg, max_pause));
            } else if self.apply_backoff.reset() {
                log::info(format!("{}: the lease is applied and saved", self.subject()));
            }
        }
    }

    /// Sends a DHCPRELEASE. Does nothing if the lease is `Unconfirmed` (its file was lost), because the server is then
    /// unknown.
    pub(crate) fn release(&mut self, settings: &DaemonSettings) -> Result<(), Error> {
        if self.lease.state == State::Unconfirmed {
            return Ok(());
        }
        let mut interface = self.open_interface(settings)?;
        interface.bring_up()?;
        let released = interface.into_client(&self.lease.sent)?.release(self.lease.binding.address, self.lease.server);
        released.map_err(|error| Error::internal(error.to_string()))
    }

    /// Renews a valid lease, ends an expired lease, or acquires a new lease by DHCPDISCOVER.
    fn renew_or_acquire(&mut self, settings: &DaemonSettings, cancelled: &AtomicBool) -> Result<(), Error> {
        if self.lease.state == State::Bound && !self.lease.is_valid() {
            self.mark_ended("has expired");
            return Ok(());
        }

        let options = self.lease.sent.clone();
        let client = Client { cancelled: Some(cancelled), ..self.open_interface(settings)?.into_client(&options)? };
        if self.lease.state == State::Bound { self.renew(client, settings) } else { self.discover(client, settings) }
    }

    fn renew(&mut self, client: Client<'_>, settings: &DaemonSettings) -> Result<(), Error> {
        let lease = &self.lease;
        let address = lease.binding.address;
        let expires_at = lease.expires_at();
        let responder = if now() < lease.rebinds_at() { Responder::ChosenServer } else { Responder::AnyServer };
        let deadline = if responder == Responder::ChosenServer { lease.rebinds_at() } else { expires_at };
        let timeout = settings.timeouts.reply.min(Duration::from_secs((deadline - now()).max(1).cast_unsigned()));
        let reply = client.renew(address, lease.server, responder, timeout);
        drop(client);

        match reply.map_err(|error| Error::internal(format!("cannot renew the lease of {address}: {error}")))? {
            Reply::Accepted(ack) => return self.accept(ack, settings),
            Reply::Refused => self.mark_ended("was refused by the server"),
            Reply::TimedOut => {
                let reason =
                    format!("no server has renewed the lease of {address}, which ends in {} s", expires_at - now());
                // Count and log the failure, but ignore the retry time that `fail` returns. RFC 2131 has its own rule
                // for renewals: wait for half of the time that remains until `deadline`.
                self.request_backoff.fail(&self.subject(), reason, 0);
                let pause = ((deadline - now()) / 2).max(MIN_RENEWAL_PAUSE);
                self.request_at = (now() + pause).min(deadline);
            }
        }
        Ok(())
    }

    fn discover(&mut self, client: Client<'_>, settings: &DaemonSettings) -> Result<(), Error> {
        let timeouts = Timeouts { total: settings.timeouts.reply, ..settings.timeouts };
        let ack = client.acquire(Some(self.lease.binding.address), timeouts);
        drop(client);
        self.accept(ack.map_err(|error| explain(&error, &self.lease.attachment.ifname, timeouts))?, settings)
    }

    /// Marks the lease as ended, and schedules a DHCPDISCOVER in one second. In the meantime, `apply` removes the
    /// address from the interface.
    fn mark_ended(&mut self, how: &str) {
        let address = self.lease.binding.address;
        log::warn(format!("{}: the lease of {address} {how}; requesting a new lease", self.subject()));
        self.lease.state = State::Ended;
        self.request_backoff.reset();
        self.request_at = now() + 1;
    }

    /// Updates the lease from a DHCPACK, and schedules the next renewal.
    fn accept(&mut self, ack: Ack, settings: &DaemonSettings) -> Result<(), Error> {
        let Ack { mut binding, server, since } = ack;
        let old = self.lease.binding.clone();
        if !binding.has_subnet_mask() {
            // When they renew a lease, some servers omit the options that have not changed. Assume that this has
            // happened if the DHCPACK has no subnet mask, and take the missing options from the old lease.
            binding.options = old.options.clone().into_iter().chain(binding.options).collect();
        }

        let has_changed = !binding.configures_like(&old);
        if self.lease.former.is_none() && (has_changed || binding.name_servers() != old.name_servers()) {
            self.lease.former = Some(self.open_interface(settings)?.snapshot(&old)?);
        }

        let subject = self.subject();
        let net = binding.net();
        let had_failed = self.request_backoff.reset();
        if net != old.net() {
            log::warn(format!(
                "{subject}: the server has changed the address from {} to {net}; the container runtime still \
                 reports the old address, so run `cnm repair`, or restart the container",
                old.net()
            ));
        } else if has_changed {
            log::info(format!("{subject}: the server has changed the routes"));
        } else if had_failed || self.lease.state != State::Bound {
            log::info(format!("{subject}: the server has confirmed {net}"));
        }

        let lease = &mut self.lease;
        lease.state = State::Bound;
        lease.binding = binding;
        lease.server = server;
        lease.since = since;
        lease.has_changed |= has_changed;
        self.request_at = lease.renews_at().max(now() + 1);
        Ok(())
    }

    /// Updates the lease file, the interface and the DNS names. The interface is changed even if the file cannot be
    /// saved.
    fn apply(&mut self, settings: &DaemonSettings) -> Result<(), Error> {
        let is_ended = self.lease.state == State::Ended;
        if !is_ended && self.lease.former.is_none() {
            return store::save(&settings.socket, &self.lease);
        }

        let mut interface = self.open_interface(settings)?;
        let lease = &mut self.lease;
        if is_ended && lease.former.is_none() {
            lease.former = Some(interface.snapshot(&lease.binding)?);
        }
        // Save the lease file first, because it lists the interface's routes. The kernel deletes these routes together
        // with the old address, and a restarted daemon needs the list to restore them.
        let saved = store::save(&settings.socket, lease);
        let Some(former) = &lease.former else { return saved };
        if is_ended {
            interface.delete_address(&former.binding)?;
            interface.delete_address(&lease.binding)?;
            return saved;
        }

        let from = &former.binding;
        let to = &lease.binding;
        let configured = interface.configure(former, to, lease.priority);
        // Update the container's DNS entry even if the interface could not be configured.
        resolver_client::follow_lease(&lease.attachment, to.address, &from.name_servers(), &to.name_servers())?;
        configured?;

        lease.former = None;
        store::save(&settings.socket, lease)
    }

    fn open_interface(&mut self, settings: &DaemonSettings) -> Result<Interface, Error> {
        let lease = &mut self.lease;
        let netns = self.netns.clone().map_or_else(|| settings.open_netns_of(lease).map(Arc::new), Ok);
        let netns = netns.map_err(|error| Error::internal(format!("cannot open {}: {error}", lease.netns)))?;
        let interface = Interface::open(&netns, &lease.attachment.ifname, Some(lease.link))?;
        lease.link = interface.identity();
        Ok(interface)
    }

    /// Describes the attachment for messages: `IFNAME of CONTAINER in NETWORK`.
    fn subject(&self) -> String {
        let AttachmentId { network, container, ifname } = &self.lease.attachment;
        format!("{ifname} of {container} in {network}")
    }
}
