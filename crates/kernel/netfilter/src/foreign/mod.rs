//! Lets the packets of containers through *foreign* firewalls, which other programs manage: iptables, other nftables
//! tables, and firewalld.
//!
//! A forwarded packet passes every base chain of the forward hook, and each one can drop it. So an `accept` in cnm's
//! own table, `inet cnm`, is not enough, and cnm adds *accept rules* to the other programs' chains.
//!
//! A chain *drops by default* if it has a catch-all drop rule or the policy `drop`. cnm's accept rules take effect just
//! before the catch-all rule or the policy, so the administrator's more specific rules still decide first. The module
//! [`chain_default`] finds that position.
//!
//! cnm marks in the kernel which subnets need accept rules (see [`marker_chains`]).
//!
//! The administrator controls the accept rules with settings in `/etc/cni/cnm-firewall.json`, such as:
//!
//! - `allowedTables` lists the nftables tables that get accept rules. No other table gets any.
//! - `acceptPublishedPorts` says whether cnm opens published ports in other firewalls. By default, cnm opens them in
//!   an allowed table, and in iptables only beside Docker. A network can override this setting.
//! - `forbiddenTables` keeps cnm out of iptables, too, and says that an nftables table is closed on purpose.
//!
//! # Example: the path of a packet
//!
//! A client connects to the host's port 8080, which is published for port 80 of the container 10.1.2.3 on the bridge
//! `cni0`. The client's first packet takes the following path. The chains of steps 2 to 4 usually have the same
//! priority, so their order is not fixed.
//!
//! 1. The chain `publish-prerouting` in `inet cnm` changes the destination to 10.1.2.3:80 (DNAT).
//! 2. cnm's forward chains drop the packet if the network's settings forbid it. These chains are `firewall-forward`,
//!    `isolate-forward`, `ingress-policy-forward`, `overlays-forward` and `ingress-addresses-forward`.
//!    `firewall-forward` also jumps to the chain `admin`, which holds the administrator's rules.
//! 3. In the chain `FORWARD` of iptables, the packet passes these rules:
//!    - A jump to `CNI-FORWARD`, which jumps to the administrator's chain `CNI-ADMIN` and then to the subnet's chain
//!      `CNM-<hash>` (see [`subnet_chain`]). The subnet's chain accepts only packets from the subnet and established
//!      connections to it, so it does not match the client's first packet.
//!    - The administrator's rules in `FORWARD`, such as bans of certain clients. They can drop the packet.
//!    - A jump to `CNM-INBOUND`, which jumps to `CNM-IN-<hash>` (see [`iptables_inbound`]). There, a rule with
//!      `--ctstate DNAT` accepts the packet. That rule exists only if cnm opens published ports (see above).
//!    - The catch-all rule or the policy, for example `DROP`, if no earlier rule has decided.
//! 4. In any other nftables chain that drops by default, the packet first passes the administrator's rules. If the
//!    table is in `allowedTables`, the packet then reaches cnm's three accept rules, which match outgoing packets,
//!    responses and published ports (see [`other_tables`]).
//! 5. firewalld treats the packet according to its zones. cnm adds no rules to firewalld, but puts the subnet into a
//!    zone, which is `trusted` by default (see [`zones`]).
//!
//! # Entry points
//!
//! [`backends`] runs ADD, CHECK and DEL of the plugin `firewall`. [`default_drop`] lists the chains that drop by
//! default, for `cnm status` and `cnm upgrade`. [`refusal`] classifies the rule that has dropped a traced packet.

mod admin_jump;
pub(crate) mod backends;
pub(crate) mod chain_default;
pub mod commands;
pub(crate) mod default_drop;
pub(crate) mod firewalld;
pub(crate) mod forward_accept;
pub(crate) mod iptables_accept;
pub(crate) mod iptables_inbound;
pub(crate) mod iptables_legacy;
pub(crate) mod iptables_standby;
pub(crate) mod kube_proxy;
pub(crate) mod marker_chains;
pub(crate) mod other_tables;
pub mod refusal;
pub mod settings;
pub(crate) mod subnet_chain;
pub(crate) mod zones;
