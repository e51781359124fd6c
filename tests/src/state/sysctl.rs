//! Sysctls of a network namespace.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;

use crate::Namespace;

impl Namespace {
    /// Returns the value of a sysctl. The key is written with slashes (`net/ipv4/ip_forward`), because interface names
    /// may contain dots.
    ///
    /// # Panics
    /// If the sysctl does not exist.
    #[must_use]
    #[track_caller]
    pub fn sysctl(&self, key: &str) -> String {
        let path = format!("/proc/sys/{key}");
        let text = self.enter(|| fs::read_to_string(&path));
        text.unwrap_or_else(|error| panic!("read {path} in {}: {error}", self.label())).trim().to_owned()
    }

    /// Sets a sysctl.
    ///
    /// # Panics
    /// If the sysctl cannot be written.
    #[track_caller]
    pub fn set_sysctl(&self, key: &str, value: &str) {
        let path = format!("/proc/sys/{key}");
        let done = self.enter(|| fs::write(&path, value));
        done.unwrap_or_else(|error| panic!("write {value} to {path} in {}: {error}", self.label()));
    }

    /// Disables IPv6 on all present and future links.
    ///
    /// # Panics
    /// If the sysctl cannot be written.
    #[track_caller]
    pub fn disable_ipv6(&self) {
        for links in ["default", "all"] {
            self.set_sysctl(&format!("net/ipv6/conf/{links}/disable_ipv6"), "1");
        }
    }

    /// Checks that IPv6 is enabled on these links.
    ///
    /// # Panics
    /// If IPv6 is disabled on one of the links.
    #[track_caller]
    pub fn assert_ipv6_enabled(&self, links: &[&str]) {
        for link in links {
            let key = format!("net/ipv6/conf/{link}/disable_ipv6");
            assert_eq!(self.sysctl(&key), "0", "{key} in {}", self.label());
        }
    }

    /// Returns the value of each interface's sysctls of both families, and of `ip_forward`.
    pub(crate) fn network_sysctls(&self) -> BTreeMap<String, String> {
        self.enter(|| {
            let mut found = BTreeMap::new();
            let mut keep = |path: String| {
                // One read returns the whole value. Some keys, such as `stable_secret`, cannot be read before they
                // are written.
                let mut value = [0; 256];
                if let Ok(length) = File::open(&path).and_then(|mut file| file.read(&mut value)) {
                    let key = path.trim_start_matches("/proc/sys/").to_owned();
                    found.insert(key, String::from_utf8_lossy(&value[..length]).trim().to_owned());
                }
            };
            keep("/proc/sys/net/ipv4/ip_forward".into());
            for family in ["ipv4", "ipv6"] {
                let directory = format!("/proc/sys/net/{family}/conf");
                for interface in fs::read_dir(&directory).into_iter().flatten().flatten() {
                    for key in fs::read_dir(interface.path()).into_iter().flatten().flatten() {
                        keep(key.path().to_string_lossy().into_owned());
                    }
                }
            }
            found
        })
    }
}
