//! The endpoints that exist in the kernel.

use fake_kernel::FakeKernel;
use lifecycle::connected_endpoints;
use model::{AttachmentId, Change, KernelNames, LinkKind, LinkName, MacvlanMode, leaving_group};

use crate::described::{Described, eth0};
use crate::{add_card, change};

#[test]
fn endpoints_are_connected_while_their_sandbox_exists() {
    let mut memory = FakeKernel::new();
    add_card(&mut memory, "up0", 1);
    Described::bridge().add(&mut memory).unwrap();
    let lan = AttachmentId::new("lan", "decaf", "eth1");
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let mut macvlan = Described::on_parent(kind);
    macvlan.endpoint.link.as_mut().unwrap().group = model::network_group("lan");
    macvlan.endpoint.link.as_mut().unwrap().name = "eth1".into();
    macvlan.join.endpoint.clear();
    macvlan.join.result.interfaces.clear();
    macvlan.add_as(&lan, &mut memory).unwrap();
    assert_eq!(connected_endpoints(&mut memory, None).unwrap(), [eth0(), lan.clone()]);

    // A DEL that was killed has left the link.
    let mut killed = memory.clone();
    change(&mut killed, Change::Group(LinkName::Name(eth0().host_link()), leaving_group("web")));
    assert_eq!(connected_endpoints(&mut killed, None).unwrap(), [lan]);
    memory.destroy_sandbox();
    assert_eq!(connected_endpoints(&mut memory, None).unwrap(), []);
}
