//! When this host was booted. Reservations from before cannot belong to a running container.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};

/// How many nanoseconds timestamps may be wrong: some file systems round to two seconds, and NTP corrects the clock. A
/// reboot takes longer.
const TIMESTAMP_TOLERANCE: i64 = 10_000_000_000;

/// How many nanoseconds two calculations of the same boot's time may differ, because NTP corrects the clock.
const BOOT_TIME_TOLERANCE: u64 = 1_000_000_000;

/// The last boot of this host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Boot {
    /// Nanoseconds since 1970.
    pub(crate) time: i64,
    /// The kernel's random id of this boot. 0 if it is unknown.
    pub(crate) id: u128,
    /// Directories that may be a tmpfs which was mounted at boot. The first one that is a tmpfs counts.
    directories: &'static [&'static str],
}

impl Boot {
    /// Calculates when this host was booted.
    pub(crate) fn of_this_host() -> Self {
        // In this order: if the process is paused in between, the boot seems to be earlier, which is safe.
        let now = wall_clock();
        let time = now.saturating_sub(read(ClockId::CLOCK_BOOTTIME));
        // In a container, /run may be on the disk, but not /dev.
        Self { time, id: read_id().unwrap_or_default(), directories: &["/run", "/dev"] }
    }

    /// A boot at a given time.
    #[cfg(test)]
    pub(crate) fn at(time: i64) -> Self {
        Self { time, id: 1, directories: &[] }
    }

    /// Whether a boot time that was calculated earlier is that of this boot.
    pub(crate) fn is_at(&self, time: i64) -> bool {
        self.time.abs_diff(time) <= BOOT_TIME_TOLERANCE
    }

    /// Whether the host was booted again since a process saw the boot `id` and `time` at the time of day `seen`.
    ///
    /// Another id is not enough: LXC shows its processes an id of its own, but not those of the containers in it. They
    /// calculate the same time of the boot, and their clock does not go back.
    pub(crate) fn is_after(&self, id: u128, time: i64, seen: i64) -> bool {
        let has_other_id = id != 0 && self.id != 0 && id != self.id;
        has_other_id && (!self.is_at(time) || wall_clock() < seen)
    }

    /// Files that were last modified before this time, in nanoseconds since 1970, were written before the boot.
    ///
    /// If a host boots with a wrong clock and NTP corrects it later, or if a virtual machine was paused, the calculated
    /// time of the boot is later than the timestamps of files written in between. The same clock was used for the files
    /// in /run, which is a tmpfs and so empty at boot: no file of this boot is older than the oldest of them.
    ///
    /// It reads a directory, so use it only if all reservations are read, too.
    pub(crate) fn oldest_file_time(&self) -> i64 {
        let oldest = self.directories.iter().find_map(|path| oldest_change(Path::new(path)));
        oldest.map_or(self.time, |time| time.min(self.time)).saturating_sub(TIMESTAMP_TOLERANCE)
    }
}

/// Reads the id of the boot, which is a UUID.
fn read_id() -> Option<u128> {
    let mut text = [0; 36];
    File::open("/proc/sys/kernel/random/boot_id").ok()?.read_exact(&mut text).ok()?;
    u128::from_str_radix(&str::from_utf8(&text).ok()?.replace('-', ""), 16).ok()
}

/// The oldest change time of the files in a tmpfs. `None` on other file systems, whose files may be from before the
/// boot.
fn oldest_change(directory: &Path) -> Option<i64> {
    if statfs(directory).ok()?.filesystem_type() != TMPFS_MAGIC {
        return None;
    }
    let device = fs::metadata(directory).ok()?.dev();
    let files = fs::read_dir(directory).ok()?.take(4096).filter_map(|entry| entry.ok()?.metadata().ok());
    // Other file systems may be mounted in it.
    files.filter(|file| file.dev() == device).map(|file| nanoseconds(file.ctime(), file.ctime_nsec())).min()
}

/// The time of day, in nanoseconds since 1970.
pub(crate) fn wall_clock() -> i64 {
    read(ClockId::CLOCK_REALTIME)
}

fn read(clock: ClockId) -> i64 {
    // Every supported kernel has both clocks.
    clock_gettime(clock).map_or(0, |time| time.num_nanoseconds())
}

/// Converts seconds and nanoseconds to nanoseconds.
pub(crate) fn nanoseconds(seconds: i64, rest: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boot_time_is_that_of_the_kernel() {
        let stat = fs::read_to_string("/proc/stat").expect("works");
        let btime: i64 =
            stat.lines().find_map(|line| line.strip_prefix("btime ")).expect("works").trim().parse().expect("works");
        let boot = Boot::of_this_host();
        assert!((boot.time / 1_000_000_000 - btime).abs() <= 1, "{} {btime}", boot.time);
        assert!(boot.is_at(Boot::of_this_host().time));
        assert!(!boot.is_at(boot.time - 2_000_000_000));
        assert!(boot.oldest_file_time() <= boot.time - TIMESTAMP_TOLERANCE);
    }

    #[test]
    fn only_the_files_of_a_tmpfs_are_from_this_boot() {
        assert_eq!(oldest_change(Path::new("/proc")), None);
        assert_eq!(oldest_change(Path::new("/nonexistent")), None);
    }
}
