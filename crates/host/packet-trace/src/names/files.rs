//! Reads the files that decide how the programs of the host or a container resolve names, and with which library.

use std::fs::{self, File};
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use itertools::Itertools;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sched::{CloneFlags, setns};
use system::file::{file_names, is_same_file};

use crate::namespace::Container;

/// The maximum number of bytes that are read from a file.
const MAX_FILE_SIZE: u64 = 64 << 20;

/// The end of the header of the ELF note that each Go program has: its type, and its owner `Go`.
const GO_NOTE: &[u8] = b"\x04\0\0\0Go\0\0";
/// The header of the ELF note with which glibc marks each program that is linked with it, even statically.
const GLIBC_NOTE: &[u8] = b"\x10\0\0\0\x01\0\0\0GNU\0";
/// The notes are in the first page of a program, or just after it.
const NOTES_END: u64 = 8192;

/// The rules by which a program resolves names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Library {
    /// glibc, or Go's own resolver, which follows it.
    Glibc,
    Musl,
}

/// The root directory of the host or a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootDirectory {
    /// The host's root directory.
    Host,
    /// The host's root directory, with the files of `/etc/netns/NAME` in `/etc`, as under `ip netns exec NAME`.
    NamedNetns(String),
    /// The root directory of a process.
    Process(u32),
    /// A root directory that is not visible, but whose `/etc/resolv.conf` is known to have this text.
    OnlyResolvConf(String),
}

impl RootDirectory {
    /// Finds the root directory of the programs in a container's network namespace. `None` if no such process is
    /// visible.
    #[must_use]
    pub fn of(Container { name, netns, .. }: &Container) -> Option<Self> {
        if Path::new(netns) == linux::named_netns::path(name) && !name.contains('/') {
            return Some(Self::NamedNetns(name.clone()));
        }
        let inode = fs::metadata(netns).ok()?.ino();
        let mut processes = list_processes()?;
        processes.retain(|id| fs::metadata(format!("/proc/{id}/ns/net")).is_ok_and(|netns| netns.ino() == inode));
        processes.sort_unstable();
        // The first process of a pod only holds the namespace, and may have no such file.
        processes.into_iter().map(Self::Process).find(|root| root.read_etc("resolv.conf").is_some())
    }

    /// Reads a file in `/etc`.
    pub(super) fn read_etc(&self, file: &str) -> Option<String> {
        if let (Self::OnlyResolvConf(text), "resolv.conf") = (self, file) {
            return Some(text.clone());
        }
        if let Self::NamedNetns(name) = self
            && let Some(text) = self.read(&format!("etc/netns/{name}/{file}"))
        {
            return Some(text);
        }
        self.read(&format!("etc/{file}"))
    }

    /// Returns the library by which the programs resolve names, if that is certain. Any program may enter a named
    /// network namespace.
    pub(super) fn find_library(&self) -> Option<Library> {
        match self {
            Self::Host if self.has("etc/ld.so.cache") => Some(Library::Glibc),
            Self::Host | Self::NamedNetns(_) | Self::OnlyResolvConf(_) => None,
            Self::Process(id) => find_container_library(*id),
        }
    }

    /// Returns what follows the first dot of the programs' host name.
    pub(super) fn host_name_domain(&self) -> Option<String> {
        if matches!(self, Self::OnlyResolvConf(_)) {
            return None;
        }
        let read = || {
            if let Self::Process(id) = self {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "this is no network namespace, and the thread ends in it"
                )]
                setns(File::open(format!("/proc/{id}/ns/uts")).ok()?, CloneFlags::CLONE_NEWUTS).ok()?;
            }
            fs::read_to_string("/proc/sys/kernel/hostname").ok()
        };
        let host_name = thread::scope(|scope| scope.spawn(read).join().ok())??;
        Some(host_name.trim_end().split_once('.')?.1.to_owned())
    }

    /// Returns the environment variables by which a process overrides `resolv.conf`, as lines of that file.
    pub(super) fn resolver_variables(&self) -> String {
        let Self::Process(id) = self else { return String::new() };
        let mut lines = String::new();
        for variable in system::running::read_words(format!("/proc/{id}/environ")).unwrap_or_default() {
            match variable.split_once('=') {
                Some(("RES_OPTIONS", options)) => lines += &format!("options {options}\n"),
                Some(("LOCALDOMAIN", domains)) => lines += &format!("search {domains}\n"),
                _ => {}
            }
        }
        lines
    }

    /// Whether the files that decide a lookup can be read. They cannot after the process has ended.
    pub(super) fn is_readable(&self) -> bool {
        matches!(self, Self::OnlyResolvConf(_)) || self.has(".")
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    /// Returns an `O_PATH` descriptor of a file, which does not really open it. Symbolic links are resolved within the
    /// root directory, so a container cannot use a link to make cnm read a file of the host.
    fn find(&self, path: &str) -> Option<File> {
        let root = match self {
            Self::Host | Self::NamedNetns(_) => "/".into(),
            Self::Process(id) => format!("/proc/{id}/root"),
            Self::OnlyResolvConf(_) => return None,
        };
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_IN_ROOT);
        Some(File::from(openat2(File::open(root).ok()?, path, how).ok()?))
    }

    /// Reads a regular file. Opening a FIFO would block, and opening a device could have side effects.
    fn read(&self, path: &str) -> Option<String> {
        let handle = self.find(path)?;
        if !handle.metadata().ok()?.is_file() {
            return None;
        }
        // An `O_PATH` descriptor cannot be read, so open the same file again through /proc.
        let file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok()?;
        let mut bytes = Vec::new();
        file.take(MAX_FILE_SIZE).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

fn list_processes() -> Option<Vec<u32>> {
    Some(file_names(Path::new("/proc")).ok()?.iter().filter_map(|name| name.parse().ok()).collect())
}

/// Returns the library of all processes that share a process's files and network. `None` if one of them does not show
/// its library, or if they differ.
fn find_container_library(id: u32) -> Option<Library> {
    let shares = |process: u32, path| {
        is_same_file(Path::new(&format!("/proc/{process}/{path}")), Path::new(&format!("/proc/{id}/{path}")))
    };
    let mut processes = list_processes()?;
    processes.retain(|process| ["ns/net", "ns/mnt", "root"].iter().all(|path| shares(*process, path)));
    processes.into_iter().map(find_process_library).all_equal_value().ok()?
}

fn find_process_library(id: u32) -> Option<Library> {
    let mapped_files = fs::read_to_string(format!("/proc/{id}/maps")).ok()?;
    let mut start = Vec::new();
    File::open(format!("/proc/{id}/exe")).ok()?.take(NOTES_END).read_to_end(&mut start).ok()?;
    let has_note = |note: &[u8]| start.windows(note.len()).any(|bytes| bytes == note);
    let is_go = has_note(GO_NOTE);

    if mapped_files.contains("/ld-musl-") || mapped_files.contains("-musl/libc.so") {
        // A Go program with a C library chooses between the two resolvers by itself.
        return (!is_go).then_some(Library::Musl);
    }
    (is_go || has_note(GLIBC_NOTE) || mapped_files.contains("/libc.so.6")).then_some(Library::Glibc)
}
