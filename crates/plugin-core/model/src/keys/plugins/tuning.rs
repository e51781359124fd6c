//! The keys of the plugin `tuning`.

use crate::keys::declaration::*;

declare_keys! {
    /// The sysctls to set, like `{"net.ipv4.conf.IFNAME.arp_filter": "1"}`. Names must begin with `net.` or `net/`, and
    /// `IFNAME` is replaced by the interface's name.
    SYSCTL: Object = key("sysctl");
    /// MAC address.
    MAC: Text = key("mac").default(Described("unchanged"));
    /// MTU, in bytes.
    MTU: Number = key("mtu").default(Described("unchanged"));
    /// The interface receives all frames.
    PROMISC: Flag = key("promisc").default(Described("unchanged"));
    /// The interface receives all multicast frames.
    ALLMULTI: Flag = key("allmulti").default(Described("unchanged"));
    /// Length of the transmit queue, in packets.
    TX_QLEN: Number = key("txQLen").default(Described("unchanged"));
    // The reference plugin uses the same directory.
    /// Directory in which ADD saves the original attributes for DEL.
    DATA_DIR: Text = key("dataDir").default(Word("/run/cni/tuning"));
    /// Subnets that the container should not reach. It gets an `unreachable` route to each, until DEL.
    UNREACHABLE: List = key("unreachable").type_name("list of subnets").only_cnm().safety(Restricts);
    /// The network's plugins that [must be cnm's](../install.md#networks-that-need-cnms-plugins). ADD fails if the
    /// runtime finds another project's plugin under one of these names.
    CNM_PLUGINS: List = key("cnmPlugins").type_name("list of strings").only_cnm();
}
