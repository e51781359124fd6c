//! Measures when the kernels of a cluster's hosts get entries about an endpoint.

use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;

use super::{Cluster, Node};
use crate::{Running, eventually};

const DAY: Duration = Duration::from_hours(24);

/// Records the changes of all hosts' forwarding and neighbour tables, with their times.
#[derive(Debug)]
pub struct Recorder(Vec<(usize, Running)>);

/// The changes of the forwarding and neighbour tables on each host: (number of the host, output of `ip monitor`).
#[derive(Debug)]
pub struct Changes(Vec<(usize, String)>);

impl Cluster {
    /// Starts to record the changes of all hosts' forwarding and neighbour tables.
    ///
    /// # Panics
    /// If `ip monitor` does not start.
    #[must_use]
    #[track_caller]
    pub fn record_changes(&self) -> Recorder {
        let start = |host: &Node| {
            let before = netlink_sockets(host);
            let monitor = host.start("env", &["TZ=UTC0", "ip", "-ts", "monitor", "neigh"]);
            eventually("`ip monitor` listens", || {
                let now = netlink_sockets(host);
                if now > before { Ok(()) } else { Err(format!("{now} netlink sockets, as before")) }
            });
            (host.number(), monitor)
        };
        Recorder(self.hosts().map(start).collect())
    }
}

/// Returns the number of sockets that receive notifications about neighbours.
#[track_caller]
fn netlink_sockets(host: &Node) -> usize {
    // The fourth column is the bit mask of groups. RTNLGRP_NEIGH is group 3.
    let groups = |line: &str| u32::from_str_radix(line.split_whitespace().nth(3)?, 16).ok();
    let table = host.run("cat /proc/thread-self/net/netlink");
    table.lines().filter_map(groups).filter(|groups| groups & 0b100 != 0).count()
}

impl Recorder {
    /// Stops recording.
    #[must_use]
    #[track_caller]
    pub fn finish(self) -> Changes {
        let stop = |(host, monitor): (usize, Running)| {
            monitor.signal(Signal::SIGTERM);
            (host, monitor.finish().text())
        };
        Changes(self.0.into_iter().map(stop).collect())
    }
}

impl Changes {
    /// Returns the time from `start` to the last change that concerns `mac`, on each of these hosts.
    ///
    /// # Panics
    /// If there was no such change on one of the hosts.
    #[must_use]
    #[track_caller]
    pub fn delays(&self, mac: &str, start: SystemTime, hosts: &[usize]) -> Vec<Duration> {
        let of_host = |(number, output): &(usize, String)| {
            let last = output.lines().rfind(|line| line.contains(mac));
            let last = last.unwrap_or_else(|| panic!("h{number} has no entry with {mac}:\n{output}"));
            since(start, time_of_day(last).unwrap_or_else(|| panic!("no time: {last}")))
        };
        self.0.iter().filter(|(number, _)| hosts.contains(number)).map(of_host).collect()
    }
}

/// Returns the time of day in a line such as `[2026-12-17T21:36:37.354463] 10.94.1.33 dev ov94 …`.
fn time_of_day(line: &str) -> Option<Duration> {
    let mut parts = line.split_once('T')?.1.split_once(']')?.0.split(':');
    let (hours, minutes): (u64, u64) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    let seconds: f64 = parts.next()?.parse().ok()?;
    Some(Duration::from_secs(60 * (60 * hours + minutes)) + Duration::from_secs_f64(seconds))
}

/// Returns the duration from `start` until the UTC clock next shows `time`.
fn since(start: SystemTime, time: Duration) -> Duration {
    let start = start.duration_since(SystemTime::UNIX_EPOCH).expect("a time after 1970").as_nanos() % DAY.as_nanos();
    let nanoseconds = (time.as_nanos() + DAY.as_nanos() - start) % DAY.as_nanos();
    Duration::from_nanos(u64::try_from(nanoseconds).expect("less than a day"))
}

/// Returns the median, the 99th percentile and the maximum as text.
#[must_use]
pub fn percentiles(mut times: Vec<Duration>) -> String {
    times.sort();
    let at = |percent: usize| times[(times.len() * percent).div_ceil(100).max(1) - 1].as_millis();
    format!("{} samples: p50 {} ms, p99 {} ms, maximum {} ms", times.len(), at(50), at(99), at(100))
}

#[cfg(test)]
mod tests {
    use super::{percentiles, since, time_of_day};
    use std::time::{Duration, SystemTime};

    #[test]
    fn the_time_may_be_after_midnight() {
        let time = time_of_day("[2026-12-18T00:00:01.250000] 10.94.1.33 dev ov94").expect("a time");
        assert_eq!(time, Duration::from_millis(1250));
        let start = SystemTime::UNIX_EPOCH + Duration::from_secs(3 * 24 * 60 * 60 - 1);
        assert_eq!(since(start, time), Duration::from_millis(2250));
    }

    #[test]
    fn percentiles_are_measured_values_without_interpolation() {
        let times = (1..=200).map(Duration::from_millis).collect();
        assert_eq!(percentiles(times), "200 samples: p50 100 ms, p99 198 ms, maximum 200 ms");
        assert_eq!(percentiles(vec![Duration::from_millis(7)]), "1 samples: p50 7 ms, p99 7 ms, maximum 7 ms");
    }
}
