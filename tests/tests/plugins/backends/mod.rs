//! The firewall's behaviour, written once and tested with real traffic for nftables, iptables and mixtures of them.

mod own;
