//! Measures the firewall in a new network namespace, in microseconds: each call, and closing the socket after it, where
//! the kernel waits after a deletion. Run it as root: `cargo run --release -p netfilter --example firewall_cost`. To
//! count the messages, run it with `strace -c -e trace=sendto`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use model::{
    AttachmentId, Backend, Firewall, Hairpin, Intent, KernelError, Mac, PluginRules, Protocol, Publication,
    PublishedPort, SetMark,
};
use netfilter::HostFirewall;
use nix::sched::{CloneFlags, unshare};

fn main() -> Result<(), KernelError> {
    unshare(CloneFlags::CLONE_NEWNET).map_err(|errno| KernelError::io("make a network namespace", &errno.into()))?;
    for others in [0, 1, 100, 1000, 4000] {
        among_networks(others)?;
    }
    for others in [1, 1000, 5000] {
        among_endpoints(others)?;
    }
    for others in [1, 1000, 10_000] {
        among_ports(others)?;
    }
    Ok(())
}

/// Measures beside `others` dual-stack networks, each on a bridge of its own.
fn among_networks(others: u32) -> Result<(), KernelError> {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let before = kernel_memory();
    for number in 0..others {
        firewall.install(&attachment(number), &masquerades(number))?;
    }
    let title = format!("{others} networks, {} KiB of the kernel's memory", kernel_memory().saturating_sub(before));
    heading(&title, &["install", "close", "remove", "close", "shared", "close"]);
    let me = AttachmentId::new("mine", "c1", "eth0");
    let first = AttachmentId::new("mine", "c0", "eth0");
    let v4 = &masquerades(others)[..1];
    let mut all = masquerades(others);
    all.push(Intent::Isolate { device: format!("br{others}"), internal: true, isolated: false });
    for (what, intents) in [("IPv4", v4), ("dual stack, internal", &all)] {
        let mut columns = Columns::default();
        for _ in 0..40 {
            columns.time(0, |firewall| firewall.install(&me, intents))?;
            columns.time(2, |firewall| firewall.remove(PluginRules::Driver, &me, Some(intents)))?;
            columns.time(4, |firewall| firewall.remove_shared("mine"))?;
        }
        columns.show(&format!("  first and last, {what}"));
        firewall.install(&first, intents)?;
        let mut columns = Columns::default();
        for _ in 0..400 {
            columns.time(0, |firewall| firewall.install(&me, intents))?;
            columns.time(2, |firewall| firewall.remove(PluginRules::Driver, &me, Some(intents)))?;
        }
        columns.show(&format!("  in between, {what}"));
        firewall.remove_shared("mine")?;
    }
    for number in 0..others {
        firewall.remove_shared(&attachment(number).network)?;
    }
    Ok(())
}

/// Measures beside `others` endpoints of the same network, each with a source address check.
fn among_endpoints(others: u32) -> Result<(), KernelError> {
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let spoof = |number: u32| Intent::SpoofCheck {
        port: format!("veth{number}"),
        mac: Mac([2, 0, 0, 0, (number >> 8) as u8, number as u8]),
    };
    let before = kernel_memory();
    let endpoint = |number: u32| AttachmentId::new("net0", format!("other{number}"), "eth0");
    for number in 0..others {
        let mut intents = masquerades(0);
        intents.push(spoof(number));
        firewall.install(&endpoint(number), &intents)?;
    }
    let title = format!("{others} endpoints, {} KiB of the kernel's memory", kernel_memory().saturating_sub(before));
    heading(&title, &["install", "close", "remove", "close"]);
    let me = AttachmentId::new("net0", "c1", "eth0");
    let mut all = masquerades(0);
    for (what, rounds) in [("dual stack", 400), ("dual stack and address check", 40)] {
        let mut columns = Columns::default();
        for _ in 0..rounds {
            columns.time(0, |firewall| firewall.install(&me, &all))?;
            columns.time(2, |firewall| firewall.remove(PluginRules::Driver, &me, Some(&all)))?;
        }
        columns.show(&format!("  in between, {what}"));
        all.push(spoof(others));
    }
    firewall.remove_invalid(PluginRules::Driver, "net0", &[])?;
    firewall.remove_shared("net0")
}

/// Measures beside `others` published ports, each of another container.
fn among_ports(others: u16) -> Result<(), KernelError> {
    let publish = |number: u16, protocol: Protocol| {
        let target = IpNet::new_assert(Ipv4Addr::from(0x0a00_0003 + u32::from(number)).into(), 8);
        Intent::Publish(Publication {
            target,
            device: Some("br0".into()),
            has_default_route: true,
            ports: vec![PublishedPort { protocol, host: None, port: 20_000 + number, target_port: 80 }],
            masquerade: Hairpin::SameNetwork,
            backend: Backend::Nftables,
            conditions: Vec::new(),
            mark: SetMark::Bit(13),
            ingress: false,
            may_wait: false,
            has_forwarder: false,
            gives_way: false,
            confined_ports: Vec::new(),
        })
    };
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let before = kernel_memory();
    let other = |number: u16| AttachmentId::new("net0", format!("other{number}"), "eth0");
    for number in 0..others {
        firewall.install(&other(number), &[publish(number, Protocol::Tcp)])?;
    }
    let title =
        format!("{others} published ports, {} KiB of the kernel's memory", kernel_memory().saturating_sub(before));
    heading(&title, &["install", "close", "remove", "close", "nothing", "close"]);
    let me = AttachmentId::new("net0", "c1", "eth0");
    let without_ports = AttachmentId::new("net0", "c2", "eth0");
    for (what, protocol) in [("one more, TCP", Protocol::Tcp), ("one more, UDP", Protocol::Udp)] {
        let mut columns = Columns::default();
        for _ in 0..60 {
            columns.time(0, |firewall| firewall.install(&me, &[publish(others, protocol)]))?;
            columns.time(2, |firewall| firewall.remove(PluginRules::Portmap, &me, None))?;
            columns.time(4, |firewall| firewall.remove(PluginRules::Portmap, &without_ports, None))?;
        }
        columns.show(&format!("  {what}; DEL of one without ports"));
    }
    firewall.remove_invalid(PluginRules::Portmap, "net0", &[])
}

fn attachment(number: u32) -> AttachmentId {
    AttachmentId::new(format!("net{number}"), "other", "eth0")
}

fn masquerades(network: u32) -> Vec<Intent> {
    let v4 = IpNet::new_assert(Ipv4Addr::from(0x0a00_0003 + network * 256).into(), 24);
    let v6 = IpNet::new_assert(Ipv6Addr::from((0xfd00 << 112) + (u128::from(network) << 64) + 3).into(), 64);
    let device = format!("br{network}");
    let masquerade =
        |address| Intent::Masquerade { device: device.clone(), address, outbound: None, backend: Backend::Nftables };
    [v4, v6].map(masquerade).into()
}

/// The memory of the machine's kernel, in KiB. The kernel frees old versions of a set of ranges some time after the
/// transaction.
#[expect(clippy::disallowed_methods, reason = "the kernel says nothing when it has freed what it no longer needs")]
fn kernel_memory() -> u64 {
    std::thread::sleep(Duration::from_secs(1));
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let value = |line: &str| line.split_whitespace().nth(1).and_then(|number| number.parse::<u64>().ok());
    let counted = |line: &&str| ["SUnreclaim:", "VmallocUsed:", "Percpu:"].iter().any(|name| line.starts_with(name));
    text.lines().filter(counted).filter_map(value).sum()
}

/// The times of up to three calls, and of closing the socket after each.
#[derive(Default)]
struct Columns([Vec<Duration>; 6]);

impl Columns {
    /// Makes a call with a new socket, like a new process.
    fn time(
        &mut self,
        column: usize,
        call: impl FnOnce(&mut HostFirewall) -> Result<(), KernelError>,
    ) -> Result<(), KernelError> {
        let start = Instant::now();
        let mut firewall = HostFirewall::new(linux::is_own_address);
        call(&mut firewall)?;
        self.0[column].push(start.elapsed());
        let start = Instant::now();
        drop(firewall);
        self.0[column + 1].push(start.elapsed());
        Ok(())
    }

    /// Prints a line with the median and the ninth decile of each.
    #[expect(clippy::print_stdout, reason = "the output is what an example is for")]
    fn show(mut self, what: &str) {
        print!("{what:<42}");
        for times in self.0.iter_mut().filter(|times| !times.is_empty()) {
            times.sort();
            let at = |part: usize| times[times.len() * part / 10].as_micros();
            print!(" {:>6} {:>6}", at(5), at(9));
        }
        println!();
    }
}

#[expect(clippy::print_stdout, reason = "the output is what an example is for")]
fn heading(title: &str, columns: &[&str]) {
    print!("{title:<42}");
    for column in columns {
        print!(" {column:>13}");
    }
    println!();
}
