//! The keys of the plugin `bridge`.

use crate::keys::declaration::*;

const GATEWAY_MODES: &[&str] = &["nat", "nat-unprotected", "routed", "isolated"];
const OUTGOING_INTERFACE: DefaultValue = Described("the outgoing interface's address");

declare_keys! {
    /// Name of the bridge. The first container creates it, and it stays after the last one.
    BRIDGE: Text = key("bridge").default(Word("cni0"))
        .option(Host).option_names(&["com.docker.network.bridge.name", "bridge"]).drivers(Drivers::WithVeth);
    /// The bridge gets the gateway address, and the host forwards packets.
    IS_GATEWAY: Flag = key("isGateway").default(Off);
    /// Implies `isGateway`, and gives containers default routes through the bridge's address. Set `isGateway`
    /// too, or podman 4 calls the network internal.
    IS_DEFAULT_GATEWAY: Flag = key("isDefaultGateway").default(Off);
    /// What ADD does if the bridge needs the gateway address, but already has a different one. With `true`, it replaces
    /// that address; with `false`, it fails.
    FORCE_ADDRESS: Flag = key("forceAddress").default(Off);
    /// Masquerading: packets to other networks get the host's address. The gateway modes `nat` and `nat-unprotected`
    /// change the default to `true`.
    IP_MASQ: Flag = key("ipMasq").default(Off)
        .option(Cluster(On)).option_names(&["com.docker.network.bridge.enable_ip_masquerade", "ipMasq"]);
    /// How the rules for `ipMasq` are written.
    IP_MASQ_BACKEND: Text = key("ipMasqBackend").words(&["nftables", "iptables"])
        .default(Described("`nftables` if the kernel supports it"));
    /// MTU of the container's interface, in bytes.
    MTU: Number = key("mtu").default(Described("the kernel's"))
        .option(FieldWithHostDefault).option_names(&["mtu", "com.docker.network.driver.mtu"]).drivers(Drivers::All);
    /// Lets a container reach itself through its published ports.
    HAIRPIN_MODE: Flag = key("hairpinMode").default(Off);
    /// Makes the bridge promiscuous. Not together with `hairpinMode`.
    PROMISC_MODE: Flag = key("promiscMode").default(Off);
    /// Isolates the container's bridge port. The bridge forwards no frames between two isolated ports.
    PORT_ISOLATION: Flag = key("portIsolation").default(Off).safety(Restricts);
    /// Drops frames that a container sends with a MAC address other than its own.
    MAC_SPOOF_CHECK: Flag = key("macspoofchk").default(Off).safety(Restricts);
    /// Duplicate address detection for the container's IPv6 addresses. ADD fails if it finds a duplicate. If the
    /// detection has not ended after five seconds, for example without a carrier, ADD succeeds.
    ENABLE_DAD: Flag = key("enabledad").default(Off);
    /// The container's interface stays down. Not together with `ipam`.
    DISABLE_CONTAINER_INTERFACE: Flag = key("disableContainerInterface").default(Off);
    /// VLAN of the container's untagged frames, 1 to 4094.
    VLAN: Number = key("vlan").option(Host).drivers(Drivers::AnyBridge);
    /// VLANs of the container's tagged frames: `{"id": 10}` or `{"minID": 20, "maxID": 29}`.
    VLAN_TRUNK: List = key("vlanTrunk");
    /// `vlan` and `vlanTrunk` normally remove the container's bridge port from VLAN 1, the bridge's default. With
    /// `true`, the port stays in VLAN 1, too.
    PRESERVE_DEFAULT_VLAN: Flag = key("preserveDefaultVlan").default(Off);
    /// Nothing is forwarded to or from [other networks](../../security.md#internal-networks), and nothing is
    /// masqueraded.
    INTERNAL: Flag = key("internal").default(Off).only_cnm().safety(Restricts);
    /// Inter-container communication: whether containers reach each other. `false` implies `portIsolation`, and also
    /// drops packets that the host would route between the containers.
    ICC: Flag = key("icc").default(On).only_cnm().safety(Restricts)
        .option(Cluster(On)).option_names(&["com.docker.network.bridge.enable_icc", "icc"]);
    /// Docker's [gateway mode](../../security.md#gateway-modes), which decides how other machines reach the containers
    /// by IPv4. Without a mode, incoming connections are not filtered.
    GATEWAY_MODE_IPV4: Text = key("gatewayModeIPv4").words(GATEWAY_MODES).only_cnm().safety(Restricts)
        .option(Cluster(Word("nat"))).option_names(&["com.docker.network.bridge.gateway_mode_ipv4", "gatewayModeIPv4"]);
    /// The gateway mode for IPv6.
    GATEWAY_MODE_IPV6: Text = key("gatewayModeIPv6").words(GATEWAY_MODES).only_cnm().safety(Restricts)
        .option(Cluster(Word("nat"))).option_names(&["com.docker.network.bridge.gateway_mode_ipv6", "gatewayModeIPv6"]);
    /// With `ipMasq`, the host address that outgoing IPv4 packets get as their source.
    OUTBOUND_ADDRESS_IPV4: Address = key("outboundAddressIPv4").default(OUTGOING_INTERFACE).only_cnm()
        .option(Host).option_names(&["com.docker.network.host_ipv4", "outbound_addr4"]);
    /// With `ipMasq`, the source of outgoing IPv6 packets.
    OUTBOUND_ADDRESS_IPV6: Address = key("outboundAddressIPv6").default(OUTGOING_INTERFACE).only_cnm()
        .option(Host).option_names(&["com.docker.network.host_ipv6", "outbound_addr6"]);
    /// Host interfaces whose clients may also reach a published port directly at the container's address. This relaxes
    /// the gateway mode `nat`.
    TRUSTED_INTERFACES: List = key("trustedInterfaces").type_name("list of strings").only_cnm()
        .option(Host).option_names(&["com.docker.network.bridge.trusted_host_interfaces"]);
    /// With `true`, ADD does not create the bridge, which must already exist.
    UNMANAGED: Flag = key("unmanaged").default(Off).only_cnm();
    /// The bridge becomes a port of this VRF, which must exist on the host and have a route to other networks. This
    /// [limits published ports](../network-options.md#published-ports-in-a-vrf).
    VRF: Text = key("vrf").only_cnm().safety(Restricts).option(Host).drivers(Drivers::ManagedBridge);
}
