//! Compares what a plugin describes for a configuration with files.
//!
//! Each directory in `tests/golden` of a plugin is a case:
//!
//! | file | contents |
//! |---|---|
//! | `conf.json` | the configuration; for a chained plugin with `prevResult` |
//! | `ipam-result.json` | optional: the result of the IPAM plugin |
//! | `args` | optional: `CNI_ARGS` |
//! | `overlay-agent.json` | optional: what `overlay-agent` answers, by default `{}` |
//! | `device` | optional, for chained plugins: the host's interface to the container, `cni0` by default |
//! | `description.txt` or `error.txt` | the expected description or error |
//!
//! With the environment variable `UPDATE_GOLDEN=1`, the tests write the expected files instead. Then check what has
//! changed with `git diff`.

use std::cell::RefCell;
use std::fmt::{Debug, Write};
use std::fs;
use std::path::Path;

use cni_protocol::json::{Json, Node, same_key};
use cni_protocol::{AddResult, COMMON_KEYS, Command, Ip, Request, Version};
use fake_kernel::FakeKernel;
use model::{
    Address, Chained, Change, Context, Driver, Host, Join, Kernel, LinkKind, LinkName, LinkSpec, Mac, Netns, Route,
};

use crate::request::{answer_of_agent, attachment, context};

/// `CNI_CONTAINERID` of all cases.
const CONTAINER_ID: &str = "c0ffee";
/// `CNI_NETNS` of all cases.
const NETNS: &str = "/run/netns/web1";

/// Compares the descriptions of a driver with the files in `directory`, and checks its list of keys. `host` answers the
/// driver's queries about interfaces and routes.
///
/// # Panics
/// If a description differs, or there are less than `min_cases`.
pub fn compare_driver<D: Driver>(directory: &Path, min_cases: usize, host: &dyn Host) {
    compare(directory, min_cases, &|case| describe_driver::<D>(case, host));
    let context = context(host);
    check_keys(directory, D::KEYS, &|request| D::parse(request, &context).map(drop));
}

/// Compares the descriptions of a chained plugin with the files in `directory`, and checks its list of keys.
///
/// # Panics
/// If a description differs, or there are less than `min_cases`.
pub fn compare_chained_plugin<C: Chained>(directory: &Path, min_cases: usize) {
    compare(directory, min_cases, &|case| describe_chained_plugin::<C>(case));
    let mut kernel = FakeKernel::without_sandbox();
    let host = RefCell::new(&mut kernel);
    let context = context(&host);
    check_keys(directory, C::KEYS, &|request| C::parse(request, &context).map(drop));
}

/// Checks that DEL and GC accept the invalid configurations of these `cases`, and ADD and STATUS reject them. The
/// configuration may have been changed since ADD, and DEL must still remove everything.
///
/// # Panics
/// If a command does not accept or reject a configuration.
pub fn del_accepts_invalid_configurations<C: Chained>(directory: &Path, cases: &[&str], host: &dyn Host) {
    assert!(!cases.is_empty(), "no cases");
    let context = context(host);
    for case in cases {
        for (command, accepts) in
            [(Command::Add, false), (Command::Del, true), (Command::Gc, true), (Command::Status, false)]
        {
            let parsed = C::parse(&request(&directory.join(case), command), &context);
            assert_eq!(parsed.is_ok(), accepts, "{case}: {command}");
        }
    }
}

/// Checks that a plugin's list of keys has all keys of the cases, and only keys that the plugin reads. It reads a key
/// if `parse` rejects `[7]` as its value, because no key has this type.
fn check_keys(directory: &Path, keys: &[&str], parse: &dyn Fn(&Request) -> Result<(), cni_protocol::Error>) {
    let mut unread = keys.to_vec();
    for case in fs::read_dir(directory).unwrap() {
        let request = request(&case.unwrap().path(), Command::Add);
        for (written, _) in request.conf().entries().unwrap() {
            let listed = keys.iter().chain(COMMON_KEYS).any(|key| same_key(written, key));
            assert!(listed || written.starts_with("cnm.dev/"), "the list of keys lacks {written:?}");
        }
        unread.retain(|key| {
            let mut conf = request.conf.clone();
            let invalid = Json::Array(vec![7.into()]);
            if let Some(ipam_key) = key.strip_prefix("ipam.") {
                let Some(ipam) = request.conf().get("ipam").unwrap() else { return true };
                let mut ipam = ipam.value().clone();
                ipam.set(ipam_key, invalid);
                conf.set("ipam", ipam);
            } else {
                conf.set(key, invalid);
            }
            !parse(&Request { conf, ..request.clone() }).is_err_and(|error| error.msg.starts_with(key))
        });
    }
    assert!(unread.is_empty(), "the list of keys has some that the plugin does not read: {unread:?}");
}

/// Compares the result of `describe` for each case with the expected file, or writes the files.
fn compare(directory: &Path, min_cases: usize, describe: &dyn Fn(&Path) -> Result<String, cni_protocol::Error>) {
    let mut cases: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    cases.sort();
    assert!(cases.len() >= min_cases, "only {} cases in {}", cases.len(), directory.display());
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut wrong = String::new();
    for case in cases {
        let (file, actual) = match describe(&case) {
            Ok(text) => ("description.txt", text),
            Err(error) => ("error.txt", format!("code {}\n{}\n{}\n", error.code.number(), error.msg, error.details)),
        };
        if update {
            for stale in ["description.txt", "error.txt"] {
                let _ = fs::remove_file(case.join(stale));
            }
            fs::write(case.join(file), &actual).unwrap();
            continue;
        }
        let expected = fs::read_to_string(case.join(file)).unwrap_or_else(|error| format!("{file}: {error}"));
        if expected != actual {
            writeln!(wrong, "--- {} expected\n{expected}+++ actual\n{actual}", case.display()).unwrap();
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// Returns what a driver describes for a case, with one line for each resource.
fn describe_driver<D: Driver>(case: &Path, host: &dyn Host) -> Result<String, cni_protocol::Error> {
    let overlay_agent = |_: &str| fs::read_to_string(case.join("overlay-agent.json")).or_else(|_| answer_of_agent());
    let context = Context { overlay_agent: &overlay_agent, ..context(host) };
    let driver = D::parse(&request(case, Command::Add), &context)?;
    let endpoint = driver.endpoint(&attachment(CONTAINER_ID), Mac([2, 0, 0, 0, 0, 1]));
    let ipam_result = fs::read(case.join("ipam-result.json"))
        .map(|bytes| {
            let json = Json::parse(&bytes).unwrap();
            AddResult::parse(&Node::root(&json), Version::NEWEST).unwrap()
        })
        .unwrap_or_default();
    let join = driver.join(&attachment(CONTAINER_ID), NETNS, ipam_result)?;
    let mut text = String::new();
    write_section(&mut text, "network", &driver.network().resources);
    write_section(&mut text, "endpoint's link", &[&endpoint.link]);
    write_section(&mut text, "endpoint", &endpoint.resources);
    write_section(&mut text, "network, with the IPAM result", &join.network);
    write_section(&mut text, "endpoint, with the IPAM result", &join.endpoint);
    let Join { port, mac, announce, .. } = &join;
    writeln!(text, "port {port:?}, MAC {mac:?}, announce {announce:?}, ipam {:?}", driver.ipam()).unwrap();
    if let Some(ipam) = driver.ipam_conf() {
        writeln!(text, "ipam {}", ipam.pretty()).unwrap();
    }
    writeln!(text, "needs {:?}", driver.needs()).unwrap();
    writeln!(text, "{}", join.result.print(Version::NEWEST).unwrap()).unwrap();
    Ok(text)
}

/// Returns what a chained plugin describes for a case, with one line for each resource.
fn describe_chained_plugin<C: Chained>(case: &Path) -> Result<String, cni_protocol::Error> {
    let request = request(case, Command::Add);
    let prev_result = request.prev_result()?.unwrap_or_default();
    let mut kernel = host_after_previous_plugins(case, &prev_result);
    let host = &RefCell::new(&mut kernel);
    let plugin = C::parse(&request, &context(host))?;
    let adjustment = plugin.adjust(&attachment(CONTAINER_ID), prev_result.clone(), host)?;
    let mut text = String::new();
    write_section(&mut text, "network", &adjustment.network);
    write_section(&mut text, "endpoint", &adjustment.endpoint);
    writeln!(text, "cleanups {:?}", plugin.cleanups(&attachment(CONTAINER_ID))).unwrap();
    writeln!(text, "needs {:?}", plugin.needs()).unwrap();
    if adjustment.result == prev_result {
        writeln!(text, "the result is the previous one").unwrap();
    } else {
        writeln!(text, "{}", adjustment.result.print(Version::NEWEST).unwrap()).unwrap();
    }
    Ok(text)
}

/// Returns a host after ADD of the previous plugins: it has the interface that the file `device` names, and routes by
/// it to the addresses of `prev_result`. It has the gateway addresses that are in the container's subnets.
fn host_after_previous_plugins(case: &Path, prev_result: &AddResult) -> FakeKernel {
    let device = fs::read_to_string(case.join("device")).unwrap_or_else(|_| "cni0".to_owned());
    let mut kernel = FakeKernel::without_sandbox();
    let kind = LinkKind::Bridge { vlan_filtering: false };
    let spec = LinkSpec { up: true, ..LinkSpec::new(device.trim_end(), kind) };
    let link = kernel.create(&spec).unwrap().index;
    let route = |ip: &Ip| Change::AddRoute(Route { link, ..Route::new(ip.address, None) });
    let routes: Vec<_> = prev_result.ips.iter().map(route).collect();
    kernel.apply(Netns::Host, &routes).into_iter().for_each(Result::unwrap);
    let gateway = |ip: &Ip| {
        let gateway = ip.gateway.filter(|gateway| ip.address.contains(gateway))?;
        let net = format!("{gateway}/{}", ip.address.prefix_len()).parse().unwrap();
        Some(Change::AddAddress(LinkName::Index(link), Address::without_dad(net)))
    };
    let gateways: Vec<_> = prev_result.ips.iter().filter_map(gateway).collect();
    // Ignore EEXIST: two addresses of one subnet have the same gateway.
    let _ = kernel.apply(Netns::Host, &gateways);
    kernel
}

/// Adds a title and one line for each resource.
fn write_section<T: Debug>(text: &mut String, title: &str, resources: &[T]) {
    writeln!(text, "{title}").unwrap();
    for resource in resources {
        // Omit rarely used fields while they have their default values, to keep the golden files short.
        let line = format!("{resource:?}").replace(" onlink: false,", "").replace(" source: None, link", " link");
        writeln!(text, "  {}", line.replace(" nf_call_iptables: false,", "")).unwrap();
    }
}

/// Returns the request of a runtime with the configuration of a case.
fn request(case: &Path, command: Command) -> Request {
    let stdin = fs::read(case.join("conf.json")).unwrap();
    let args = fs::read_to_string(case.join("args")).unwrap_or_default().trim_end().to_owned();
    Request { args, netns: Some(NETNS.into()), ..crate::request::request(command, CONTAINER_ID, stdin) }
}
