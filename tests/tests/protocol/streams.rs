//! Standard input and output of a call.

use cnm_tests::Host;

use crate::{call, network};

#[test]
fn invalid_json_is_a_decoding_error() {
    let host = Host::new();
    let before = host.snapshot();
    let json = network().bytes();
    for input in [
        &b""[..],
        b"   ",
        b"{",
        b"not json",
        b"\x00\xff\xfe",
        b"[]",
        b"\"text\"",
        b"{\"name\": 7}",
        b"{\"cniVersion\": [], \"name\": \"web\"}",
        &json[..json.len() - 1],
    ] {
        for verb in ["ADD", "DEL", "CHECK"] {
            let failure = call(&host, verb).stdin(input).run().fails();
            assert_eq!(failure.code, Some(6), "{failure:?} for {:?}", String::from_utf8_lossy(input));
        }
    }
    host.assert_unchanged(&before);
}

#[test]
fn version_does_not_read_standard_input() {
    let host = Host::new();
    call(&host, "VERSION").stdin(&b"garbage"[..]).run().succeeds();
    call(&host, "VERSION").closed_stdin().run().succeeds();
}

#[test]
fn closed_standard_input_is_an_error() {
    let host = Host::new();
    let before = host.snapshot();
    for verb in ["ADD", "DEL"] {
        let failure = call(&host, verb).closed_stdin().run().fails();
        assert!(matches!(failure.code, Some(5 | 6)), "{failure:?}");
    }
    host.assert_unchanged(&before);
}

#[test]
fn a_large_configuration_is_accepted() {
    let host = Host::new();
    let one = host.sandbox("one");
    let large = network().with("Documentation", "x".repeat(1 << 20));
    let result = host.add(&large, &one).result();
    assert_eq!(result.ip().to_string(), "10.1.2.2");
    host.del(&large, &one).succeeds_silently();
}

#[test]
fn standard_output_has_only_the_result() {
    let host = Host::new();
    let one = host.sandbox("one");
    // `result`, `succeeds_silently` and `fails` check that standard output has nothing else.
    let result = host.add(&network(), &one).result();
    host.check(&network().prev_result(&result), &one).succeeds_silently();
    host.del(&network(), &one).succeeds_silently();
    let _ = call(&host, "ADD").netns("/run/netns/none").run().fails();
}
