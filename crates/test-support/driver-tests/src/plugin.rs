//! A common interface through which the tests call drivers and chained plugins.

use std::fmt::Debug;
use std::ops::Deref;

use cni_protocol::{AddResult, Command, Error, Interface, Request};
use fake_kernel::{FakeKernel, FaultyKernel};
use lifecycle::Ipam;
use model::{AttachmentId, Chained, Context, Driver, Kernel, KernelNames, LinkKind, LinkSpec, Mac, Netns, Peer};

use crate::case::Case;
use crate::ipam::ipam_result;
use crate::request::netns_path;

/// What a plugin works with during one request.
pub struct Call<'a> {
    /// The kernel. Its sandbox is selected if the request has `CNI_NETNS`.
    pub kernel: &'a mut FaultyKernel<FakeKernel>,
    /// The IPAM plugin, if the configuration has one.
    pub ipam: Option<&'a dyn Ipam>,
    /// The attachment. GC uses only its network.
    pub attachment: &'a AttachmentId,
}

impl Call<'_> {
    fn netns_path(&self) -> String {
        netns_path(&self.attachment.container)
    }
}

/// A driver or a chained plugin, with its parsed configuration.
pub trait TestedPlugin: Debug + Clone + Sync + Sized {
    /// The `type` in the configuration.
    const TYPE: &'static str;
    /// Whether the plugin is a driver: the first plugin of a list, which calls the IPAM plugin.
    const IS_DRIVER: bool;

    /// Parses the configuration of a request.
    fn parse(request: Request, context: &Context<'_>) -> Result<Self, Error>;

    /// Whether the plugin calls an IPAM plugin.
    fn uses_ipam(&self) -> bool;

    /// Does what the previous plugins of the list do in ADD, and returns their result. The container's sandbox is
    /// selected, and its addresses end with `number`.
    fn run_previous_plugins(case: &Case, kernel: &mut FakeKernel, attachment: &AttachmentId, number: u8) -> AddResult;

    /// Runs ADD.
    fn add(&self, call: Call<'_>, prev_result: AddResult) -> Result<AddResult, Error>;

    /// Runs DEL. Some runtimes send no prevResult.
    fn del(&self, call: Call<'_>, prev_result: Option<&AddResult>) -> Result<(), Error>;

    /// Runs CHECK.
    fn check(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error>;

    /// Runs REPAIR.
    fn repair(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error>;

    /// Runs GC.
    fn gc(&self, call: Call<'_>, valid: &[AttachmentId]) -> Result<(), Error>;
}

/// A driver with its parsed configuration.
#[derive(Debug, Clone)]
pub struct TestedDriver<D>(D);

impl<D> Deref for TestedDriver<D> {
    type Target = D;

    fn deref(&self) -> &D {
        &self.0
    }
}

impl<D: Driver + Debug + Clone + Sync> TestedPlugin for TestedDriver<D> {
    const TYPE: &'static str = D::TYPE;
    const IS_DRIVER: bool = true;

    fn parse(request: Request, context: &Context<'_>) -> Result<Self, Error> {
        D::parse(&request, context).map(Self)
    }

    fn uses_ipam(&self) -> bool {
        self.ipam().is_some()
    }

    fn run_previous_plugins(
        _case: &Case,
        _kernel: &mut FakeKernel,
        _attachment: &AttachmentId,
        _number: u8,
    ) -> AddResult {
        AddResult::default()
    }

    fn add(&self, call: Call<'_>, _prev_result: AddResult) -> Result<AddResult, Error> {
        let netns = call.netns_path();
        lifecycle::Verbs::new(&self.0, call.ipam).add(call.kernel, call.attachment, &netns)
    }

    fn del(&self, call: Call<'_>, prev_result: Option<&AddResult>) -> Result<(), Error> {
        lifecycle::Verbs::new(&self.0, call.ipam).del(call.kernel, call.attachment, prev_result)
    }

    fn check(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error> {
        let netns = call.netns_path();
        lifecycle::Verbs::new(&self.0, call.ipam).check(call.kernel, call.attachment, &netns, Some(prev_result))
    }

    fn repair(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error> {
        let netns = call.netns_path();
        lifecycle::Verbs::new(&self.0, call.ipam).repair(call.kernel, call.attachment, &netns, Some(prev_result))
    }

    fn gc(&self, call: Call<'_>, valid: &[AttachmentId]) -> Result<(), Error> {
        lifecycle::Verbs::new(&self.0, call.ipam).gc(call.kernel, &call.attachment.network, valid)
    }
}

/// A chained plugin with its parsed configuration. The previous plugin has connected the container to the bridge `cni0`
/// by a veth pair.
#[derive(Debug, Clone)]
pub struct TestedChainedPlugin<C>(C);

impl<C> Deref for TestedChainedPlugin<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

impl<C: Chained + Debug + Clone + Sync> TestedPlugin for TestedChainedPlugin<C> {
    const TYPE: &'static str = C::TYPE;
    const IS_DRIVER: bool = false;

    fn parse(mut request: Request, context: &Context<'_>) -> Result<Self, Error> {
        if request.command == Command::Add {
            // Parse as for CHECK: for ADD, `tuning` would read the allowed sysctls from the real host.
            request.command = Command::Check;
        }
        C::parse(&request, context).map(Self)
    }

    fn uses_ipam(&self) -> bool {
        false
    }

    fn run_previous_plugins(case: &Case, kernel: &mut FakeKernel, attachment: &AttachmentId, number: u8) -> AddResult {
        let host_end = if case.foreign_veth { format!("veth1a2b3c{number:02x}") } else { attachment.host_link() };
        // Ignore EEXIST: an earlier container may have created the bridge.
        let _ = kernel.create(&LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering: false }));
        let mac = |side| Some(Mac([2, 0, 0, 0, side, number]));
        let peer = Peer { name: attachment.ifname.clone(), netns: Netns::Sandbox, mac: mac(1) };
        let spec = LinkSpec { up: true, master: Some("cni0".into()), mac: mac(0), ..LinkSpec::veth(&host_end, peer) };
        kernel.create(&spec).unwrap();
        let interface = |name: &str, sandbox: String| Interface { name: name.into(), sandbox, ..Interface::default() };
        let mut result = ipam_result(case, number);
        result.interfaces = vec![
            interface("cni0", String::new()),
            interface(&host_end, String::new()),
            interface(&attachment.ifname, netns_path(&attachment.container)),
        ];
        result.ips.iter_mut().for_each(|ip| ip.interface = Some(2));
        result
    }

    fn add(&self, call: Call<'_>, prev_result: AddResult) -> Result<AddResult, Error> {
        lifecycle::add_chained(&self.0, call.kernel, call.attachment, prev_result)
    }

    fn del(&self, call: Call<'_>, prev_result: Option<&AddResult>) -> Result<(), Error> {
        lifecycle::del_chained(&self.0, call.kernel, call.attachment, prev_result.cloned())
    }

    fn check(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error> {
        let expected = lifecycle::ExpectedRules::All;
        lifecycle::check_chained(
            &self.0,
            call.kernel,
            call.attachment,
            prev_result.clone(),
            lifecycle::Scope::All,
            expected,
        )
    }

    fn repair(&self, call: Call<'_>, prev_result: &AddResult) -> Result<(), Error> {
        lifecycle::repair_chained(&self.0, call.kernel, call.attachment, prev_result.clone(), lifecycle::Scope::All)
    }

    fn gc(&self, call: Call<'_>, valid: &[AttachmentId]) -> Result<(), Error> {
        lifecycle::gc_chained(&self.0, call.kernel, &call.attachment.network, valid)
    }
}
