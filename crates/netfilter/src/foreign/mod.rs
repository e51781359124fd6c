//! Lets the packets of containers through other programs' firewalls: iptables, other nftables tables, and firewalld.
//!
//! A forwarded packet passes every base chain of the forward hook, and each one can drop it. So an `accept` in cnm's
//! table is not enough. cnm adds accept rules to the other chains, right before their [default](chain_default): the
//! catch-all drop rule, or the policy.
//!
//! For example, a client connects to the published port 8080 of container 10.1.2.3 on the bridge `cni0`. ADD has
//! created the empty chain `accept-cni0-10.1.2.0/24` in `inet cnm`, which [records] that the subnet needs accept rules.
//! The first packet takes this path. Steps 2 to 4 usually have the same priority, so their order is not fixed.
//!
//! 1. `publish-prerouting` in `inet cnm` changes the destination to 10.1.2.3:80 (DNAT).
//! 2. cnm's forward chains drop what the network forbids: `firewall-forward` (which calls the administrator's rules in
//!    the chain `admin`), `isolate-forward`, `gateway-mode-forward`, `ingress-policy-forward`, `overlays-forward` and
//!    `ingress-addresses-forward`.
//! 3. `FORWARD` of iptables has four parts:
//!    - `CNI-FORWARD` calls `CNI-ADMIN`, then `CNM-<hash>`, which accepts packets from the subnet and established
//!      connections to it ([`iptables_accept`]). The client's first packet is neither.
//!    - The host's explicit rules, such as bans, can drop the packet.
//!    - `CNM-INBOUND` calls `CNM-IN-<hash>`, which accepts it by `--ctstate DNAT` ([`iptables_inbound`]). This rule is
//!      omitted if `acceptPublishedPorts` is false, or if the key is unset and ufw is active.
//!    - The default, for example the policy `DROP`, applies to the rest.
//! 4. Any other nftables chain that drops by default has cnm's three accept rules (outgoing packets, responses,
//!    published ports) after its explicit rules ([`other_tables`]), unless its table is a VPN's kill switch or is
//!    listed in `forbiddenTables`.
//! 5. firewalld gets no rules. cnm adds the subnet to a zone instead, `trusted` by default ([`zones`]).
//!
//! [`backends`] runs ADD, CHECK and DEL of the plugin `firewall`. [`default_drop`] reports the chains that drop by
//! default, for STATUS and `cnm status`.

pub(crate) mod backends;
pub(crate) mod chain_default;
pub(crate) mod default_drop;
pub(crate) mod firewalld;
pub(crate) mod forward_accept;
pub(crate) mod iptables_accept;
pub(crate) mod iptables_inbound;
pub(crate) mod other_tables;
pub(crate) mod records;
pub(crate) mod zones;
