//! Connectivity probes ("questions"), and the comparison of their results ("answers").

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::connectivity::server::ask_patiently;
use crate::connectivity::{Container, PORT, in_threads};
use crate::{Host, Namespace, OUTSIDE, Sandbox, UPLINK};

/// How many probes run at the same time. Most of their time is spent waiting for a timeout.
const THREADS: usize = 64;

/// The result of each connectivity probe, by network and probe.
///
/// The names and addresses of the two containers in a pair are replaced by X and Y, so that different pairs can be
/// compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answers(BTreeMap<(String, String), String>);

struct Question<'a> {
    network: &'a str,
    text: String,
    from: &'a Namespace,
    target: SocketAddr,
    udp: bool,
    pair: [&'a Container; 2],
}

impl Answers {
    /// Runs all probes for each pair of containers in the same network, X from `first` and Y from `second`.
    #[must_use]
    pub fn ask(host: &Host, outside: &Sandbox, first: &[Container], second: &[Container]) -> Self {
        let pairs = first.iter().filter_map(|x| Some((x, second.iter().find(|y| y.network() == x.network())?)));
        let visitor = second.first();
        let questions = pairs.flat_map(|(x, y)| {
            let mut places: Vec<(&str, &Namespace)> = vec![("outside", outside), ("host", host), ("Y", &y.sandbox)];
            let mut questions = about_addresses(&places, x, y);
            places.push(("X", &x.sandbox));
            places.extend(visitor.filter(|other| other.name() != y.name()).map(|other| ("other", &*other.sandbox)));
            questions.extend(about_port(&places, x, y));
            questions
        });
        let of_host: Vec<String> = host
            .json("ip -j addr")
            .as_array()
            .into_iter()
            .flatten()
            .flat_map(|link| {
                let addresses = link["addr_info"].as_array().cloned().unwrap_or_default();
                addresses.into_iter().filter_map(|address| address["local"].as_str().map(str::to_owned))
            })
            .collect();
        let answer = |question: Question<'_>| {
            let answer = ask_patiently(question.from, question.target, question.udp);
            ((question.network.to_owned(), question.text), hide_names(&answer, question.pair, &of_host))
        };
        Self(in_threads(THREADS, questions.collect(), answer).into_iter().collect())
    }

    /// Returns one line for each probe whose result differs from `before`.
    #[must_use]
    pub fn differences(&self, before: &Self) -> Vec<String> {
        let changed = self.0.iter().filter_map(|(key @ (network, question), answer)| {
            let old = before.0.get(key).filter(|old| *old != answer)?;
            Some(format!("{network}: {question}: {answer}; before: {old}"))
        });
        changed.collect()
    }

    /// Whether the outside machine has reached the published port of the network's first container.
    #[must_use]
    pub fn is_published(&self, network: &str) -> bool {
        let key = (network.to_owned(), format!("outside to port at {}", UPLINK[0]));
        self.0.get(&key).is_some_and(|answer| answer.starts_with("X "))
    }
}

/// Returns the probes of the containers' addresses and of the outside machine.
fn about_addresses<'a>(places: &[(&str, &'a Namespace)], x: &'a Container, y: &'a Container) -> Vec<Question<'a>> {
    let question = |text: String, from: &'a Namespace, address: IpAddr, udp| Question {
        network: x.network(),
        text,
        from,
        target: (address, PORT).into(),
        udp,
        pair: [x, y],
    };
    let mut questions = Vec::new();
    for address in x.addresses() {
        let version = if address.is_ipv6() { "IPv6" } else { "IPv4" };
        questions.extend(
            places.iter().map(|(name, place)| question(format!("{name} to X, {version}"), place, address, false)),
        );
        let outside_address = OUTSIDE[usize::from(address.is_ipv6())].parse().expect("an address");
        questions.push(question(format!("X to outside, {version}"), &x.sandbox, outside_address, false));
    }
    questions.extend(y.addresses().into_iter().map(|address| {
        question(format!("X to Y, UDP, {}", if address.is_ipv6() { "IPv6" } else { "IPv4" }), &x.sandbox, address, true)
    }));
    questions
}

/// Returns the probes of the published port of container `x`.
fn about_port<'a>(places: &[(&str, &'a Namespace)], x: &'a Container, y: &'a Container) -> Vec<Question<'a>> {
    let Some(port) = x.port else { return Vec::new() };
    let mut questions = Vec::new();
    let mut ask = |name: &str, from: &'a Namespace, address: &str, udp| {
        let target = (address.parse::<IpAddr>().expect("an address"), port).into();
        let text = format!("{name} to port at {address}{}", if udp { ", UDP" } else { "" });
        questions.push(Question { network: x.network(), text, from, target, udp, pair: [x, y] });
    };
    for (name, place) in places {
        ask(name, place, UPLINK[0], false);
        ask(name, place, UPLINK[0], true);
        if x.addresses().len() > 1 {
            ask(name, place, UPLINK[1], false);
        }
        if *name == "host" {
            ask(name, place, "127.0.0.1", false);
        }
    }
    questions
}

/// Replaces the names and addresses of the containers by X and Y, and the addresses of the host by its name, because
/// the kernel's choice of a source address depends on duplicate address detection.
fn hide_names(answer: &str, pair: [&Container; 2], of_host: &[String]) -> String {
    let role = |word: &str| {
        let is = |container: &Container| {
            word == container.name() || container.addresses().iter().any(|address| address.to_string() == word)
        };
        match pair.iter().position(|container| is(container)) {
            Some(0) => "X".to_owned(),
            Some(_) => "Y".to_owned(),
            None if of_host.iter().any(|address| address == word) => "host".to_owned(),
            None => word.to_owned(),
        }
    };
    answer.split(' ').map(role).collect::<Vec<_>>().join(" ")
}
