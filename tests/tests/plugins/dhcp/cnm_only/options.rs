//! The routes and DNS settings of a lease.

use std::net::{IpAddr, Ipv4Addr};

use cnm_tests::{Conf, eventually};
use serde_json::json;

use super::scripted::Scripted;
use crate::dhcp::{Site, network};

const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

#[test]
fn classless_routes_are_requested_and_read_from_overloaded_fields() {
    let routes: String = (1..=14).map(|number| format!("10.20.{number}.0/24,10.1.2.20,")).collect();
    let routes = format!("--dhcp-option=121,{routes}0.0.0.0/0,10.1.2.1");
    // This filler makes the routes overflow the options field.
    let filler = format!("--dhcp-option-force=224,{}", "x".repeat(220));
    let site = Site::new(&[&routes, &filler, "--log-dhcp", "--log-facility=/run/dnsmasq.log"]);

    let (one, _) = site.host.attach(&network(), "one");
    assert!(one.has_route("10.20.14.0/24", "10.1.2.20"), "{:?}", one.routes());
    one.assert_reaches("198.51.100.2");
    eventually("the server has used option 52", || {
        let log = site.lan.router.read_file("/run/dnsmasq.log").unwrap_or_default();
        if log.contains("option: 52") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn every_driver_reports_the_dns_settings_of_the_lease() {
    let site = Scripted::new();
    site.server.change(|server| server.options.extend([(6, vec![10, 1, 2, 53]), (15, b"home.example".into())]));
    let expected = json!({ "nameservers": ["10.1.2.53"], "domain": "home.example", "search": ["home.example"] });
    let attach = |conf: Conf, name: &str| {
        let conf = conf.with("ipam", json!({ "type": "dhcp" }));
        let (sandbox, result) = site.host.attach(&conf, name);
        site.host.del(&conf, &sandbox).succeeds_silently();
        result["dns"].clone()
    };

    let own = json!({ "nameservers": ["10.1.2.54"] });
    assert_eq!(attach(network().with("dns", own.clone()), "configured"), own);
    assert_eq!(attach(network(), "macvlan"), expected);
    assert_eq!(attach(Conf::new("host-device", "lan").with("device", "eth0"), "device"), expected);
    site.host.ip_batch(&["link add br-lan up type bridge", "link set eth0 master br-lan up"]);
    assert_eq!(attach(Conf::new("bridge", "lan").with("bridge", "br-lan"), "bridge"), expected);
}

#[test]
fn the_resolver_asks_the_servers_of_the_current_lease() {
    let site = Scripted::new();
    let answers = [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 20)];
    let _servers = [site.lan.router.start_dns_server(answers[0]), site.lan.station.start_dns_server(answers[1])];
    site.server.change(|server| server.options.extend([(6, vec![10, 1, 2, 1]), (15, b"home.example".into())]));
    site.cnm("create -d macvlan -o parent=eth0 --ipam-driver dhcp lan");
    let web = site.host.sandbox("web");
    let output = site.cnm("connect lan web");
    assert!(output.contains("dns.podman home.example"), "{output}");
    web.assert_resolves(RESOLVER, "nas.home.example", &[answers[0].into()]);

    site.server.change(|server| drop(server.options.insert(6, vec![10, 1, 2, 20])));
    eventually("the new server is asked", || match web.resolve(RESOLVER, "nas.home.example") {
        Ok(addresses) if addresses == [answers[1]] => Ok(()),
        other => Err(format!("{other:?}")),
    });
    site.server.wait_for_renewal();
    site.cnm("check lan web");
}
