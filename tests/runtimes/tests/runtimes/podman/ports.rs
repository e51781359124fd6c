//! Published ports.

use cnm_tests::UPLINK;

use super::{PUBLISHED, start_podman};
use crate::{assert_answers, assert_no_answer};

#[test]
fn published_ports_are_reachable_from_everywhere() {
    let (podman, outside, before) = start_podman();
    let container = podman.run_container("web", "-p 8080:80 -p 8080:80/udp -p 9000-9002:90-92 -p 9000-9002:90-92/udp");
    for inside in [80, 90, 91, 92] {
        let published = if inside == 80 { 8080 } else { 8910 + inside };
        let _echo = container.echo_on(inside);
        assert_eq!(
            assert_answers(&outside, (UPLINK[0], published)).to_string(),
            "198.51.100.2",
            "the client's address"
        );
        for address in ["127.0.0.1", UPLINK[0], "10.88.0.1"] {
            assert_answers(&podman, (address, published));
        }
        for address in [UPLINK[0], "10.88.0.1"] {
            assert_answers(&container, (address, published));
        }
    }
    let other = podman.run_container("other", "");
    let _echo = container.echo_on(80);
    assert_answers(&other, (UPLINK[0], 8080));
    assert_no_answer(&outside, (UPLINK[0], 8081));
    drop((container, other));
    podman.remove_container("web");
    podman.remove_container("other");
    podman.assert_unchanged(&before);
}

#[test]
fn a_port_of_one_address_is_published_only_there() {
    let (podman, outside, _) = start_podman();
    podman.run("ip addr add 198.51.100.3/24 dev eth0");
    let container = podman.run_container("web", "-p 198.51.100.3:8080:80 -p 198.51.100.3:8080:80/udp");
    let _echo = container.echo_on(80);
    assert_answers(&outside, ("198.51.100.3", 8080));
    assert_answers(&podman, ("198.51.100.3", 8080));
    assert_no_answer(&outside, (UPLINK[0], 8080));
    assert_no_answer(&podman, ("127.0.0.1", 8080));
    podman.remove_container("web");
}

#[test]
fn a_port_on_127_0_0_1_is_reachable_only_from_the_host() {
    let (podman, outside, _) = start_podman();
    let container = podman.run_container("web", "-p 127.0.0.1:8080:80 -p 127.0.0.1:8080:80/udp");
    let _echo = container.echo_on(80);
    assert_answers(&podman, ("127.0.0.1", 8080));
    assert_no_answer(&outside, (UPLINK[0], 8080));
    podman.remove_container("web");
}

#[test]
fn a_port_can_be_used_again_after_its_container_was_removed() {
    let (podman, _outside, before) = start_podman();
    for name in ["one", "two"] {
        let container = podman.run_container(name, PUBLISHED);
        let _echo = container.echo_on(80);
        assert_answers(&podman, ("127.0.0.1", 8080));
        drop(container);
        podman.remove_container(name);
    }
    podman.assert_unchanged(&before);
}
