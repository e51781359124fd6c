//! The nftables tables that lead DNS queries to `cnm-resolver`, and that translate virtual addresses.

mod dns_redirection;
mod gateway_dns;
pub mod service_table;

pub use dns_redirection::{
    DnsMethod, DnsRedirection, DnsTargets, PASSED_QUERY_MARK, PASSED_QUERY_SOURCE, tcp_socket_address,
};
pub use gateway_dns::{GatewayClients, GatewayRedirection};

/// The names of the tables that are inside of sandboxes.
pub const SANDBOX_TABLES: [&str; 2] = [dns_redirection::TABLE.name, service_table::TABLE.name];
