//! The index of a network's reservations: a cache that says which addresses are reserved, and for which containers.
//!
//! The index is a single file beside the network's directory, and saves the plugin from reading all reservation files
//! on each call.
//!
//! The index is used only while it matches the directory. After each change, the plugin sets the directory's
//! modification time, and writes the same timestamp into the index. If a later call finds that the two timestamps
//! differ, it rebuilds the index from the files. That happens after somebody else has added or removed a file (the
//! reference plugin, an administrator, a restored backup), or after the plugin was killed before it wrote the index.
//!
//! The timestamps do not reveal two kinds of changes:
//!
//! - Another program overwrites an existing reservation file.
//! - Another program ignores the directory's lock, and adds or removes a file while the plugin is running.
//!
//! So the plugin always reads an address's file before it reserves or releases the address.
//!
//! The index file consists of *pages* of 4 KiB. Page 0 is the header, and each other page is one bucket of the hash
//! table. A call reads only the pages that it needs. Reading the whole table would be slow: each CNI call is a new
//! process, so loading the table into fresh memory would cause many page faults. With 65,000 reservations, reading a
//! whole table of 280 KB took 0.3 ms.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::address::Address;
use crate::boot::{Boot, wall_clock};
use crate::file_system::{FileSystem, Stat};
use crate::reservation::Reservation;

/// The magic number of the index file. Change it whenever the format changes.
const MAGIC: u128 = u64::from_le_bytes(*b"cnmIPA\0\x02") as u128;

/// The key of the header's entry with the boot id.
const BOOT_ID: u128 = 0;
/// The header's entry that stands for [`Index::has_running_containers`].
const HAS_RUNNING_CONTAINERS: Entry = [1, 1];

/// The size of a page in the index file. A page has 127 entries and a checksum.
const PAGE_SIZE: usize = 4096;

/// An entry of the index's hash table, as `[key, value]`. There are two kinds:
///
/// - `[hash of a container id, address]` says that the address is reserved for the container.
/// - `[address / 128, bitmap]` says which of 128 consecutive addresses are reserved, with one bit for each address.
///
/// An entry with the value 0 counts as an empty slot.
type Entry = [u128; 2];

/// The first page of the index file. It stores the state of the reservation directory when the index was written, and
/// identifies the boot during which that happened.
///
/// A later process compares the header with the current values, and rebuilds the index if the directory has changed or
/// the host has rebooted. A reboot matters because it makes the containers' reservations stale.
struct Header {
    directory: Stat,
    boot_time: i64,
    boot_id: u128,
}

impl Header {
    /// Whether the index was written during an earlier boot than `boot`.
    fn is_before(&self, boot: &Boot) -> bool {
        boot.is_after(self.boot_id, self.boot_time, self.directory.modified)
    }
}

#[derive(Debug)]
pub(crate) struct Index<'a, F> {
    files: &'a F,
    /// The open index file. `None` if this process has rebuilt the index from the reservation files; all pages are then
    /// in memory.
    file: Option<File>,
    /// The pages of the hash table that are in memory, by page number. The header (page 0) is not included.
    pages: BTreeMap<u64, Vec<Entry>>,
    /// The number of pages in the hash table, without the header.
    page_count: u64,
    /// When the index was last rebuilt from the files, in nanoseconds since 1970.
    pub(crate) built_at: i64,
    /// The oldest modification time among the containers' reservation files, as of the last rebuild of the index, in
    /// nanoseconds since 1970. It shows whether any reservation may be older than the last boot.
    pub(crate) oldest_mtime: i64,
    /// Whether the index is known to have the addresses of all running containers. A rebuilt index may lack some,
    /// because their reservation files may have been deleted.
    pub(crate) has_running_containers: bool,
    /// Whether the index has changes that are not in its file yet.
    pub(crate) is_changed: bool,
    /// Whether the index may be wrong. A damaged index is not written, so that the next process rebuilds it.
    pub(crate) is_damaged: bool,
}

/// An index that was written before the last boot.
///
/// Reservations from before a boot are stale, and their files' timestamps normally show that. But if the clock went
/// back at boot, old files look new. The plugin then uses this index to recognise the stale reservations.
pub(crate) struct EarlierIndex<'a, F> {
    pub(crate) index: Index<'a, F>,
    /// Whether the reservation directory is as it was when the index was written.
    pub(crate) is_directory_unchanged: bool,
}

impl<'a, F: FileSystem> Index<'a, F> {
    /// Builds an index in memory. `reservations` has one pair for each reservation file: the address, and the file's
    /// content.
    pub(crate) fn new(files: &'a F, reservations: &[(Address, String)], oldest_mtime: i64) -> Self {
        // Plan about 16 reservations per page, which leaves room for later reservations.
        let page_count = (reservations.len() as u64 / 16).next_power_of_two().max(16);
        let mut index = Self { is_changed: true, ..Self::without_pages(files, page_count, wall_clock(), oldest_mtime) };
        // Always write the last page, which sets the file's length. Unwritten pages are holes, and read as empty.
        index.pages.insert(page_count, Vec::new());
        reservations.iter().for_each(|(address, content)| index.insert(*address, content));
        index
    }

    const fn without_pages(files: &'a F, page_count: u64, built_at: i64, oldest_mtime: i64) -> Self {
        Self {
            files,
            file: None,
            pages: BTreeMap::new(),
            page_count,
            built_at,
            oldest_mtime,
            has_running_containers: false,
            is_changed: false,
            is_damaged: false,
        }
    }

    /// Opens the index, if it describes `directory` as it is now and was written since the last boot.
    pub(crate) fn open(files: &'a F, path: &Path, directory: &Stat, boot: &Boot) -> Option<Self> {
        let (index, header) = Self::read(files, path, directory)?;
        (header.directory == *directory && boot.is_at(header.boot_time) && !header.is_before(boot)).then_some(index)
    }

    /// Opens the index if it was written before the last boot.
    pub(crate) fn open_from_earlier_boot(
        files: &'a F,
        path: &Path,
        directory: &Stat,
        boot: &Boot,
    ) -> Option<EarlierIndex<'a, F>> {
        let (index, header) = Self::read(files, path, directory)?;
        header.is_before(boot).then_some(EarlierIndex { index, is_directory_unchanged: header.directory == *directory })
    }

    /// Opens the index file and reads its header, without checking whether the index is up to date.
    fn read(files: &'a F, path: &Path, directory: &Stat) -> Option<(Self, Header)> {
        let file = files.open_to_update(path).ok()?;
        // The pattern matches only if the header contains the constant `MAGIC`.
        let [[device, inode], [modified, booted], [oldest_mtime, built_at], [MAGIC, page_count], ref rest @ ..] =
            read_page(files, &file, 0)?[..]
        else {
            return None;
        };

        let header = Header {
            // The header does not store the link count, so take that field from the current `directory`.
            directory: Stat { device: device as u64, inode: inode as u64, modified: modified as i64, ..*directory },
            boot_time: booted as i64,
            // The boot id is optional. 0 means that it is unknown.
            boot_id: rest.iter().find(|[key, _]| *key == BOOT_ID).map_or(0, |[_, id]| *id),
        };
        let mut index = Self::without_pages(files, page_count as u64, built_at as i64, oldest_mtime as i64);
        index.file = Some(file);
        index.has_running_containers = rest.contains(&HAS_RUNNING_CONTAINERS);
        Some((index, header))
    }

    /// Writes the pages that are in memory to the index file, and then the header.
    ///
    /// The caller must first set the reservation directory's modification time to `directory.modified`. The old header
    /// then does not match the directory, so other processes ignore the index until the new header is written. That
    /// way, a half-written index is never used.
    pub(crate) fn write(&self, path: &Path, directory: &Stat, boot: &Boot) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => &self.files.create(path)?,
        };
        for (number, entries) in &self.pages {
            write_page(self.files, file, *number, entries)?;
        }
        let mut header = vec![
            [directory.device.into(), directory.inode.into()],
            [directory.modified as u128, boot.time as u128],
            [self.oldest_mtime as u128, self.built_at as u128],
            [MAGIC, self.page_count.into()],
            [BOOT_ID, boot.id],
        ];
        if self.has_running_containers {
            header.push(HAS_RUNNING_CONTAINERS);
        }
        write_page(self.files, file, 0, &header)
    }

    /// Whether this process has rebuilt the index from the reservation files, instead of opening the index file.
    pub(crate) fn is_rebuilt(&self) -> bool {
        self.file.is_none()
    }

    /// Returns the addresses that the index lists for a container. The caller must verify them, because the index does
    /// not notice when another program overwrites a reservation file.
    pub(crate) fn find(&mut self, container: &str) -> Vec<Address> {
        let key = container_key(container);
        self.page(key).iter().filter(|[entry_key, _]| *entry_key == key).map(|[_, address]| Address(*address)).collect()
    }

    /// Returns the first free address from `from` up to and including `to`.
    pub(crate) fn next_free(&mut self, from: Address, to: Address) -> Option<Address> {
        let mut next = from.0;
        while next <= to.0 {
            // Skip the consecutive reserved addresses that begin at `next`, at most to the end of its 128-bit bitmap.
            let reserved = (*self.bitmap(next) >> (next % 128)).trailing_ones();
            next = next.checked_add(reserved.into())?;
            // If the reserved addresses extend to the end of the bitmap, `next` is the first address of the following
            // bitmap, and the next iteration must check it. Otherwise `next` is free.
            if reserved == 0 || !next.is_multiple_of(128) {
                return Some(Address(next)).filter(|free| *free <= to);
            }
        }
        None
    }

    /// Marks `address` as reserved. `content` is the text of the reservation file.
    pub(crate) fn insert(&mut self, address: Address, content: &str) {
        if let Reservation::Container { id, .. } = Reservation::parse(content) {
            let key = container_key(id);
            self.page(key).push([key, address.0]);
        }
        *self.bitmap(address.0) |= 1 << (address.0 % 128);
        self.is_changed = true;
    }

    /// Marks `address` as reserved until the index is rebuilt, although it has no reservation file.
    pub(crate) fn block(&mut self, address: Address) {
        self.insert(address, "");
    }

    /// Removes a container's reservation.
    pub(crate) fn remove(&mut self, address: Address, container: &str) {
        let key = container_key(container);
        self.page(key).retain(|entry| *entry != [key, address.0]);
        *self.bitmap(address.0) &= !(1 << (address.0 % 128));
        self.is_changed = true;
    }

    /// Returns the bitmap that contains an address's bit. Creates the bitmap if it is missing.
    fn bitmap(&mut self, address: u128) -> &mut u128 {
        let key = address / 128;
        // Choose the page by `address / 4096`. All bitmaps for a block of 4096 consecutive addresses then share one
        // page, so the search for a free address reads few pages. The constant is derived from the golden ratio
        // (Fibonacci hashing), and distributes the blocks over the pages.
        let page = self.page((address / 4096).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835) >> 64);
        let at = page.iter().position(|entry| entry[0] == key).unwrap_or(page.len());
        if at == page.len() {
            page.push([key, 0]);
        }
        &mut page[at][1]
    }

    /// Returns the page for a hash, and loads it from the file if necessary.
    fn page(&mut self, hash: u128) -> &mut Vec<Entry> {
        let number = 1 + (hash % u128::from(self.page_count)) as u64;
        self.pages.entry(number).or_insert_with(|| {
            let Some(file) = &self.file else { return Vec::new() };
            let page = read_page(self.files, file, number);
            self.is_damaged |= page.is_none();
            page.unwrap_or_default()
        })
    }
}

/// Hashes a container id. The hash is the key of the container's entries, and selects their page.
fn container_key(id: &str) -> u128 {
    let digest: [u8; 32] = Sha256::digest(id).into();
    digest.first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes))
}

/// Reads the entries of the page `number`, without its empty slots. Returns `None` if the page cannot be read, or if
/// its checksum is wrong.
fn read_page(files: &impl FileSystem, file: &File, number: u64) -> Option<Vec<Entry>> {
    let mut bytes = [0; PAGE_SIZE];
    files.read_at(file, &mut bytes, number * PAGE_SIZE as u64).ok()?;
    let mut page = [[0; 2]; PAGE_SIZE / size_of::<Entry>()];
    for (word, bytes) in page.as_flattened_mut().iter_mut().zip(bytes.as_chunks().0) {
        *word = u128::from_le_bytes(*bytes);
    }
    let [entries @ .., [_, saved_checksum]] = &page;
    (*saved_checksum == checksum(entries)).then(|| entries.iter().filter(|[_, value]| *value != 0).copied().collect())
}

/// Writes `entries` and their checksum to the page `number`. Omits each entry `[key, 0]`.
///
/// Fails if the entries do not fit into the page. The next call of the plugin then builds a larger index.
fn write_page(files: &impl FileSystem, file: &File, number: u64, entries: &[Entry]) -> io::Result<()> {
    let mut page = [[0; 2]; PAGE_SIZE / size_of::<Entry>()];
    let [slots @ .., [_, saved_checksum]] = &mut page;
    let mut free_slots = slots.iter_mut();
    for entry in entries.iter().filter(|[_, value]| *value != 0) {
        *free_slots.next().ok_or(io::ErrorKind::StorageFull)? = *entry;
    }
    *saved_checksum = checksum(slots);
    let mut bytes = [0; PAGE_SIZE];
    for (bytes, word) in bytes.as_chunks_mut().0.iter_mut().zip(page.as_flattened()) {
        *bytes = word.to_le_bytes();
    }
    files.write_at(file, &bytes, number * PAGE_SIZE as u64)
}

/// Returns a page's checksum, which detects corruption. It need not be cryptographic, because only root can write the
/// file.
fn checksum(entries: &[Entry]) -> u128 {
    entries.as_flattened().iter().fold(0, |sum: u128, number| sum.rotate_left(1).wrapping_add(*number))
}

#[cfg(test)]
impl<F: FileSystem> Index<'_, F> {
    /// Returns the entries of all pages, sorted and without empty bitmaps, so that tests can compare two indexes.
    pub(crate) fn entries(&mut self) -> Vec<Entry> {
        let mut entries: Vec<Entry> = (0..self.page_count).flat_map(|page| self.page(page.into()).clone()).collect();
        entries.retain(|entry| entry[1] != 0);
        entries.sort_unstable();
        entries
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::file_system::HostFiles;

    #[test]
    fn the_index_is_used_only_for_the_same_state_of_the_directory_and_the_same_boot() {
        let data = tempfile::tempdir().expect("a directory");
        let path = data.path().join("index");
        let directory = Stat { device: 1, inode: 2, modified: 3, links: 2 };
        let boot = Boot::at(1_000_000_000);
        let address = Address::from_file_name("10.7.0.2").expect("an address");
        let index = Index::new(&HostFiles, &[(address, "a\r\neth0".into())], 4);
        index.write(&path, &directory, &boot).expect("written");
        let open = |directory, boot| Index::open(&HostFiles, &path, &directory, &boot);
        let mut same = open(directory, boot).expect("the same directory");
        assert_eq!((same.oldest_mtime, same.find("a"), same.find("b")), (4, vec![address], vec![]));
        assert!(open(Stat { modified: 4, ..directory }, boot).is_none());
        assert!(open(Stat { inode: 9, ..directory }, boot).is_none());
        assert!(open(Stat { device: 9, ..directory }, boot).is_none());
        assert!(open(directory, Boot::at(9_000_000_000)).is_none());
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_as_a_map(
            steps in prop::collection::vec((any::<bool>(), 1_u128..600, 1..150_u128), 0..40),
            base in prop_oneof![Just(0), Just(0xffff_0a00_0000), Just(u128::MAX - 750)],
            from in 0_u128..750,
            length in 0_u128..750,
        ) {
            let mut index = Index::new(&HostFiles, &[], 0);
            let mut map = BTreeMap::new();
            for (add, start, count) in steps {
                for number in start..start + count {
                    let (address, id) = (Address(base + number), format!("c{}", number % 7));
                    if add && map.insert(address, id.clone()).is_none() {
                        index.insert(address, &id);
                    } else if !add && map.remove(&address).is_some() {
                        index.remove(address, &id);
                    }
                }
            }
            let (from, to) = (Address(base + from), Address(base + (from + length).min(750)));
            let free = (from.0..=to.0).map(Address).find(|address| !map.contains_key(address));
            prop_assert_eq!(index.next_free(from, to), free);
            let mut found = index.find("c3");
            found.sort_unstable();
            prop_assert_eq!(found, map.iter().filter(|(_, id)| *id == "c3").map(|(at, _)| *at).collect::<Vec<_>>());
        }
    }
}
