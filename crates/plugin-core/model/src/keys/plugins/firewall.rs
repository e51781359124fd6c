//! The keys of the plugin `firewall`.

use crate::keys::declaration::*;

declare_keys! {
    /// How the rules are written.
    BACKEND: Text = key("backend").words(&["nftables", "iptables", "firewalld"])
        .default(Described("`nftables` if the kernel supports it, else `iptables`"));
    /// Whether cnm opens [published ports](#published-ports) in [another firewall](../../firewalls.md),
    /// such as ufw, that would drop the connections.
    ACCEPT_PUBLISHED_PORTS: Flag = key("acceptPublishedPorts").live().only_cnm().safety(Restricts).option(Host)
        .default(Described("the host's setting, else `true` beside Docker and in allowed tables"));
    /// Where the containers may connect: `internet`, `host`, addresses, subnets and domain names, each with an
    /// optional `:PORT`, or `none`. See [allow-lists](../../allow-lists.md).
    ALLOW_TO: List = key("allowTo").live().type_name("list of strings").default(Described("everywhere")).only_cnm()
        .safety(Restricts).option(Cluster(Described("everywhere")));
    /// The addresses and subnets that may connect to the containers, or `none`.
    ALLOW_FROM: List = key("allowFrom").live().type_name("list of strings").default(Described("all clients")).only_cnm()
        .safety(Restricts).option(Cluster(Described("all clients")));
    /// `same-bridge` [drops traffic](#isolation-between-bridges) from other bridges that are not `open`. `isolated`
    /// also drops traffic between this bridge's containers.
    INGRESS_POLICY: Text = key("ingressPolicy").words(&["open", "same-bridge", "isolated"]).default(Word("open"))
        .safety(Restricts);
    /// The iptables chain for your own rules, which is evaluated before the plugin's accept rules. For nftables rules,
    /// use the chain `admin` in `table inet cnm`.
    IPTABLES_ADMIN_CHAIN_NAME: Text = key("iptablesAdminChainName").default(Word("CNI-ADMIN"));
    /// The firewalld zone to which the network's subnets are added.
    FIREWALLD_ZONE: Text = key("firewalldZone").default(Word("trusted")).safety(Restricts);
}
