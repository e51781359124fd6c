//! Converts names of sysctls to paths below `/proc/sys`.

/// Directories below `/proc/sys/net/ipv4` and `ipv6` that contain a directory for each interface.
const INTERFACE_DIRECTORIES: [&str; 2] = ["conf", "neigh"];
/// The placeholder for the container's interface in a sysctl name. Only its first occurrence is replaced.
const PLACEHOLDER: &str = "IFNAME";

/// Returns the path of the sysctl `key`, relative to `/proc/sys`, with the placeholder `IFNAME` replaced by `ifname`.
/// Returns `None` if the key is malformed, or not below `net/`.
///
/// The separator may be a dot or a slash, as with the reference plugin. Interface names may contain dots: in
/// `net.ipv4.conf.eth0.100.rp_filter` everything between `conf` and the last part is the interface.
pub(crate) fn path(key: &str, ifname: &str) -> Option<String> {
    let slashes = key.replace('.', "/");
    let parts: Vec<&str> = slashes.split('/').collect();
    let is_invalid = |part: &&str| part.is_empty() || part.contains(char::is_control);
    if parts.len() < 2 || parts[0] != "net" || parts.iter().any(is_invalid) {
        return None;
    }
    let path = match parts.as_slice() {
        [net, family, directory, name @ .., sysctl]
            if INTERFACE_DIRECTORIES.contains(directory) && !name.is_empty() =>
        {
            format!("{net}/{family}/{directory}/{}/{sysctl}", name.join("."))
        }
        parts => parts.join("/"),
    };
    Some(path.replacen(PLACEHOLDER, ifname, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_dots_or_slashes_and_interfaces_may_contain_dots() {
        for (key, expected) in [
            ("net.ipv4.ip_forward", "net/ipv4/ip_forward"),
            ("net/core/somaxconn", "net/core/somaxconn"),
            ("net.ipv4.conf.IFNAME.rp_filter", "net/ipv4/conf/vlan.7/rp_filter"),
            ("net/ipv4/conf/IFNAME/rp_filter", "net/ipv4/conf/vlan.7/rp_filter"),
            ("net.ipv4.conf.eth0.100.rp_filter", "net/ipv4/conf/eth0.100/rp_filter"),
            ("net/ipv4/conf/eth0.100/rp_filter", "net/ipv4/conf/eth0.100/rp_filter"),
            ("net.ipv6.neigh.a.b.c.gc_stale_time", "net/ipv6/neigh/a.b.c/gc_stale_time"),
            ("net.ipv4.neigh.default.gc_thresh1", "net/ipv4/neigh/default/gc_thresh1"),
            ("net.IFNAME.IFNAME", "net/vlan.7/IFNAME"),
        ] {
            assert_eq!(path(key, "vlan.7").as_deref(), Some(expected), "{key}");
        }
    }

    #[test]
    fn names_outside_net_are_invalid() {
        for key in [
            "",
            "net",
            "kernel.hostname",
            "/net/ipv4/ip_forward",
            "../kernel/hostname",
            "net/../kernel/hostname",
            "net/./x",
            "net..ipv4",
            "net.",
            ".net.ipv4",
            "network.ipv4",
            "net/ipv4/\0",
            "net/ipv4/a\nb",
            "NET.ipv4.x",
        ] {
            assert_eq!(path(key, "eth0"), None, "{key:?}");
        }
    }
}
