//! Tests of the firewall with the real kernel, in new network namespaces. They need root, nft, iptables, ip, ping,
//! conntrack, busctl, firewalld and the reference plugins (`apt-get install nftables iptables iproute2 iputils-ping
//! conntrack systemd firewalld containernetworking-plugins`).

mod namespace;

mod backends;
mod concurrency;
mod conditions;
mod connections;
mod foreign;
mod gateway_modes;
mod ingress;
mod iptables;
mod iptables_variants;
mod layout;
mod networks;
mod nftables;
mod outbound;
mod overlays;
mod ports;
mod reference;
mod traffic;
mod vxlan;
