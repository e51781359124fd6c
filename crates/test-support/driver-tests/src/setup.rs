//! What a plugin's test module must provide.

use std::fmt::Debug;

use cni_protocol::AddResult;
use fake_kernel::FakeKernel;

use crate::case::Case;
use crate::plugin::TestedPlugin;

/// Describes how a plugin is tested, and where it differs from other plugins.
pub trait TestSetup: Debug + Clone + Sync + 'static {
    /// The plugin: [`TestedDriver`](crate::TestedDriver) or [`TestedChainedPlugin`](crate::TestedChainedPlugin) of its
    /// type.
    type Plugin: TestedPlugin;
    /// The configurations to test.
    const CASES: &'static [Case];
    /// DEL succeeds even if it could not remove something. The next DEL removes it.
    const DEL_IGNORES_ERRORS: bool = false;

    /// Creates what the configurations need on the host, for example the master of a macvlan.
    fn prepare_host(_kernel: &mut FakeKernel) {}

    /// Adds objects to the selected sandbox that earlier plugins of the chain would have created. `prev_result` is
    /// their result.
    fn prepare_sandbox(_kernel: &mut FakeKernel, _prev_result: &AddResult) {}

    /// Returns an additional JSON member for a container's configuration, usually `runtimeConfig`. The `number` is
    /// unique for each container. DEL gets the member only together with prevResult.
    fn runtime_config(_number: u8) -> String {
        String::new()
    }

    /// Whether this line of the host's state may remain after DEL and GC, for example the bridge.
    fn may_remain(_case: &Case, _line: &str) -> bool {
        false
    }

    /// Whether DEL needs `CNI_NETNS` as long as the sandbox exists.
    fn del_needs_sandbox(_case: &Case) -> bool {
        false
    }

    /// Whether GC leaves something that disappears only with the sandbox. Then the tests delete the sandboxes of
    /// invalid attachments before GC.
    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        false
    }
}
