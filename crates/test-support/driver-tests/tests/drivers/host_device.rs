//! Tests of `host-device` on the fake kernel.

use driver_tests::{CONTAINER, Case, DUAL, DelInput, L2, Tamper, TestSetup, TestedDriver, V4, link_named};
use fake_kernel::{FakeKernel, Fault};
use host_device::HostDevice;
use model::{Change, Kernel, LinkKind, LinkName, LinkSpec, Mac, Netns};

use crate::common::{eth0, golden, prepare, tampers};

#[derive(Debug, Clone)]
struct HostDeviceSetup;

type TestHost = driver_tests::TestHost<HostDeviceSetup>;

/// The host has a card for each container: `card2` and so on. Cards with even numbers are up, and have settings.
fn cards() -> impl Iterator<Item = u8> {
    2..=4
}

impl TestSetup for HostDeviceSetup {
    type Plugin = TestedDriver<HostDevice>;
    const CASES: &'static [Case] =
        &[Case { name: "v4", ..V4 }, Case { name: "dual", ..DUAL }, Case { name: "l2", ..L2 }];

    fn prepare_host(kernel: &mut FakeKernel) {
        for number in cards() {
            let index = kernel.add_hardware(Netns::Host, &format!("card{number}"), Mac([2, 0, 0, 0, 1, number]));
            let card = || LinkName::Index(index);
            if number % 2 == 0 {
                let alias = Change::Alias(card(), "to the switch, port 7".into());
                let changes = [alias, Change::Group(card(), 7), Change::Up(card(), true)];
                prepare::apply_changes(kernel, Netns::Host, &changes);
            }
        }
    }

    fn runtime_config(number: u8) -> String {
        format!(r#""device": "card{number}""#)
    }

    /// DEL needs `CNI_NETNS` to move the device out of a sandbox that still exists.
    fn del_needs_sandbox(_case: &Case) -> bool {
        true
    }

    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        true
    }
}

driver_tests::test_driver!(HostDeviceSetup, concurrent: &["dual"]);

#[test]
fn del_fails_until_the_old_name_is_free() {
    let mut host = prepare::attached_host::<HostDeviceSetup>("v4");
    host.kernel.create(&LinkSpec::new("card2", LinkKind::Dummy)).unwrap();
    let error = host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap_err();
    assert!(error.msg.starts_with("give card2 back to the host: File exists"), "{error}");
    host.select_sandbox(CONTAINER);
    assert!(host.kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().up, "the container keeps it");
    assert!(host.change(Netns::Host, Change::DeleteLink(link_named("card2"))));
    host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
    let card = host.kernel.link(Netns::Host, &link_named("card2")).unwrap().unwrap();
    assert_eq!((card.up, card.group, card.alias.as_str()), (true, 7, "to the switch, port 7"));
}

#[test]
fn the_next_add_takes_a_device_that_a_deleted_container_has_left() {
    let mut host = prepare::attached_host::<HostDeviceSetup>("v4");
    host.destroy_sandbox(CONTAINER);
    assert!(host.kernel.link(Netns::Host, &eth0()).unwrap().is_some(), "the kernel has moved it to the host");
    host.add_sandbox("one");
    let mut again = TestHost::for_case("v4");
    again.kernel = host.kernel.clone();
    again.add_sandbox("two");
    again.add("two", Fault::Never).result.unwrap();
    again.select_sandbox("two");
    let alias = again.kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().alias;
    assert!(alias.contains("id: two, device: card2, group: 7, state: up"), "{alias}");
}

#[test]
fn del_gives_back_a_device_that_the_reference_plugin_has_taken() {
    let mut host = TestHost::for_case("v4");
    host.add_sandbox(CONTAINER);
    let card = host.kernel.link(Netns::Host, &link_named("card3")).unwrap().unwrap();
    host.kernel.move_link(Netns::Host, card.index, "eth0").unwrap();
    assert!(host.change(Netns::Sandbox, Change::Alias(eth0(), "card3".into())));
    host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
    assert_eq!(host.kernel.link(Netns::Host, &link_named("card3")).unwrap().unwrap().alias, "");
}

const TAMPERS: &[Tamper<HostDeviceSetup>] = &[
    Tamper {
        name: "the device is renamed",
        apply: |host, _| {
            host.change(Netns::Sandbox, Change::Up(eth0(), false))
                && host.change(Netns::Sandbox, Change::Rename(eth0(), "net7".into()))
        },
        error: "interface eth0 in the sandbox is missing",
    },
    tampers::set_link_down(),
    tampers::change_link_mac("has MAC 02:09:09:09:09:09, not 02:00:00:00:01:0"),
    tampers::change_link_alias(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the device is renamed",
    "the link gets the alias of another attachment",
    "the link gets another MAC",
]);

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    prepare::add_uplink(&mut host);
    golden::compare_driver_on_host::<HostDevice>("host-device", 14, host);
}
