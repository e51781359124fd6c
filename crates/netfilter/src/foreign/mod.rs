//! Lets the packets of containers through other programs' firewalls: iptables, other nftables tables, and firewalld.
//!
//! A forwarded packet passes every base chain of the forward hook, and each one can drop it. So an `accept` in cnm's
//! table is not enough, and cnm adds *accept rules* to the other programs' chains. These rules take effect just before
//! a chain's catch-all drop rule or, if it has none, its policy ([`chain_default`]).
//!
//! cnm remembers which subnets need accept rules by creating empty chains in `inet cnm`, with names like
//! `accept-cni0-10.1.2.0/24` ([`records`]).
//!
//! For example, a client connects to the published port 8080 of container 10.1.2.3 on the bridge `cni0`. Its first
//! packet takes the following path. The chains of steps 2 to 4 usually have the same priority, so their order is not
//! fixed.
//!
//! 1. `publish-prerouting` in `inet cnm` changes the destination to 10.1.2.3:80 (DNAT).
//! 2. cnm's forward chains drop what the network forbids: `firewall-forward` (which calls the administrator's rules in
//!    the chain `admin`), `isolate-forward`, `gateway-mode-forward`, `ingress-policy-forward`, `overlays-forward` and
//!    `ingress-addresses-forward`.
//! 3. In the chain `FORWARD` of iptables, the packet passes these rules:
//!    - `CNI-FORWARD` calls `CNI-ADMIN`, then `CNM-<hash>`. The latter accepts packets from the subnet and established
//!      connections to it ([`iptables_accept`]), so it does not match the client's first packet.
//!    - The administrator's rules, such as bans of certain clients, can drop the packet.
//!    - `CNM-INBOUND` calls `CNM-IN-<hash>`, which accepts the packet with `--ctstate DNAT` ([`iptables_inbound`]). cnm
//!      omits this rule if `acceptPublishedPorts` is false, or if that key is unset and ufw is active.
//!    - If no rule has decided yet, the catch-all rule or the policy applies, for example `DROP`.
//! 4. In any other nftables chain that drops by default, the packet passes the administrator's rules, and then cnm's
//!    three accept rules: for outgoing packets, responses and published ports ([`other_tables`]). cnm adds no rules to
//!    a VPN's kill switch, or to the tables in the setting `forbiddenTables`.
//! 5. firewalld treats the packet according to its zones. cnm adds no rules to firewalld, but puts the subnet into a
//!    zone, `trusted` by default ([`zones`]).
//!
//! [`backends`] runs ADD, CHECK and DEL of the plugin `firewall`. [`default_drop`] lists the chains that drop by
//! default, for `cnm status` and `cnm upgrade`.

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
