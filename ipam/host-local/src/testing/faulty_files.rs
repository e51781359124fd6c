//! A file system for tests that injects a fault into one chosen system call. Either that call fails, or the process
//! behaves as if it were killed during that call.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::file_system::{FileSystem, HostFiles, Stat};

/// The fault that a test injects into one system call. If that call is a `write`, it stores the first half of its bytes
/// before it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The system call fails with this errno. Later calls work.
    Error(i32),
    /// Simulates that the process is killed during the system call: that call and all later calls fail.
    Kill,
}

/// A wrapper around the real file system that counts the system calls, and injects `fault` into the call number `at`.
#[derive(Debug)]
pub(crate) struct FaultyFiles {
    /// The index of the system call that gets the fault, from 0.
    at: usize,
    fault: Fault,
    calls: Cell<usize>,
}

impl FaultyFiles {
    pub(crate) fn new(at: usize, fault: Fault) -> Self {
        Self { at, fault, calls: Cell::new(0) }
    }

    /// Whether the system call with the injected fault has been reached.
    pub(crate) fn has_failed(&self) -> bool {
        self.calls.get() > self.at
    }

    /// Counts a system call. Returns an error if the injected fault makes this call fail.
    fn step(&self) -> io::Result<()> {
        let call = self.calls.get();
        self.calls.set(call + 1);
        match self.fault {
            Fault::Error(errno) if call == self.at => Err(io::Error::from_raw_os_error(errno)),
            Fault::Kill if call >= self.at => Err(io::Error::other("killed")),
            Fault::Error(_) | Fault::Kill => Ok(()),
        }
    }
}

/// Defines methods that count the call, and then delegate to [`HostFiles`].
macro_rules! counted {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $kind),*) -> io::Result<$result> {
            self.step()?;
            HostFiles.$name($($argument),*)
        })*
    };
}

impl FileSystem for FaultyFiles {
    counted! {
        open_lock(path: &Path) -> File;
        lock(file: &File) -> ();
        create_directory(path: &Path) -> ();
        stat(path: &Path) -> Stat;
        stat_file(file: &File) -> Stat;
        set_modified(path: &Path, modified: i64) -> ();
        open(path: &Path) -> File;
        open_to_update(path: &Path) -> File;
        open_to_append(path: &Path) -> File;
        sync(file: &File) -> ();
        create(path: &Path) -> File;
        read(file: &File) -> Vec<u8>;
        read_at(file: &File, buffer: &mut [u8], offset: u64) -> ();
        write_at(file: &File, content: &[u8], offset: u64) -> ();
        rename(from: &Path, to: &Path) -> ();
        delete(path: &Path) -> ();
        list(directory: &Path, each: &mut dyn FnMut(&str)) -> ();
    }

    fn write(&self, file: &File, content: &[u8]) -> io::Result<()> {
        self.step().or_else(|error| {
            // If this is the call that gets the fault, simulate a partial write.
            if self.calls.get() == self.at + 1 {
                HostFiles.write(file, &content[..content.len() / 2])?;
            }
            Err(error)
        })?;
        HostFiles.write(file, content)
    }
}
