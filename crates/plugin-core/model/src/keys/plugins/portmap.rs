//! The keys of the plugin `portmap`.

use crate::keys::declaration::*;

declare_keys! {
    /// How the rules are written.
    BACKEND: Text = key("backend").words(&["nftables", "iptables"])
        .default(Described("[usually](#backends) `nftables`"));
    /// Masquerades connections from 127.0.0.1 and from the container's own network, so that the ports work for these
    /// clients, too.
    SNAT: Flag = key("snat").default(On);
    /// Masquerades all traffic to the ports, so the container sees the host as the client. It has no effect if `snat`
    /// is `false`.
    MASQ_ALL: Flag = key("masqAll").default(Off);
    /// The host address at which a port is
    /// [published if its mapping names no address](../network-options.md#ports-at-one-address). Docker's default
    /// `0.0.0.0` means all addresses, including IPv6.
    DEFAULT_HOST_IP: Address = key("defaultHostIP").default(Described("all")).only_cnm().safety(Restricts)
        .option(Host).option_names(&["com.docker.network.bridge.host_binding_ipv4"]);
    /// Additional match conditions for IPv4, in the syntax of nft or iptables. Only packets that match them are
    /// redirected to the container.
    CONDITIONS_V4: List = key("conditionsV4").type_name("list of strings").safety(Restricts);
    /// Additional match conditions for IPv6.
    CONDITIONS_V6: List = key("conditionsV6").type_name("list of strings").safety(Restricts);
    /// With iptables, packets that must be masqueraded get a packet mark (fwmark). This is the bit that is set.
    MARK_MASQ_BIT: Number = key("markMasqBit").default(Integer(13));
    /// With iptables, your own chain that marks these packets, instead of `markMasqBit`.
    EXTERNAL_SET_MARK_CHAIN: Text = key("externalSetMarkChain");
    /// In an overlay network, all hosts [publish the ports](../../ingress.md). Set `ingress` in the network's plugin
    /// `vxlan-overlay`, too.
    INGRESS: Flag = key("ingress").default(Off).only_cnm().safety(Opens);
}
