//! Bandwidth limits for the traffic between a sandbox and the host, and the kernel's queueing disciplines (qdiscs) that
//! enforce them.
//!
//! If a limit applies to all traffic, the qdisc tbf (token bucket filter) enforces it. If it depends on the subnet, the
//! qdisc htb (hierarchical token bucket) sorts the packets into two classes: limited and unlimited.
//!
//! Handles and parameters are the same as in the reference plugin `bandwidth`, so that either plugin's CHECK accepts
//! what the other has created. The exception is a very large burst (see [`RateLimit::bucket`]).

use std::fmt;

use ipnet::IpNet;

use crate::AttachmentId;

/// Ticks of the packet scheduler in 8 µs. A tick is 64 ns since Linux 2.6.31 (`/proc/net/psched`).
const TICKS_IN_8_US: u64 = 125;
/// Ticks of the packet scheduler in a second.
const TICKS_PER_SECOND: u64 = 15_625_000;
/// The longest burst duration that some kernels can store: about 4.3 s, because they keep it in nanoseconds in 32 bits.
/// This constant is in ticks.
const LONGEST_BUFFER: u32 = u32::MAX / 64;
/// The burst that stands for "not set" in runtimes that use the go-cni library, such as containerd. They pass 2^32 - 1
/// bits; this constant is in bytes.
const UNSET_BURST: u32 = u32::MAX / 8;
/// The placeholder that CRI-O passes as the burst of every pod with a bandwidth annotation, converted from bits to
/// bytes.
const UNSET_BURST_OF_CRI_O: u32 = u32::MAX - 1;
/// The largest packet before segmentation (GSO), 64 KiB. A smaller token bucket would never let such a packet pass.
const LARGEST_PACKET: u64 = 65_536;
/// Determines the size of a queue in bytes: `rate / 40 + burst`, as in the reference plugin. `rate / 40` is 25 ms of
/// traffic.
const QUEUE_RATE_DIVISOR: u64 = 40;
/// The rate of the htb class for unlimited traffic, as in the reference plugin. Bytes per second.
pub const UNLIMITED_RATE: u64 = 100_000_000_000;
/// Minor number of the htb class for unlimited traffic, as in the reference plugin.
pub const UNLIMITED_CLASS: u16 = 0x1;
/// Minor number of the htb class for limited traffic, as in the reference plugin.
pub const LIMITED_CLASS: u16 = 0x30;

/// A configured rate limit: an average rate, and a burst size by which traffic may briefly exceed the rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    /// The average rate in bytes per second, never 0.
    pub rate: u64,
    /// The burst size in bytes.
    pub burst: u32,
}

impl RateLimit {
    /// Computes the parameters of the token bucket for the kernel. They differ from the reference plugin's only for two
    /// kinds of very large burst:
    ///
    /// - The placeholder of up to 4 GiB that a runtime passes if the user has set no burst. cnm replaces it with one
    ///   second of traffic. The reference plugin takes it literally, which lets traffic exceed the rate for minutes.
    /// - A burst whose duration in ticks overflows 32 bits, and wraps around to a value too small for a 64 KiB packet.
    ///   cnm uses the longest possible duration. The reference plugin uses the wrapped value.
    #[must_use]
    pub fn bucket(self) -> TokenBucket {
        let one_second = u32::try_from(self.rate).unwrap_or(UNSET_BURST).min(UNSET_BURST);
        let is_unset = matches!(self.burst, UNSET_BURST | UNSET_BURST_OF_CRI_O);
        let limit = if is_unset { Self { burst: one_second, ..self } } else { self };

        let bucket = limit.reference_bucket();
        let capacity = self.rate.saturating_mul(bucket.buffer.into()) / TICKS_PER_SECOND;
        if limit.overflows() && capacity < LARGEST_PACKET {
            return TokenBucket { buffer: u32::MAX, ..bucket };
        }
        bucket
    }

    /// Returns the parameters that the reference plugin computes. It computes in 32 bits, so this does, too.
    fn reference_bucket(self) -> TokenBucket {
        let microseconds = self.microseconds() as u32;
        let buffer = (u64::from(microseconds) * TICKS_IN_8_US / 8) as u32;
        let limit = ((self.rate / QUEUE_RATE_DIVISOR) as u32).wrapping_add(self.burst);
        TokenBucket { rate: self.rate, limit, buffer }
    }

    /// Returns how long a burst takes at the average rate, in microseconds.
    fn microseconds(self) -> u64 {
        u64::from(self.burst) * 1_000_000 / self.rate.max(1)
    }

    /// Returns whether the burst's duration, in packet scheduler ticks, overflows a 32-bit number.
    fn overflows(self) -> bool {
        self.microseconds().saturating_mul(TICKS_IN_8_US) / 8 > u32::MAX.into()
    }

    /// Returns whether the token bucket holds at least one byte. The kernel refuses it otherwise.
    #[must_use]
    pub fn passes_anything(self) -> bool {
        self.rate.saturating_mul(u64::from(self.bucket().buffer)) >= TICKS_PER_SECOND
    }

    /// Checks that the kernel's token bucket, `have`, enforces this limit. Both cnm's parameters and the reference
    /// plugin's are accepted.
    ///
    /// # Errors
    /// Describes the first difference, such as `has the rate 999, not 1000 bytes per second`. The caller adds the
    /// subject of that sentence.
    pub fn compare(self, have: &TokenBucket) -> Result<(), String> {
        let want = self.bucket();
        let reference = self.reference_bucket();
        if have.rate != want.rate {
            return Err(format!("has the rate {}, not {} bytes per second", have.rate, want.rate));
        }
        if have.limit != want.limit && have.limit != reference.limit {
            return Err(format!("has a queue limit of {} bytes, not {}", have.limit, want.limit));
        }
        // Some kernels cap the burst duration at `LONGEST_BUFFER`, so accept the capped value, too.
        let is_same = |buffer: u32| have.buffer == buffer || have.buffer == buffer.min(LONGEST_BUFFER);
        if !is_same(want.buffer) && !is_same(reference.buffer) {
            return Err(format!(
                "has a burst duration of {} ticks, not {} (one tick is 64 ns)",
                have.buffer, want.buffer
            ));
        }
        Ok(())
    }
}

/// The parameters of a token bucket (queueing discipline tbf).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucket {
    /// The rate in bytes per second.
    pub rate: u64,
    /// Bytes that may wait in the queue.
    pub limit: u32,
    /// The burst size, expressed as the time to send it at `rate`, in packet scheduler ticks (64 ns).
    pub buffer: u32,
}

impl TokenBucket {
    /// Whether cnm or the reference plugin computes these parameters for some [`RateLimit`].
    fn is_of_rate_limit(&self) -> bool {
        let burst = self.limit.wrapping_sub((self.rate / QUEUE_RATE_DIVISOR) as u32);
        RateLimit { rate: self.rate, burst }.compare(self).is_ok()
    }
}

/// Which traffic of a sandbox is limited, by the address of the other side: the destination of packets from the
/// sandbox, and the source of packets to it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LimitedTraffic {
    /// All traffic.
    #[default]
    All,
    /// All traffic except to and from these subnets (`unshapedSubnets`).
    Except(Vec<IpNet>),
    /// Only the traffic to and from these subnets (`shapedSubnets`).
    Only(Vec<IpNet>),
}

/// How the queueing discipline htb sorts packets into the limited and the unlimited class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Classification<'a> {
    /// The subnets for which there are filters.
    pub subnets: &'a [IpNet],
    /// Minor number of the class for packets to and from `subnets`.
    pub subnet_class: u16,
    /// Minor number of the class for all other packets.
    pub default_class: u16,
}

impl LimitedTraffic {
    /// Returns how htb classifies the traffic. Returns `None` if all traffic is limited, which needs no classes.
    #[must_use]
    pub fn classes(&self) -> Option<Classification<'_>> {
        match self {
            Self::All => None,
            Self::Except(subnets) => {
                Some(Classification { subnets, subnet_class: UNLIMITED_CLASS, default_class: LIMITED_CLASS })
            }
            Self::Only(subnets) => {
                Some(Classification { subnets, subnet_class: LIMITED_CLASS, default_class: UNLIMITED_CLASS })
            }
        }
    }
}

/// Limits for the traffic between a sandbox and the host. They are set on the host's end of the veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shaping {
    /// The attachment whose traffic is limited. Its interface must be one end of a veth pair.
    pub attachment: AttachmentId,
    /// The names of the host-side interfaces in `prevResult`. The plugin fails if the host's end of the container's
    /// veth pair is not among them.
    pub ports: Vec<String>,
    /// The limit for packets to the sandbox.
    pub ingress: Option<RateLimit>,
    /// Whether the request has `ingressRate: 0`, which lifts an earlier ADD's limit.
    pub lifts_ingress: bool,
    /// The limit for packets from the sandbox.
    pub egress: Option<RateLimit>,
    /// The traffic that is limited.
    pub limited: LimitedTraffic,
}

impl Shaping {
    /// Whether neither direction has a limit. The container's interface then need not be a veth.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.ingress.is_none() && self.egress.is_none()
    }
}

/// The address of a packet that a filter compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketAddress {
    /// The source address.
    Source,
    /// The destination address.
    Destination,
}

/// A class of the queueing discipline htb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HtbClass {
    /// The minor number of the class id.
    pub minor: u16,
    /// The rate of the class in bytes per second.
    pub rate: u64,
    /// The burst size, expressed as the time to send it at `rate`, in ticks of 64 ns. With 0, the kernel chooses.
    pub buffer: u32,
}

/// A u32 filter that puts packets into a class by their source or destination address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubnetFilter {
    /// The subnet that the filter matches.
    pub subnet: IpNet,
    /// Whether the filter matches the source or the destination address.
    pub address: PacketAddress,
    /// The minor number of the htb class that gets the matching packets.
    pub class: u16,
}

/// A change of the queueing disciplines, classes and filters of a link.
///
/// The root discipline has the handle `1:`, and ingress has `ffff:`, as in the reference plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QdiscChange {
    /// Creates a tbf as root discipline: one rate for all packets that the link sends. If there is a root discipline,
    /// the error is `EEXIST`.
    CreateTbf(TokenBucket),
    /// Creates an htb as root discipline, with the minor number of its default class. If there is a root discipline,
    /// the error is `EEXIST`.
    CreateHtb(u16),
    /// Creates a class of the htb.
    CreateClass(HtbClass),
    /// Creates a queue (bfifo) for an htb class. The values are the class's minor number and the queue's size in bytes.
    ///
    /// Without a bfifo, the class gets a default queue whose size is the link's `txqueuelen`, which may be 0.
    CreateBfifo(u16, u32),
    /// Creates a filter of the htb.
    CreateFilter(SubnetFilter),
    /// Creates the ingress discipline, which holds filters for packets that the link receives. If it exists, the error
    /// is `EEXIST`.
    CreateIngress,
    /// Creates a u32 filter whose mirred action redirects all received packets to another link. The value is the index
    /// of that link.
    Redirect(u32),
    /// Like `Redirect`, in a discipline `clsact`.
    RedirectInClsact(u32),
    /// Deletes the filter of `RedirectInClsact`.
    DeleteRedirect,
    /// Deletes the root discipline if it is a tbf.
    DeleteTbf,
    /// Deletes the root discipline if it is an htb.
    DeleteHtb,
    /// Deletes the ingress discipline and its filters.
    DeleteIngress,
}

/// Prints the change for error messages, for example `create qdisc htb`. The caller appends the link's name.
impl fmt::Display for QdiscChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateTbf(bucket) => write!(f, "create qdisc tbf with {} bytes per second", bucket.rate),
            Self::CreateHtb(_) => f.write_str("create qdisc htb"),
            Self::CreateClass(class) => write!(f, "create class 1:{:x}", class.minor),
            Self::CreateBfifo(class, _) => write!(f, "create qdisc bfifo of class 1:{class:x}"),
            Self::CreateFilter(filter) => {
                write!(f, "create filter for {} to class 1:{:x}", filter.subnet, filter.class)
            }
            Self::CreateIngress => f.write_str("create qdisc ingress"),
            Self::Redirect(link) | Self::RedirectInClsact(link) => {
                write!(f, "create filter that redirects to link {link}")
            }
            Self::DeleteRedirect => f.write_str("delete filter that redirects"),
            Self::DeleteTbf => f.write_str("delete qdisc tbf"),
            Self::DeleteHtb => f.write_str("delete qdisc htb"),
            Self::DeleteIngress => f.write_str("delete qdisc ingress"),
        }
    }
}

/// The queueing disciplines of a link as the kernel shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Qdiscs {
    /// The root discipline, for packets that the link sends.
    pub root: RootQdisc,
    /// The ingress discipline, for packets that the link receives; `None` if there is none.
    pub ingress: Option<IngressQdisc>,
}

/// The root queueing discipline of a link.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum RootQdisc {
    /// The default qdisc, which the kernel creates for every link.
    #[default]
    Default,
    /// A tbf with the handle `1:`.
    Tbf(TokenBucket),
    /// An htb with the handle `1:`.
    Htb {
        /// Minor number of the class for packets that match no filter.
        default: u16,
        /// The htb's classes, sorted by minor number.
        classes: Vec<HtbClass>,
        /// The htb's filters, in the order in which the kernel tries them.
        filters: Vec<SubnetFilter>,
    },
    /// A qdisc that cnm has not created: its kind and handle, as `tc` prints them.
    Other(String),
}

impl RootQdisc {
    /// Whether the plugin `bandwidth` has created this qdisc, judging by its parameters or classes. The handle `1:`
    /// alone proves nothing, because most programs choose it.
    #[must_use]
    pub fn is_from_bandwidth_plugin(&self) -> bool {
        match self {
            Self::Tbf(bucket) => bucket.is_of_rate_limit(),
            Self::Htb { classes, .. } => matches!(
                classes.as_slice(),
                [HtbClass { minor: UNLIMITED_CLASS, rate: UNLIMITED_RATE, .. }, HtbClass { minor: LIMITED_CLASS, .. }]
            ),
            Self::Default | Self::Other(_) => false,
        }
    }
}

/// The ingress queueing discipline of a link, with its filters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IngressQdisc {
    /// The kind of qdisc: `ingress` or `clsact`.
    pub kind: String,
    /// Index of the link to which all packets are redirected; 0 if that link was deleted. `None` if they are not
    /// redirected.
    pub redirect: Option<u32>,
    /// The number of other programs' filters.
    pub others: usize,
    /// Whether the qdisc holds the filter of allow-lists or NetworkPolicies for the packets that the link sends.
    pub has_stamp_filter: bool,
}

/// The handle of the tc filters that close a network with allow-lists, or an isolated pod, while the firewall's rules
/// are missing.
pub const STAMP_FILTER_HANDLE: u32 = 0x0063_6e6d;
/// The bit of the packet mark without which such a filter drops a packet.
pub const STAMP: u32 = 0x2000_0000;

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected numbers are what Debian's `bandwidth` plugin sends to the kernel.
    #[test]
    fn buckets_match_the_reference_plugin() {
        for (rate, burst, limit, buffer) in [
            (1_250_000, 125_000, 156_250, 1_562_500),
            (3_750_000, 750_000, 843_750, 3_125_000),
            (125, 125, 128, 15_625_000),
            (12_500_000_000, 1_500_000, 314_000_000, 1_875),
        ] {
            let bucket = RateLimit { rate, burst }.bucket();
            assert_eq!(bucket, TokenBucket { rate, limit, buffer }, "{rate} {burst}");
        }
    }

    /// The rate is 10 Mbit/s. containerd (go-cni) sets a burst of 2^32 - 1 bits if the user has set none, and CRI-O one
    /// of (2^32 - 1) * 8 - 1 bits.
    #[test]
    fn an_unset_burst_is_what_passes_in_one_second() {
        let go_cni = RateLimit { rate: 1_250_000, burst: 536_870_911 };
        assert_eq!(go_cni.bucket(), TokenBucket { rate: 1_250_000, limit: 31_250 + 1_250_000, buffer: 15_625_000 });
        let reference = TokenBucket { rate: 1_250_000, limit: 536_902_161, buffer: 2_415_919_079 };
        assert_eq!(go_cni.compare(&reference), Ok(()));
        let cri_o = RateLimit { rate: 1_250_000, burst: 4_294_967_294 };
        assert_eq!(cri_o.bucket(), go_cni.bucket());
        assert_eq!(cri_o.compare(&TokenBucket { rate: 1_250_000, limit: 31_248, buffer: 2_147_483_619 }), Ok(()));
    }

    #[test]
    fn a_buffer_that_overflows_to_almost_0_becomes_the_largest() {
        let overflowing = RateLimit { rate: 1_953_124, burst: 536_870_910 };
        assert!(overflowing.reference_bucket().buffer < 3000);
        assert_eq!(overflowing.bucket().buffer, u32::MAX);
        // A buffer that is small without an overflow is not changed.
        assert_eq!(RateLimit { rate: 12_500_000_000, burst: 1_500 }.bucket().buffer, 0);
        assert!(!RateLimit { rate: 12_500_000_000, burst: 1_500 }.passes_anything());
    }

    #[test]
    fn compare_names_the_first_difference() {
        let limit = RateLimit { rate: 1000, burst: 500 };
        let bucket = limit.bucket();
        assert_eq!(limit.compare(&bucket), Ok(()));
        for (other, word) in [
            (TokenBucket { rate: 999, ..bucket }, "rate 999"),
            (TokenBucket { limit: 1, ..bucket }, "limit of 1 bytes"),
            (TokenBucket { buffer: 1, ..bucket }, "burst duration of 1 ticks"),
        ] {
            assert!(limit.compare(&other).unwrap_err().contains(word), "{other:?}");
        }
    }
}
