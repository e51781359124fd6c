//! Runs `iptables-save` and `iptables-restore`.
//!
//! iptables has two variants with separate rules: `iptables-nft` uses nf_tables, and `iptables-legacy` uses an older
//! kernel interface. A host can have rules in both. cnm creates rules in the variant that the host's `iptables` command
//! uses, and deletes rules from both variants.

use std::io::ErrorKind;
use std::path::PathBuf;

use model::{Family, KernelError};

use system::programs;
use system::user_namespace::is_in_user_namespace;

/// The maximum number of attempts to change the rules. An attempt can fail if another program has changed the rules
/// after they were read.
const ATTEMPTS: usize = 3;

/// Which set of iptables binaries to run: `iptables-nft`, `iptables-legacy`, or plain `iptables`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    /// The host's `iptables`, if its variant is unknown, for example because it is a wrapper script.
    Default,
    Nft,
    Legacy,
}

/// The `-save` and `-restore` binaries of one iptables variant and one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) variant: Variant,
    pub(crate) family: Family,
}

impl Program {
    /// Returns the variant that the host's `iptables` or `ip6tables` command uses.
    pub(crate) fn default(family: Family) -> Self {
        let host_default = Self { variant: Variant::Default, family };
        let file = host_default.find("restore").ok().and_then(|path| path.canonicalize().ok());
        // `iptables-restore` is normally a symlink to a multi-call binary, whose name shows the variant. Any other file
        // may be a wrapper script. The variant is then unknown, so cnm runs the plain `iptables-save` and
        // `iptables-restore`.
        let variant = match file.as_ref().and_then(|file| file.file_name()?.to_str()) {
            Some("xtables-nft-multi") => Variant::Nft,
            Some("xtables-legacy-multi") => Variant::Legacy,
            _ => Variant::Default,
        };
        Self { variant, family }
    }

    /// Finds the binary for `command`, which is `save` or `restore`. An example is `ip6tables-nft-save`.
    fn find(self, command: &str) -> Result<PathBuf, KernelError> {
        let family = if self.family.is_v6() { "ip6tables" } else { "iptables" };
        let suffix = match self.variant {
            Variant::Default => "",
            Variant::Nft => "-nft",
            Variant::Legacy => "-legacy",
        };
        programs::find(&format!("{family}{suffix}-{command}"), "iptables")
    }

    /// Returns the rules of one table or of all tables, as `iptables-save` prints them.
    ///
    /// For the legacy variant, returns an empty string in two cases:
    ///
    /// - None of the `tables` exists. `iptables-legacy-save` is not run then, because listing a table would create it.
    /// - The legacy binaries are not installed. Without them, neither cnm nor the reference plugins can have written
    ///   legacy rules.
    pub(crate) fn save(self, tables: &[&str]) -> Result<String, KernelError> {
        let is_legacy = self.variant == Variant::Legacy;
        if is_legacy && !list_legacy_tables(self.family)?.lines().any(|name| tables.contains(&name)) {
            return Ok(String::new());
        }
        let program = match self.find("save") {
            Err(error) if is_legacy && !error.is_temporary() => return Ok(String::new()),
            found => found?,
        };
        // `-t` takes only one table, so list all tables if several are wanted.
        match tables {
            [table] => programs::run(&program, &["-t", table], ""),
            _ => programs::run(&program, &[], ""),
        }
    }

    /// Reads the rules, lets `plan` write a script for `iptables-restore`, and runs the script unless it is empty.
    /// After a failure, reads and plans again.
    pub(crate) fn change(
        self,
        tables: &[&str],
        plan: &mut dyn FnMut(&str) -> Result<String, KernelError>,
    ) -> Result<(), KernelError> {
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            let script = plan(&self.save(tables)?)?;
            if script.is_empty() {
                return Ok(());
            }
            result = programs::run(&self.find("restore")?, &["--noflush", "--wait=10"], &script).map(drop);
            match &mut result {
                Ok(()) => break,
                // Do not retry: `iptables-restore` has already waited 10 seconds for the lock.
                Err(error) if error.message.contains("xtables lock") => {
                    error.message.push_str("; see who holds the lock with: fuser -v /run/xtables.lock");
                    break;
                }
                Err(_) => {}
            }
        }
        result
    }
}

/// Returns the iptables variants that may hold rules of cnm or the reference plugins:
///
/// - `iptables-legacy`, for each address family in which the legacy table `table` exists.
/// - `iptables-nft`, for each address family in `found_in_nft`, in which the caller has found a relevant table, chain
///   or rule.
pub(crate) fn candidate_variants(found_in_nft: &[Family], table: &str) -> Result<Vec<Program>, KernelError> {
    let mut programs = Vec::new();
    for family in Family::BOTH {
        if found_in_nft.contains(&family) {
            programs.push(Program { variant: Variant::Nft, family });
        }
        if has_legacy_table(family, table)? {
            programs.push(Program { variant: Variant::Legacy, family });
        }
    }
    Ok(programs)
}

/// Whether `iptables-legacy` has a table.
pub(crate) fn has_legacy_table(family: Family, table: &str) -> Result<bool, KernelError> {
    Ok(list_legacy_tables(family)?.lines().any(|name| name == table))
}

/// Returns the names of the tables of `iptables-legacy`, one in each line.
pub fn list_legacy_tables(family: Family) -> Result<String, KernelError> {
    // /proc/net would show the network namespace of the main thread, not of this thread.
    let file = format!("/proc/thread-self/net/{}", if family.is_v6() { "ip6_tables_names" } else { "ip_tables_names" });
    match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        // The file belongs to the host's root if a rootless runtime has created its network namespace before it has
        // mapped the user ids. `iptables-legacy-save` cannot read the file there either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && is_in_user_namespace() => Ok(String::new()),
        result => result.map_err(|error| KernelError::io(format!("read {file}"), &error)),
    }
}

/// Checks that the host has `iptables` or `ip6tables`.
pub(crate) fn check(family: Family) -> Result<(), KernelError> {
    Program { variant: Variant::Default, family }.find("restore").map(drop)
}
