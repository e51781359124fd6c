//! DEL of published ports.

use cnm_tests::{Host, UPLINK};

use crate::portmap::{mapping, network, portmap};

#[test]
fn without_ports_nothing_is_created() {
    let host = Host::new();
    let web = network("web", 2);
    host.prepare_network(&web);
    let (one, first) = host.attach(&web, "one");
    let before = host.snapshot();
    for conf in [portmap(&web, &[]), portmap(&web, &[]).without("runtimeConfig")] {
        assert_eq!(host.add_chained(&conf, &one, &first).result(), first);
        host.assert_unchanged(&before);
        host.del(&conf.prev_result(&first), &one).succeeds_silently();
        host.assert_unchanged(&before);
    }
}

#[test]
fn del_is_idempotent_and_keeps_the_ports_of_others() {
    let host = Host::new();
    let outside = host.outside();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let (two, second) = host.attach(&web, "two");
    let (echo, other) = (one.echo(), two.echo());
    let conf = portmap(&web, &[mapping(8080, echo.port(), "tcp")]);
    let conf_of_two = portmap(&web, &[mapping(8081, other.port(), "tcp")]);
    host.add_chained(&conf, &one, &first).succeeds();
    host.add_chained(&conf_of_two, &two, &second).succeeds();
    for _ in 0..2 {
        host.del(&conf.clone().prev_result(&first), &one).succeeds_silently();
        assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None);
        assert!(outside.query_tcp((UPLINK[0], 8081)).is_some(), "the other container's port");
    }
}
