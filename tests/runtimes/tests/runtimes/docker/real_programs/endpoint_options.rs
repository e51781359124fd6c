//! The options of a container's interface: IPv6, sysctls and link-local addresses.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root, eventually};

use super::super::{CREATE, address, assert_reaches};

#[test]
fn options_of_an_endpoint_have_their_effect() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let _outside = docker.outside();
    docker.command(&format!("{CREATE} --ipv6 --subnet fd00:94::/64"));
    let version = docker.command("version --format {{.Server.Version}}");
    let is_before_28 = version.as_str() < "28";

    // The first container of a host creates the gateways of both families. Docker before version 28 always requests
    // IPv6.
    let without_ipv6 = if is_before_28 { "" } else { "--sysctl net.ipv6.conf.all.disable_ipv6=1" };
    let first = docker.run_container("first", &format!("--network shop {without_ipv6}"));
    docker.cnm("check shop first");
    assert_eq!(first.run("ip address show cnm0").contains("fd00:94:"), is_before_28);
    assert!(docker.run("ip address").contains("fd00:94:"));

    let sysctl = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1";
    let second =
        docker.run_container("second", &format!("--network name=shop,link-local-ip=169.254.7.7,driver-opt={sysctl}"));
    eventually("the options are applied", || {
        let log_martians = second.sysctl("net/ipv4/conf/cnm0/log_martians");
        let state = format!("{}log_martians = {log_martians}", second.run("ip address show cnm0"));
        let is_applied = ["169.254.7.7/16", "fd00:94:", "log_martians = 1"].iter().all(|part| state.contains(part));
        if is_applied { Ok(()) } else { Err(state) }
    });
    docker.cnm("check shop second");
    assert_reaches(&first, address(&docker, "second"));

    docker.command("rm --force first second");
    docker.command("network rm shop");
    assert_eq!(docker.shell("find /var/lib/cnm /var/lib/cni -type f"), "", "{}", docker.logs());
}
