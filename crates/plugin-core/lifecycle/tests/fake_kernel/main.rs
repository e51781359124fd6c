//! Tests of `lifecycle` on the fake kernel that need no particular driver. They need no root.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod add;
mod check;
mod connected;
mod del;
mod described;
mod errors;
mod gc;
mod resources;
mod shaping;
mod status;
mod unused_links;

use fake_kernel::FakeKernel;
use model::{Address, Change, Kernel, LinkName, Netns, Parent, Route};

/// Applies a change on the host. It must succeed.
fn change(memory: &mut FakeKernel, change: Change) {
    change_in(memory, Netns::Host, change);
}

/// Applies a change. It must succeed.
fn change_in(memory: &mut FakeKernel, netns: Netns, change: Change) {
    memory.apply(netns, &[change]).remove(0).unwrap();
}

/// Adds a network card that is up. Returns its index.
fn add_card(memory: &mut FakeKernel, name: &str, number: u8) -> u32 {
    let index = memory.add_hardware(Netns::Host, name, model::Mac([2, 0, 0, 0, 0, number]));
    change(memory, Change::Up(LinkName::Index(index), true));
    index
}

fn add_address(memory: &mut FakeKernel, link: u32, address: &str) {
    change(memory, Change::AddAddress(LinkName::Index(link), Address::without_dad(address.parse().unwrap())));
}

fn add_default_route(memory: &mut FakeKernel, link: u32, gateway: &str) {
    let gateway = Some(gateway.parse().unwrap());
    change(memory, Change::AddRoute(Route { link, ..Route::new("0.0.0.0/0".parse().unwrap(), gateway) }));
}

/// A parent on the host.
fn parent(name: &str) -> Option<Parent> {
    Some(Parent { name: name.into(), netns: Netns::Host })
}

fn name(name: &str) -> LinkName {
    LinkName::Name(name.into())
}

fn exists(memory: &mut FakeKernel, netns: Netns, link: &str) -> bool {
    memory.link(netns, &name(link)).unwrap().is_some()
}
