//! Determines when this host was booted. An address reservation from before the boot can be released, because its
//! container cannot be running.
//!
//! Each reservation is a file, so its modification time shows its age.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};

/// A safety margin, in nanoseconds. A file counts as written before the boot only if its modification time is at least
/// this much earlier than the boot time.
///
/// The margin is needed because some file systems round timestamps to two seconds, and NTP adjusts the clock. The
/// previous boot's files are still recognized, because a reboot takes longer than the margin.
const TIMESTAMP_TOLERANCE: i64 = 10_000_000_000;

/// Two calculated boot times count as the same boot if they differ by at most this many nanoseconds. The results vary
/// slightly, because NTP adjusts the clock.
const BOOT_TIME_TOLERANCE: u64 = 1_000_000_000;

/// The search for the oldest file of a tmpfs examines at most this many files.
const MAX_TMPFS_FILES: usize = 4096;

/// The last boot of this host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Boot {
    /// The boot time, in nanoseconds since 1970.
    pub(crate) time: i64,
    /// The kernel's random id of this boot. 0 if it is unknown.
    pub(crate) id: u128,
    /// Directories that are usually a tmpfs, such as /run.
    ///
    /// A tmpfs starts empty, so the host booted before its oldest file was created. [`Self::stale_cutoff`] uses the
    /// first of these directories that is a tmpfs.
    tmpfs_directories: &'static [&'static str],
}

impl Boot {
    pub(crate) fn of_this_host() -> Self {
        // The boot time must not come out too late, or a running container's reservation could seem older than the
        // boot, and be released. So read the wall clock first: a pause between the two reads then only makes the result
        // earlier.
        let now = wall_clock();
        let time = now.saturating_sub(read_clock(ClockId::CLOCK_BOOTTIME));
        // Inside a container, /run may not be a tmpfs, so /dev is the fallback.
        Self { time, id: read_id().unwrap_or_default(), tmpfs_directories: &["/run", "/dev"] }
    }

    /// A boot at a given time.
    #[cfg(test)]
    pub(crate) fn at(time: i64) -> Self {
        Self { time, id: 1, tmpfs_directories: &[] }
    }

    /// Whether `time`, a boot time that an earlier process has saved, is this boot's time, within
    /// [`BOOT_TIME_TOLERANCE`].
    pub(crate) fn is_at(&self, time: i64) -> bool {
        self.time.abs_diff(time) <= BOOT_TIME_TOLERANCE
    }

    /// Whether the host has rebooted since an earlier process saved its boot id (`id`) and boot time (`time`).
    /// `saved_at` is the wall-clock time at which that process saved them.
    ///
    /// Returns `true` if the boot id has changed, and one of these signs confirms the reboot:
    ///
    /// - The boot time has changed.
    /// - The wall clock has gone back to before `saved_at`. That happens on a host whose clock starts from the same
    ///   date at every boot, so that its boot time never changes.
    ///
    /// The boot id alone is no proof, because processes of the same boot can see different ids. An LXC container sees a
    /// fake id, whereas the containers nested in it see the kernel's real id.
    pub(crate) fn is_after(&self, id: u128, time: i64, saved_at: i64) -> bool {
        let has_other_id = id != 0 && self.id != 0 && id != self.id;
        has_other_id && (!self.is_at(time) || wall_clock() < saved_at)
    }

    /// Returns a cutoff, in nanoseconds since 1970: a file with an earlier modification time predates the boot.
    ///
    /// The cutoff is the earlier of two estimates of the boot time, minus a safety margin:
    ///
    /// - The wall clock minus the uptime. This estimate can be too late, because it moves forward when NTP advances the
    ///   clock or a virtual machine is paused.
    /// - The oldest ctime of the files in /run, a tmpfs that is empty at boot. This estimate is not affected by later
    ///   changes of the clock.
    ///
    /// This lists a directory, so call it only on the slow path that reads all reservations.
    pub(crate) fn stale_cutoff(&self) -> i64 {
        let oldest = self.tmpfs_directories.iter().find_map(|path| oldest_ctime(Path::new(path)));
        oldest.map_or(self.time, |time| time.min(self.time)).saturating_sub(TIMESTAMP_TOLERANCE)
    }
}

/// Reads the id of the boot, which is a UUID.
fn read_id() -> Option<u128> {
    let mut text = [0; 36];
    File::open("/proc/sys/kernel/random/boot_id").ok()?.read_exact(&mut text).ok()?;
    u128::from_str_radix(&str::from_utf8(&text).ok()?.replace('-', ""), 16).ok()
}

/// Returns the oldest ctime of the files in `directory`. Returns `None` unless it is a tmpfs, because files on other
/// file systems may predate the boot.
fn oldest_ctime(directory: &Path) -> Option<i64> {
    if statfs(directory).ok()?.filesystem_type() != TMPFS_MAGIC {
        return None;
    }
    let device = fs::metadata(directory).ok()?.dev();
    let files = fs::read_dir(directory).ok()?.take(MAX_TMPFS_FILES).filter_map(|entry| entry.ok()?.metadata().ok());
    // Skip the mount points of other file systems.
    files.filter(|file| file.dev() == device).map(|file| nanoseconds(file.ctime(), file.ctime_nsec())).min()
}

/// Returns the wall-clock time, in nanoseconds since 1970.
pub(crate) fn wall_clock() -> i64 {
    read_clock(ClockId::CLOCK_REALTIME)
}

/// Returns a time that is not later than the modification time of any file that is written from now on, in nanoseconds
/// since 1970. The kernel takes these times from a clock that lags behind the wall clock.
#[must_use]
pub fn file_time() -> i64 {
    read_clock(ClockId::CLOCK_REALTIME_COARSE)
}

fn read_clock(clock: ClockId) -> i64 {
    // Cannot fail: every supported kernel has the clocks that this module reads.
    clock_gettime(clock).map_or(0, |time| time.num_nanoseconds())
}

pub(crate) fn nanoseconds(seconds: i64, rest: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boot_time_matches_the_kernel() {
        let stat = fs::read_to_string("/proc/stat").expect("works");
        let btime: i64 =
            stat.lines().find_map(|line| line.strip_prefix("btime ")).expect("works").trim().parse().expect("works");
        let boot = Boot::of_this_host();
        assert!((boot.time / 1_000_000_000 - btime).abs() <= 1, "{} {btime}", boot.time);
        assert!(boot.is_at(Boot::of_this_host().time));
        assert!(!boot.is_at(boot.time - 2_000_000_000));
        assert!(boot.stale_cutoff() <= boot.time - TIMESTAMP_TOLERANCE);
    }

    #[test]
    fn only_the_files_of_a_tmpfs_are_from_this_boot() {
        assert_eq!(oldest_ctime(Path::new("/proc")), None);
        assert_eq!(oldest_ctime(Path::new("/nonexistent")), None);
    }
}
