//! What cnm needs the administrator's permission for in other programs' firewalls, and the commands that decide it.

use std::path::Path;

use model::KernelError;
use system::message::quote;

use crate::foreign::settings::{FILE, FirewallSettings};

/// Accept rules that cnm adds only if the host's settings ask for them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// All accept rules in an nftables table like `inet filter`: `allowedTables`.
    Table(String),
    /// The rules for new connections to containers: `acceptPublishedPorts`.
    PublishedPorts,
}

impl Permission {
    /// Whether an administrator who grants this permission also means `other`. A table like `ip filter` implies
    /// `ip6 filter` and published ports, but no table with another name, which may be a VPN's kill switch.
    pub(crate) fn implies(&self, other: &Self) -> bool {
        match (self, other) {
            (_, Self::PublishedPorts) => true,
            (Self::PublishedPorts, Self::Table(_)) => false,
            (Self::Table(own), Self::Table(other)) => own.split(' ').skip(1).eq(other.split(' ').skip(1)),
        }
    }
}

/// The administrator's decision about a [`Permission`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// cnm adds the rules.
    Grant,
    /// cnm adds no rules.
    Deny,
}

/// The program that applies changed settings to the running containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applier {
    /// `cnm repair`.
    Repair,
    /// cnm's pod on a Kubernetes node, which notices the change by itself.
    Pod,
}

/// Returns the remedy that grants `permissions`. It says what it opens, and ends with its command.
///
/// The command replaces the whole file. So if other chains have commands, too, it outdates these.
pub(crate) fn to_remedy(
    permissions: &[Permission],
    has_other_chains: bool,
    applier: Applier,
) -> Result<String, KernelError> {
    let mut effect = describe_effect(permissions)?;
    if has_other_chains {
        effect += " (run only one such command; `cnm status` then prints the next one)";
    }
    let command = command_to_decide(permissions, Decision::Grant)?;
    Ok(match applier {
        Applier::Repair => format!("to {effect}, run: {command} && cnm repair"),
        Applier::Pod => {
            format!("to {effect}, change the chart's value `firewall` for all nodes, or run on this node: {command}")
        }
    })
}

fn describe_effect(permissions: &[Permission]) -> Result<String, KernelError> {
    const OPEN_PORTS: &str =
        "open published ports, and routed or unprotected networks, to every client that no rule of yours refuses";

    let tables = Vec::from_iter(permissions.iter().filter_map(|permission| match permission {
        Permission::Table(table) => Some(format!("table {table}")),
        Permission::PublishedPorts => None,
    }));
    if tables.is_empty() {
        return Ok(OPEN_PORTS.into());
    }
    let let_out = format!("let containers out through {}, even past a VPN's kill switch", tables.join(" and "));
    let keeps_ports_closed = FirewallSettings::read()?.accepts_published == Some(false);
    Ok(if keeps_ports_closed { let_out } else { format!("{let_out}, and to {OPEN_PORTS}") })
}

/// Returns the shell command that writes a `decision` into the host's settings, and keeps their other values.
pub(crate) fn command_to_decide(permissions: &[Permission], decision: Decision) -> Result<String, KernelError> {
    let mut settings = FirewallSettings::read_file(FILE)?;
    for permission in permissions {
        settings.decide(permission, decision);
    }

    let write = format!("echo {} >{FILE}", quote(&settings.to_json().to_string()));
    Ok(match Path::new(FILE).parent() {
        Some(directory) if !directory.is_dir() => format!("mkdir -p {} && {write}", directory.display()),
        _ => write,
    })
}

impl FirewallSettings {
    fn decide(&mut self, permission: &Permission, decision: Decision) {
        let Permission::Table(table) = permission else {
            self.accepts_published = Some(decision == Decision::Grant);
            return;
        };
        self.allowed_tables.retain(|allowed| allowed != table);
        self.forbidden_tables.retain(|forbidden| forbidden != table);
        match decision {
            Decision::Grant => self.allowed_tables.push(table.clone()),
            Decision::Deny => self.forbidden_tables.push(table.clone()),
        }
    }
}
