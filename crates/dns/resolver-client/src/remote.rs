//! Lets the daemon `overlay-agent` read and write the files from which cnm's DNS server learns the containers' names.
//! The agent reads the names of this host's (local) containers, and writes the names of other hosts' (remote)
//! containers.
//!
//! A network's local containers are listed in its [`NetworkFile`](crate::NetworkFile). Its remote containers are listed
//! in one file for each *block* of 256 addresses, so that a change rewrites few lines, however many containers a host
//! has. These files need no lock, because only `overlay-agent` writes them.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::KernelError;

use crate::container_line::{Container, REMOTE_PREFIX, RemoteEntry, host_of, split_id};
use crate::directory::{Directory, file_name, list, read, remove_with};

/// The lines of one file, by their [`key`].
type Lines = BTreeMap<String, String>;

impl Directory {
    /// Returns a network's local containers, by address.
    pub fn local_containers(&self, network: &str) -> Result<BTreeMap<IpAddr, Container>, KernelError> {
        Ok(self.network_file(network)?.map(|file| file.local_containers()).unwrap_or_default())
    }

    /// Returns a network's containers on all hosts.
    pub fn containers(&self, network: &str) -> Result<Vec<Container>, KernelError> {
        let mut containers: Vec<Container> = self.network_file(network)?.unwrap_or_default().containers().collect();
        containers.extend(self.remote_lines(network)?.lines().map(Container::parse));
        Ok(containers)
    }

    /// Replaces the DNS entries of a network's remote containers with `entries`.
    ///
    /// Just after a restart, `overlay-agent` does not know all remote containers yet, so `entries` may be incomplete.
    /// To preserve a host's old entries, the caller makes `keeps_old_entries` return true for that host's tunnel
    /// address. The host's new entries are then added to the old ones.
    pub fn set_remote(
        &self,
        network: &str,
        entries: &[RemoteEntry],
        keeps_old_entries: impl Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError> {
        let mut files = BTreeMap::new();
        for file in self.remote_files(network)? {
            files.insert(file, self.read_remote_file(network, file)?);
        }

        let mut blocks: BTreeMap<IpAddr, Lines> = BTreeMap::new();
        for (key, line) in files.values().flatten() {
            if host_of(line).is_some_and(&keeps_old_entries)
                && let Some(block) = block_of(&Container::parse(line).addresses)
            {
                blocks.entry(block).or_default().insert(key.clone(), line.clone());
            }
        }
        for (block, lines) in group_by_block(entries) {
            blocks.entry(block).or_default().extend(lines);
        }

        self.save_former_names(network, list_removed(&files, &blocks));

        for (block, lines) in &blocks {
            if files.get(block) != Some(lines) {
                self.write_remote_file(network, *block, &format_entries(lines))?;
            }
        }
        // Delete files last, so that the name of a container that has moved resolves at all times.
        for file in files.keys().filter(|file| !blocks.contains_key(file)) {
            self.write_remote_file(network, *file, "")?;
        }
        Ok(())
    }

    /// Removes the remote containers `old` from a network, and adds the remote containers `new`.
    pub fn change_remote(&self, network: &str, old: &[RemoteEntry], new: &[RemoteEntry]) -> Result<(), KernelError> {
        let old = group_by_block(old);
        let new = group_by_block(new);
        self.save_former_names(network, list_removed(&old, &new));
        // First write the files that gain entries, then the files that only lose entries. If a container has moved to
        // another host, its name then resolves at all times.
        let none = Lines::new();
        for block in new.keys().chain(old.keys().filter(|block| !new.contains_key(block))) {
            let text = read(&self.remote_path(network, *block))?.unwrap_or_default();
            let text = replace_lines(&text, old.get(block).unwrap_or(&none), new.get(block).unwrap_or(&none));
            self.write_remote_file(network, *block, &text)?;
        }
        Ok(())
    }

    /// Removes the remote containers of all networks that are not in `networks`.
    pub fn remove_remote_except<'a>(&self, networks: impl IntoIterator<Item = &'a str>) -> Result<(), KernelError> {
        let keep: Vec<String> = networks.into_iter().map(file_name).collect();
        for name in list(&self.hosts())? {
            if !keep.contains(&name) {
                remove_with(|path| fs::remove_dir_all(path), &self.hosts_of(&name))?;
                self.remove_unused_former_names(&name)?;
            }
        }
        Ok(())
    }

    fn read_remote_file(&self, network: &str, file: IpAddr) -> Result<Lines, KernelError> {
        let text = read(&self.remote_path(network, file))?.unwrap_or_default();
        Ok(text.lines().filter_map(|line| Some((key(line)?, line.to_owned()))).collect())
    }
}

/// Returns the first address of the block whose file lists a container with these addresses. IPv4 comes first.
fn block_of(addresses: &[IpAddr]) -> Option<IpAddr> {
    Some(match addresses.iter().min()? {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & !0xff).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !0xff).into(),
    })
}

/// Returns the lines of the valid `entries`, by block.
fn group_by_block(entries: &[RemoteEntry]) -> BTreeMap<IpAddr, Lines> {
    let mut blocks: BTreeMap<IpAddr, Lines> = BTreeMap::new();
    for entry in entries {
        if let Some((block, (key, line))) = block_of(&entry.addresses).zip(format_entry(entry)) {
            blocks.entry(block).or_default().insert(key, line);
        }
    }
    blocks
}

/// Returns the containers that only the `old` blocks have.
fn list_removed(old: &BTreeMap<IpAddr, Lines>, new: &BTreeMap<IpAddr, Lines>) -> impl Iterator<Item = Container> {
    old.iter().flat_map(|(block, lines)| {
        let kept = new.get(block);
        let removed = lines.iter().filter(move |(key, _)| kept.is_none_or(|kept| !kept.contains_key(*key)));
        removed.map(|(_, line)| Container::parse(line))
    })
}

/// Returns the content of a file without the lines `old`, and with the lines `new`.
fn replace_lines(text: &str, old: &Lines, new: &Lines) -> String {
    let ids = Vec::from_iter(old.keys().chain(new.keys()).map(|key| split_id(key).0));
    let is_replaced = |line: &str| {
        // Compare the id first, because parsing all lines would take most of the time.
        ids.iter().any(|id| line.starts_with(id))
            && key(line).is_some_and(|key| old.contains_key(&key) || new.contains_key(&key))
    };

    let added = format_entries(new);
    let mut result = String::with_capacity(text.len() + added.len());
    for line in text.lines().filter(|line| line.starts_with(REMOTE_PREFIX) && !is_replaced(line)) {
        result.extend([line, "\n"]);
    }
    result + &added
}

fn format_entries(lines: &Lines) -> String {
    lines.values().flat_map(|line| [line, "\n"]).collect()
}

/// Returns the key and the line of a remote container, or `None` if the entry is invalid.
fn format_entry(entry: &RemoteEntry) -> Option<(String, String)> {
    let line = entry.line()?;
    Some((key(&line)?, line))
}

/// Returns what identifies a line among the lines of a file: `ID IPV4 IPV6`, without the suffixes of `ID`. The id alone
/// is not unique, because a container has one line per interface.
fn key(line: &str) -> Option<String> {
    let (id, _, fields) = split_id(line);
    let (addresses, _) = fields.rsplit_once(' ')?;
    Some([id, addresses].join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::in_new_directory;

    const HOSTS: [&str; 2] = ["192.0.2.2", "fd00:2::3"];

    fn entry(host: usize, id: &str, address: &str, name: &str) -> RemoteEntry {
        RemoteEntry {
            host: HOSTS[host].parse().unwrap(),
            round_trip: std::time::Duration::ZERO,
            id: id.into(),
            addresses: vec![address.parse().unwrap()],
            names: vec![name.into()],
            readiness: model::Readiness::Ready,
        }
    }

    fn lines(directory: &Directory) -> Vec<String> {
        let mut lines: Vec<String> = directory.remote_lines("web").unwrap().lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    #[test]
    fn a_restarted_agent_does_not_keep_a_containers_old_readiness() {
        in_new_directory(|directory| {
            let ready = entry(0, "one", "10.1.2.2", "a");
            let paused = RemoteEntry { readiness: model::Readiness::Paused, ..ready.clone() };
            directory.set_remote("web", &[ready], |_| false).unwrap();
            directory.set_remote("web", &[paused], |_| true).unwrap();
            assert_eq!(lines(directory), ["@192.0.2.2/one!paused 10.1.2.2  a"]);
        });
    }

    #[test]
    fn changed_containers_replace_their_earlier_lines() {
        in_new_directory(|directory| {
            let first =
                [entry(0, "one", "10.1.2.2", "a"), entry(0, "one", "10.1.2.3", "a"), entry(1, "two", "fd00::2", "b")];
            directory.set_remote("web", &first, |_| false).unwrap();
            assert_eq!(
                lines(directory),
                ["@192.0.2.2/one 10.1.2.2  a", "@192.0.2.2/one 10.1.2.3  a", "@fd00:2::3/two  fd00::2 b"]
            );
            // One interface gets another name, and the other container moves.
            let new = [entry(0, "one", "10.1.2.2", "c"), entry(0, "two", "fd00::2", "b")];
            directory.change_remote("web", &[first[0].clone(), first[2].clone()], &new).unwrap();
            assert_eq!(
                lines(directory),
                ["@192.0.2.2/one 10.1.2.2  c", "@192.0.2.2/one 10.1.2.3  a", "@192.0.2.2/two  fd00::2 b"]
            );
            assert_eq!(directory.remote_files("web").unwrap().len(), 2);
            directory.change_remote("web", &[first[1].clone(), new[0].clone(), new[1].clone()], &[]).unwrap();
            assert_eq!(lines(directory), [""; 0]);
        });
    }

    #[test]
    fn a_change_keeps_a_container_whose_id_has_the_same_beginning_and_drops_empty_lines() {
        let lines = |entries: &[RemoteEntry]| Lines::from_iter(entries.iter().filter_map(format_entry));
        let ready = entry(0, "one", "10.1.2.2", "a");
        let paused = RemoteEntry { readiness: model::Readiness::Paused, ..ready.clone() };
        let text = "@192.0.2.2/one+900 10.1.2.2  a\n\n@192.0.2.2/one2 10.1.2.2  b";
        assert_eq!(
            replace_lines(text, &lines(&[ready]), &lines(&[paused])),
            "@192.0.2.2/one2 10.1.2.2  b\n@192.0.2.2/one!paused 10.1.2.2  a\n"
        );
    }

    #[test]
    fn all_containers_of_a_host_are_replaced_unless_they_must_be_kept() {
        in_new_directory(|directory| {
            let first = [entry(0, "one", "10.1.2.2", "a"), entry(1, "two", "10.1.3.2", "b")];
            directory.set_remote("web", &first, |_| false).unwrap();
            let new = [entry(1, "three", "10.1.3.3", "c")];
            directory.set_remote("web", &new, |host| host == new[0].host).unwrap();
            assert_eq!(lines(directory), ["@fd00:2::3/three 10.1.3.3  c", "@fd00:2::3/two 10.1.3.2  b"]);
            assert_eq!(["a", "b"].map(|name| directory.has_former_name("web", name).unwrap()), [true, false]);
            directory.remove_remote_except(["web"]).unwrap();
            assert_eq!(lines(directory).len(), 2);
            directory.remove_remote_except(["other"]).unwrap();
            assert_eq!(list(&directory.hosts()).unwrap(), [""; 0]);
            assert!(!directory.has_former_name("web", "a").unwrap());
        });
    }
}
