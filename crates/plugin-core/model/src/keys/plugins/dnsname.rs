//! The keys of the plugin `dnsname`.

use crate::keys::declaration::*;

declare_keys! {
    /// Domain of the names: with `dns.podman`, `web` is also `web.dns.podman`.
    DOMAIN_NAME: Text = key("domainName");
    /// Marks the network as having no access to the outside. For a container that is only in such networks, no queries
    /// are forwarded to the servers in the host's `/etc/resolv.conf`.
    INTERNAL: Flag = key("internal").only_cnm().off_value(Off).safety(Restricts)
        .default(Described("[depends on the preceding plugin](../../dns.md#internal-networks)"));
    /// With `vip`, an alias resolves to its [virtual address](../../services.md#virtual-addresses) instead of the
    /// addresses of its containers.
    ENDPOINT_MODE: Text = key("endpointMode").words(&["dnsrr", "vip"]).default(Word("dnsrr")).only_cnm()
        .option(Cluster(Word("dnsrr"))).option_names(&["endpoint_mode", "endpointMode"]).drivers(Drivers::All);
    /// In an overlay, a name that a container on this host has resolves
    /// [only to this host's containers](../../services.md#prefer-this-host), even if they are not ready.
    PREFER_LOCAL: Flag = key("preferLocal").default(Off).only_cnm().option(Host).drivers(Drivers::Overlay);
}
