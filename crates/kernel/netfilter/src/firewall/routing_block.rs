//! The *routing block*: keeps a host on which cnm has enabled IP forwarding from routing between its own interfaces.
//!
//! Each address family has its own table, which outlives all networks. Other programs flush the firewall, so a file in
//! `/run` records the blocked interfaces. Like the sysctl, that file lasts until the next boot.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use itertools::Itertools;
use model::{BlockedInterfaces, Family, KernelError};
use nf_tables::definition::{Chain, ROUTING_BLOCK_TABLE, set};
use nf_tables::private_table::{self, PrivateTable, Rewrite};
use nf_tables::wire::DataType::Ifname;
use nf_tables::wire::{Element, Hook, HookPoint, Key, MAX_STEPS, Request, Rule, Selector, Set, Table, Verdict};
use system::file::{self, Access, Durability};
use system::user_namespace::{netns_inode, run_path};

use super::host::HostFirewall;
use crate::foreign::settings::{FILE, FirewallSettings, ROUTE_BETWEEN_INTERFACES};
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::has_legacy_table;
use crate::iptables::tables::NAT;

const DIRECTORY: &str = "/run/cnm-forwarding";
const CHAIN: &str = "forward";

static SETS4: [Set; 3] = define_sets(Family::V4);
static SETS6: [Set; 3] = define_sets(Family::V6);

/// Returns the sets of one family's table, for the fields of [`BlockedInterfaces`].
const fn define_sets(family: Family) -> [Set; 3] {
    [
        Set { table: table(family), ..set("inputs", &[Ifname]) },
        Set { table: table(family), ..set("outputs", &[Ifname]) },
        Set { table: table(family), ..set("bridges", &[Ifname, Ifname]) },
    ]
}

const fn table(family: Family) -> Table {
    nft_table(family, ROUTING_BLOCK_TABLE)
}

impl HostFirewall {
    /// Records the interfaces of a new routing block, and creates its table.
    pub(super) fn create_routing_block(
        &mut self,
        family: Family,
        mut interfaces: BlockedInterfaces,
    ) -> Result<(), KernelError> {
        // An interface may forward because a concurrent or killed call has enabled that, after it has recorded it.
        interfaces.inputs.extend(read_record(family)?.unwrap_or_default().inputs);
        write_record(family, &interfaces)?;
        if FirewallSettings::read()?.routes_between_interfaces {
            return Ok(());
        }
        self.write_routing_block(family, &interfaces)
    }

    /// Creates a recorded routing block's table again if its chain is missing. It is cheap enough for every ADD.
    pub(super) fn restore_deleted_routing_block(&mut self, family: Family) -> Result<(), KernelError> {
        let Some(interfaces) = read_record(family)? else { return Ok(()) };
        let Some(nft) = self.nft()? else { return Ok(()) };
        let chain = nft.ask(&[Request::Chain(table(family), CHAIN)])?.replies[0].chain();
        if chain.is_some_and(|chain| chain.use_count > 0) || FirewallSettings::read()?.routes_between_interfaces {
            return Ok(());
        }
        self.write_routing_block(family, &interfaces)
    }

    /// Whether the table of the routing block is as its record and the host's settings say.
    pub fn is_routing_block_intact(&mut self, family: Family) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(true) };
        match Self::blocked_interfaces(family)? {
            Some(interfaces) => describe(family, &interfaces).is_intact(nft),
            None => Ok(!nft.ask(&[Request::Table(table(family))])?.replies[0].exists() || is_run_read_only()),
        }
    }

    /// Restores the table of the routing block. Deletes it if the host's settings lift the block, or if a saved ruleset
    /// has brought it back after a boot. Returns whether the block is in force.
    pub fn repair_routing_block(&mut self, family: Family) -> Result<bool, KernelError> {
        let interfaces = Self::blocked_interfaces(family)?;
        match &interfaces {
            Some(interfaces) => self.write_routing_block(family, interfaces)?,
            None => _ = private_table::delete(self.required_nft()?, table(family))?,
        }
        Ok(interfaces.is_some())
    }

    /// Returns the interfaces of the routing block, or `None` if no block is in force.
    pub fn blocked_interfaces(family: Family) -> Result<Option<BlockedInterfaces>, KernelError> {
        match read_record(family)? {
            Some(_) if FirewallSettings::read()?.routes_between_interfaces => Ok(None),
            interfaces => Ok(interfaces),
        }
    }

    /// Returns the remedy for a connection that the routing block drops.
    #[must_use]
    pub fn advise_routing() -> String {
        format!("to let the host route, set \"{ROUTE_BETWEEN_INTERFACES}\": true in {FILE}, and run `cnm repair`")
    }

    /// Deletes the routing block with its record.
    pub fn delete_routing_block(&mut self, family: Family) -> Result<(), KernelError> {
        let path = record_path(family)?;
        file::remove(&path).map_err(|error| KernelError::io(format!("delete {}", path.display()), &error))?;
        // Ignore the error: the directory may have the other family's record.
        let _ = fs::remove_dir(run_path(DIRECTORY));
        if let Some(nft) = self.nft()? {
            private_table::delete(nft, table(family))?;
        }
        Ok(())
    }

    /// Whether a chain may redirect other machines' connections (DNAT), which then need IP forwarding.
    pub fn may_redirect_connections(&mut self) -> Result<bool, KernelError> {
        if has_legacy_table(Family::V4, NAT)? || has_legacy_table(Family::V6, NAT)? {
            return Ok(true);
        }
        let Some(nft) = self.nft()? else { return Ok(false) };
        let hook = Hook::nat(HookPoint::Prerouting, 0);
        Ok(nft.chains(None)?.iter().any(|chain| chain.has_hook(hook) && chain.state.use_count > 0))
    }

    fn write_routing_block(&mut self, family: Family, interfaces: &BlockedInterfaces) -> Result<(), KernelError> {
        let Some(nft) = self.nft()? else { return Ok(()) };
        let table = describe(family, interfaces);
        if interfaces.inputs.len() + interfaces.outputs.len() > MAX_STEPS {
            return table.restore(nft, Rewrite::Damaged);
        }
        // The generation keeps two concurrent calls from adding the rules twice.
        nft.transact(|nft| Ok((Some(nft.generation()?), table.plan(nft, Rewrite::Damaged)?.begin(nft)?)))
    }
}

fn describe(family: Family, interfaces: &BlockedInterfaces) -> PrivateTable {
    let [inputs, outputs, bridges] = if family.is_v6() { &SETS6 } else { &SETS4 };
    let key = |name: &str| Key::default().ifname(name);
    let mut elements = Vec::from_iter(interfaces.inputs.iter().map(|name| Element::new(inputs, key(name))));
    elements.extend(interfaces.outputs.iter().map(|name| Element::new(outputs, key(name))));
    elements.extend(interfaces.bridges.iter().map(|name| Element::new(bridges, key(name).ifname(name))));

    let bridged = Rule::default().lookup(&[Selector::IIFNAME, Selector::OIFNAME], bridges);
    let between = Rule::default().lookup(&[Selector::IIFNAME], inputs).lookup(&[Selector::OIFNAME], outputs);
    let rules = vec![
        Rule::default().established().verdict(Verdict::Accept).comment("skip established connections"),
        Rule::default().redirected().verdict(Verdict::Accept).comment("skip redirected connections"),
        bridged.verdict(Verdict::Accept).comment("skip the frames that a bridge forwards"),
        between.verdict(Verdict::Drop).comment(&format!("the host is no router without {ROUTE_BETWEEN_INTERFACES}")),
    ];
    PrivateTable {
        table: table(family),
        comment: "keeps the host from routing between its own interfaces; made by cnm",
        sets: vec![inputs, outputs, bridges],
        elements: Some(elements),
        chains: vec![Chain { table: table(family), name: CHAIN.into(), hook: Some(Hook::FORWARD), rules }],
        is_whole: true,
    }
}

/// Returns the path of a family's record. It has the network namespace's inode, because namespaces may share `/run`.
fn record_path(family: Family) -> Result<PathBuf, KernelError> {
    let version = if family.is_v6() { 6 } else { 4 };
    Ok(run_path(DIRECTORY).join(format!("{}-ipv{version}", netns_inode()?)))
}

/// Reads a record. It has three lines with interface names: the inputs, the outputs and the bridges.
fn read_record(family: Family) -> Result<Option<BlockedInterfaces>, KernelError> {
    let path = record_path(family)?;
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(KernelError::io(format!("read {}", path.display()), &error)),
    };
    // A damaged record must not keep containers from starting.
    let is_name = |word: &&str| word.len() < nix::libc::IFNAMSIZ;
    let mut lines = text.lines().map(|line| line.split_whitespace().filter(is_name).map(str::to_owned).collect());
    let mut next_line = || lines.next().unwrap_or_default();
    Ok(Some(BlockedInterfaces { inputs: next_line(), outputs: next_line(), bridges: next_line() }))
}

fn write_record(family: Family, interfaces: &BlockedInterfaces) -> Result<(), KernelError> {
    if is_run_read_only() {
        return Ok(());
    }
    let BlockedInterfaces { inputs, outputs, bridges } = interfaces;
    let lines = [inputs, outputs, bridges].map(|names| names.iter().join(" "));
    let path = record_path(family)?;
    let temporary = path.with_extension(std::process::id().to_string());
    file::replace(&path, &temporary, (lines.join("\n") + "\n").as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
}

/// Whether no record can be written. A table without a record is then no leftover.
fn is_run_read_only() -> bool {
    nix::unistd::access(Path::new("/run"), nix::unistd::AccessFlags::W_OK) == Err(nix::errno::Errno::EROFS)
}
