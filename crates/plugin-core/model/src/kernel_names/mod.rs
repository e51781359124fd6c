//! Computes the names and labels that cnm gives to an attachment's kernel objects: link names, link aliases, firewall
//! comments and route metrics. DEL and GC use them to find the objects again.
//!
//! The names and labels are derived from the [`AttachmentId`], so no state file is needed.

pub(crate) mod link_group;
pub(crate) mod tag;

use ipnet::IpNet;
use itertools::Itertools;

use self::tag::{FOREIGN_PREFIX, HASH_DIGITS, MAX_ALIAS, OwnerTag, to_comment, truncate};
use crate::hash::{hash, hex_of_sha512};
use crate::{AttachmentId, Mac};

/// The value of the two highest bits (`01`) in every [`KernelNames::route_metric`], by which such metrics are
/// recognised.
const ROUTE_METRIC_MARK: u32 = 1 << 30;

/// The names and labels of an attachment's kernel objects.
pub trait KernelNames {
    /// Returns the name of the host's end of the veth pair: `veth` and 11 characters of a hash (55 bits).
    ///
    /// With 10,000 attachments on a host, the probability that two have the same name is about 1 in 700 million.
    #[must_use]
    fn host_link(&self) -> String;

    /// Returns the name of the ifb device through which the plugin `bandwidth` limits the container's outgoing traffic.
    /// The reference plugin computes the same name.
    ///
    /// The name depends only on the network and the container, not on the interface. If a container has two interfaces
    /// on one network, the second interface therefore uses [`KernelNames::second_ifb_name`] instead.
    #[must_use]
    fn ifb_name(&self) -> String;

    /// Returns the name of the ifb device for the second interface of a container on one network.
    #[must_use]
    fn second_ifb_name(&self) -> String;

    /// Returns the MAC address of the ifb device that limits this attachment's traffic. The address is a hash of the
    /// network name, container id and interface name, so it shows which attachment the device belongs to.
    ///
    /// The device's name and alias cannot serve that purpose. [`KernelNames::ifb_name`] is the same for all of a
    /// container's interfaces on one network. The alias is missing if ADD was killed before it could set the alias.
    #[must_use]
    fn ifb_mac(&self) -> Mac;

    /// Returns a temporary name under which the container's link can be created before it is renamed. Some kernels
    /// refuse to create a macvlan `eth0` in a container if the parent's namespace also has an `eth0`
    /// ([`LinkSpec::temporary_name`](crate::LinkSpec::temporary_name)).
    #[must_use]
    fn temporary_link(&self) -> String;

    /// Returns the metric that marks a route as belonging to this attachment.
    ///
    /// Some routes outlive the container's link: the host's routes to the container (macvlan's `hostAccess`), and
    /// `unreachable` routes. DEL finds them by this metric.
    ///
    /// The metric is a hash of the container id and interface name. It is at least 2^30, a range that the kernel and
    /// administrators do not use. With 200 attachments to a network, the probability that two have the same metric is
    /// about 1 in 50,000.
    #[must_use]
    fn route_metric(&self) -> u32;

    /// Returns this attachment's tag.
    #[must_use]
    fn tag(&self) -> OwnerTag;

    /// Returns the comment for this attachment's firewall rules and set elements, cut to 128 bytes: `<tag>, net:
    /// <network>, if: <interface>, id: <container>`.
    ///
    /// The reference plugins write the same text for masquerading with nftables. So cnm's DEL deletes their rules, and
    /// vice versa.
    #[must_use]
    fn comment(&self) -> String;

    /// Returns the comment for the nftables map element that publishes a port, cut to 128 bytes: `<tag> <hash>, net:
    /// <network>, if: <interface>, id: <container>`. `<hash>` is a 16-digit hash of the container id alone.
    ///
    /// If two attachments publish the same port, `<hash>` shows whether they belong to the same container.
    #[must_use]
    fn container_comment(&self) -> String;

    /// Returns the alias (`IFLA_IFALIAS`) of the attachment's link, at most 255 bytes:
    /// `cnm <hashes> [<addresses>] net: <network>, if: <interface>, id: <container>`.
    ///
    /// DEL reads the addresses from the alias if the runtime does not pass prevResult. [`attachment_of_alias`] reads
    /// the names.
    #[must_use]
    fn alias(&self, addresses: &[IpNet]) -> String;

    /// Returns the alias of the attachment's link like [`KernelNames::alias`], but can also store the container's
    /// `name` and the network's `foreign` links. With the name `web` and the foreign link `br0`, the alias is `cnm
    /// <hashes> foreign:br0 [<addresses>] net: <network>, if: <interface>, id: <container>, name: web`.
    ///
    /// If a foreign link, such as an administrator's bridge, is deleted, `cnm repair` must not recreate it. The alias
    /// is then the only evidence that the link was not cnm's.
    #[must_use]
    fn full_alias(&self, addresses: &[IpNet], name: Option<&str>, foreign: &[String]) -> String;

    /// Returns the name of the iptables chain in which the reference plugins masquerade the container: `CNI-` and 24
    /// hexadecimal digits.
    #[must_use]
    fn masquerade_chain(&self) -> String;

    /// Returns the comment of the reference plugins' iptables rules, quoted like Go's `%q`.
    #[must_use]
    fn iptables_comment(&self) -> String;
}

impl KernelNames for AttachmentId {
    fn host_link(&self) -> String {
        const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let mut bits = u64::from_be_bytes(hash(&format!("{}\n{}\n{}", self.network, self.container, self.ifname)));
        let mut name = String::from("veth");
        for _ in 0..11 {
            name.push(char::from(DIGITS[(bits & 31) as usize]));
            bits >>= 5;
        }
        name
    }

    fn ifb_name(&self) -> String {
        format!("bwp{}", hex_of_sha512(&format!("{}{}", self.network, self.container), 12))
    }

    fn second_ifb_name(&self) -> String {
        format!("bwp{}", hex_of_sha512(&format!("{}\n{}\n{}", self.network, self.container, self.ifname), 12))
    }

    fn ifb_mac(&self) -> Mac {
        Mac::local(hash(&format!("ifb\n{}\n{}\n{}", self.network, self.container, self.ifname)))
    }

    fn temporary_link(&self) -> String {
        self.host_link().replacen("veth", "cnm.", 1)
    }

    fn route_metric(&self) -> u32 {
        u32::from_be_bytes(hash(&format!("{}\n{}", self.container, self.ifname))) >> 2 | ROUTE_METRIC_MARK
    }

    fn tag(&self) -> OwnerTag {
        OwnerTag {
            network: hex_of_sha512(&self.network, HASH_DIGITS),
            endpoint: hex_of_sha512(&format!("{}:{}", self.ifname, self.container), HASH_DIGITS),
        }
    }

    fn comment(&self) -> String {
        to_comment(&format!("{}, net: {}, if: {}, id: {}", self.tag(), self.network, self.ifname, self.container))
    }

    fn container_comment(&self) -> String {
        let Self { network, container, ifname } = self;
        let hash = OwnerTag::short_hash(container);
        to_comment(&format!("{} {hash}, net: {network}, if: {ifname}, id: {container}", self.tag()))
    }

    fn alias(&self, addresses: &[IpNet]) -> String {
        self.full_alias(addresses, None, &[])
    }

    fn full_alias(&self, addresses: &[IpNet], name: Option<&str>, foreign: &[String]) -> String {
        let foreign: String = foreign.iter().flat_map(|link| [FOREIGN_PREFIX, link, " "]).collect();
        let Self { network, container, ifname } = self;
        let alias =
            |list: &str| format!("cnm {} {foreign}[{list}] net: {network}, if: {ifname}, id: {container}", self.tag());
        let mut text = alias(&addresses.iter().join(","));
        if text.len() > MAX_ALIAS {
            // The alias is too long, so write `[?]` instead of the addresses: DEL works without the addresses, but
            // `cnm prune` needs the container id.
            text = alias("?");
        }
        if let Some(name) = name {
            text += &format!(", name: {name}");
        }
        truncate(text, MAX_ALIAS)
    }

    fn masquerade_chain(&self) -> String {
        format!("CNI-{}", hex_of_sha512(&format!("{}{}", self.network, self.container), 24))
    }

    fn iptables_comment(&self) -> String {
        format!("name: {:?} id: {:?}", self.network, self.container)
    }
}

/// Returns whether `metric` could be the [`KernelNames::route_metric`] of some attachment.
#[must_use]
pub const fn is_route_metric(metric: u32) -> bool {
    metric >> 30 == ROUTE_METRIC_MARK >> 30
}

/// Parses an alias made by [`KernelNames::alias`]. Returns `None` for other aliases, and if the names were truncated.
#[must_use]
pub fn attachment_of_alias(alias: &str) -> Option<AttachmentId> {
    let (_, names) = alias.split_once("] net: ")?;
    let (network, names) = names.split_once(", if: ")?;
    let (ifname, names) = names.split_once(", id: ")?;
    let attachment = AttachmentId::new(network, names.split(',').next()?, ifname);
    (OwnerTag::read(alias) == Some(attachment.tag())).then_some(attachment)
}

/// Returns the name of the dummy interface that is the parent of an internal macvlan network. The name follows Docker's
/// pattern: `dm-` and 12 hexadecimal digits.
#[must_use]
pub fn internal_parent(network: &str) -> String {
    format!("dm-{}", &OwnerTag::short_hash(network)[..12])
}

/// Returns the alias (`IFLA_IFALIAS`) of a link that the endpoints of `network` share: `cnm network <hash> <name>`.
#[must_use]
pub fn network_alias(network: &str) -> String {
    truncate(format!("cnm network {} {network}", hex_of_sha512(network, HASH_DIGITS)), MAX_ALIAS)
}

/// Extracts the network's name from an alias made by [`network_alias`]. Returns `None` for other aliases,
/// and if the name was truncated.
#[must_use]
pub fn network_of_alias(alias: &str) -> Option<&str> {
    let (_, network) = alias.strip_prefix("cnm network ")?.split_once(' ')?;
    (network_alias(network) == alias).then_some(network)
}

/// Returns whether `alias` marks a network's shared link, such as its bridge. [`network_alias`] makes such
/// aliases.
#[must_use]
pub fn is_network_alias(alias: &str) -> bool {
    alias.starts_with("cnm network ")
}

/// Parses a [`KernelNames::iptables_comment`]. The comment has no interface name, so `ifname` is empty.
#[must_use]
pub fn attachment_of_iptables_comment(comment: &str) -> Option<AttachmentId> {
    let (network, container) = comment.strip_circumfix("name: \"", '"')?.split_once("\" id: \"")?;
    Some(AttachmentId::new(network, container, ""))
}

#[cfg(test)]
mod tests {
    use super::link_group::{is_shared_group, leaving_group, network_group, shared_group};
    use super::*;

    #[test]
    fn foreign_links_hide_nothing_else_of_an_alias() {
        let attachment = AttachmentId::new("web", "one", "eth0");
        let addresses = ["10.0.0.2/8".parse().unwrap()];
        let foreign = ["br0".to_owned(), "[a],b".to_owned()];
        let alias = attachment.full_alias(&addresses, Some("foreign:name"), &foreign);
        assert_eq!(Vec::from_iter(OwnerTag::foreign_links(&alias)), foreign);
        assert_eq!(
            (OwnerTag::addresses(&alias), attachment_of_alias(&alias)),
            (addresses.to_vec(), Some(attachment.clone()))
        );
        assert_eq!(OwnerTag::foreign_links(&attachment.alias(&addresses)).count(), 0);
    }

    #[test]
    fn chains_and_comments_match_the_reference_plugins() {
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        assert_eq!(attachment.masquerade_chain(), "CNI-6fa081a84f4feb16e3c81d3f");
        assert_eq!(attachment.tag().to_string(), "cbead8fe640f4d4a-a9bcd915bbe82469");
        assert_eq!(attachment.comment(), "cbead8fe640f4d4a-a9bcd915bbe82469, net: web, if: eth0, id: c0ffee");
    }

    #[test]
    fn names_of_any_length_fit_the_kernels_limits() {
        let attachment = AttachmentId::new("ä".repeat(200), "x".repeat(255), "eth0");
        assert_eq!(attachment.host_link().len(), 15);
        assert!(attachment.comment().len() <= 128);
        assert!(attachment.full_alias(&["10.0.0.1/8".parse().unwrap()], Some(&attachment.container), &[]).len() <= 255);
        assert!(network_alias(&attachment.network).len() <= 255);
        assert_ne!(network_group("a"), 0);
        for network in ["a", "b", "web"] {
            assert!(is_shared_group(shared_group(network)), "{network}");
            assert!(!is_shared_group(network_group(network)) && !is_shared_group(leaving_group(network)), "{network}");
        }
    }

    #[test]
    fn tag_and_addresses_can_be_read_from_an_alias() {
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let addresses: Vec<IpNet> = vec!["10.1.2.3/24".parse().unwrap(), "fd00::3/64".parse().unwrap()];
        let alias = attachment.alias(&addresses);
        assert_eq!(OwnerTag::read(&alias), Some(attachment.tag()));
        assert_eq!(OwnerTag::addresses(&alias), addresses);
        assert_eq!(OwnerTag::read(&attachment.comment()), Some(attachment.tag()));
        assert_eq!(OwnerTag::addresses(&attachment.alias(&[])), Vec::<IpNet>::new());
        for foreign in ["", "cnm", "cnm network cbead8fe640f4d4a web", "eth0 uplink to the switch"] {
            assert_eq!(OwnerTag::read(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn the_names_can_be_read_from_an_alias() {
        let attachment = AttachmentId::new("web", "c0ffee".repeat(10), "eth0");
        for count in 0..9 {
            let addresses = vec!["fd00:1111:2222:3333:4444:5555:6666:7777/64".parse().unwrap(); count];
            for name in [None, Some("one"), Some(attachment.container.as_str())] {
                let alias = attachment.full_alias(&addresses, name, &[]);
                assert_eq!(attachment_of_alias(&alias).as_ref(), Some(&attachment), "{alias}");
            }
        }
        let other = attachment.alias(&[]).replace("if: eth0", "if: eth1");
        for foreign in ["", "cnm network cbead8fe640f4d4a web", &other] {
            assert_eq!(attachment_of_alias(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn the_network_can_be_read_from_the_alias_of_a_shared_link() {
        for network in ["web", "web 2"] {
            assert_eq!(network_of_alias(&network_alias(network)), Some(network));
        }
        let cut = network_alias(&"x".repeat(300));
        for foreign in ["", "cnm network", "cnm network 0000000000000000 web", &cut] {
            assert_eq!(network_of_alias(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn tag_and_container_can_be_read_from_a_comment() {
        let attachment = AttachmentId::new("web", "c0ffee", "eth0");
        let comment = attachment.container_comment();
        assert_eq!(OwnerTag::read(&comment), Some(attachment.tag()));
        assert_eq!(OwnerTag::read_hash(&comment), Some(OwnerTag::short_hash("c0ffee").as_str()));
        assert!(comment.ends_with(", net: web, if: eth0, id: c0ffee"), "{comment}");
        assert_eq!(OwnerTag::read_hash(&attachment.comment()), None);
        assert_eq!(OwnerTag::read_hash(""), None);
    }

    #[test]
    fn attachments_with_the_same_concatenated_names_differ() {
        let one = AttachmentId::new("ab", "c", "eth0");
        let two = AttachmentId::new("a", "bc", "eth0");
        assert_ne!(one.host_link(), two.host_link());
        assert_ne!(one.tag(), two.tag());
    }
}
