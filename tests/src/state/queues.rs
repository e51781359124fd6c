//! Queueing disciplines, filters and throughput.

use std::net::IpAddr;

use serde_json::Value;

use crate::{Namespace, eventually};

impl Namespace {
    /// Returns the queueing disciplines of a link, without the kernel's default.
    #[must_use]
    #[track_caller]
    pub fn qdiscs(&self, link: &str) -> Vec<Value> {
        let list = self.json(&format!("tc -j qdisc show dev {link}"));
        list.as_array().into_iter().flatten().filter(|found| found["handle"] != "0:").cloned().collect()
    }

    /// Returns the filters of a queueing discipline (`parent`) of a link.
    #[must_use]
    #[track_caller]
    pub fn filters(&self, link: &str, parent: &str) -> Vec<Value> {
        let list = self.json(&format!("tc -j filter show dev {link} parent {parent}"));
        list.as_array().into_iter().flatten().filter(|found| found["options"]["match"].is_object()).cloned().collect()
    }

    /// Returns the queueing disciplines of all links, without the kernel's defaults: link and kind, and what `tc`
    /// prints.
    #[track_caller]
    pub(crate) fn all_qdiscs(&self) -> Vec<(String, String)> {
        let list = self.json("tc -j qdisc show");
        let placed = list.as_array().into_iter().flatten().filter(|found| found["handle"] != "0:");
        let text = |value: &Value| value.to_string().replace('"', "");
        placed.map(|found| (format!("{} {}", text(&found["dev"]), text(&found["kind"])), found.to_string())).collect()
    }

    /// Returns the TCP throughput from this namespace to `server` at `address`, or back with `reverse`, in bits per
    /// second. iperf3 measures it.
    ///
    /// # Panics
    /// If iperf3 is missing or cannot measure.
    #[must_use]
    #[track_caller]
    pub fn throughput(&self, server: &Namespace, address: IpAddr, reverse: bool) -> f64 {
        // iperf3 waits forever if its first packet is lost because duplicate address detection is still running.
        self.assert_reaches(address);
        // The port is free, because the server has its own namespace.
        let listener = server.start("iperf3", &["-s", "-1", "-p", "5201"]);
        let direction = if reverse { "-R" } else { "" };
        let line = format!("iperf3 -J -t 5 -O 1 --connect-timeout 3000 -p 5201 -c {address} {direction}");
        let measured = eventually("iperf3 measures", || {
            let text = self.try_run(&line).text();
            let report: Value = serde_json::from_str(&text).unwrap_or_default();
            // iperf3 prints its errors in the report.
            report["end"]["sum_received"]["bits_per_second"].as_f64().ok_or(text)
        });
        // The iperf3 server is still running if no client has connected.
        drop(listener);
        measured
    }
}
