//! A kernel without the modules for limits.

use cnm_tests::{Feature, Host, require_features};
use serde_json::json;

use super::NEWEST;
use crate::bandwidth::limits;

/// The kernel lacks modules if `kernel.modprobe` cannot load them. That setting is the same for all tests, so this is
/// one test.
#[test]
fn status_names_missing_kernel_modules() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let modules = ["ifb", "sch_tbf", "sch_htb", "sch_ingress", "cls_u32", "act_mirred"];
    let loaded =
        || host.run("lsmod").lines().filter_map(|line| line.split(' ').next().map(str::to_owned)).collect::<Vec<_>>();
    for module in modules {
        host.try_run(&format!("modprobe -r {module}"));
    }
    assert!(modules.iter().all(|module| !loaded().iter().any(|one| one == module)), "{:?}", loaded());
    let conf = limits(8_000_000, 8_000_000).version(NEWEST);
    let by_subnet = conf.clone().with("shapedSubnets", json!(["10.0.0.0/8"]));
    let before = host.snapshot();

    let loader = host.read_file("/proc/sys/kernel/modprobe").expect("the kernel loads modules").trim().to_owned();
    host.write_file("/proc/sys/kernel/modprobe", "/bin/false");
    let refused = [host.status(&conf), host.status(&by_subnet)];
    host.write_file("/proc/sys/kernel/modprobe", &loader);

    for (outcome, root, option) in [(&refused[0], "sch_tbf", "SCH_TBF"), (&refused[1], "sch_htb", "SCH_HTB")] {
        let command = format!("modprobe -a {root} ifb sch_ingress cls_u32 act_mirred;");
        outcome.fails_with(50, &[&command, &format!("CONFIG_NET_{option}"), "CONFIG_IFB"]);
    }
    // STATUS succeeds if the modules can be loaded, but it must not load ifb, which creates devices.
    for conf in [&conf, &by_subnet] {
        host.status(conf).succeeds_silently();
    }
    assert!(!loaded().iter().any(|one| one == "ifb"), "{:?}", loaded());
    host.assert_unchanged(&before);
}
