//! Checks that the kernel has the modules for cnm's nftables rules. The kernel loads modules on demand, but some
//! kernels are built without them.
//!
//! For a missing module, the kernel reports only `ENOENT`. So the check sends a transaction in which each step needs
//! one module, and sees which step fails. The transaction is never committed.

use model::errno::ENOENT;
use model::{Family, KernelError};

use crate::definition::INET;
use crate::wire::{Expression, Hook, HookPoint, Nft, Request, Rule, Step};

/// The first kernel whose maps can hold values over 16 bytes, which cnm needs for an IPv6 address with a port.
const OLDEST_KERNEL: (u32, u32) = (5, 8);

/// The netlink requests that look up two of cnm's NAT chains. If either chain exists, the kernel evidently has the
/// modules for cnm's rules, so the caller can skip the slow [`check_available`].
pub const REQUESTS: [Request<'static>; 2] =
    [Request::Chain(INET, "ipmasq-postrouting"), Request::Chain(INET, "publish-prerouting")];

/// Fails with the name of the first missing kernel module. The test is a dry run that takes about 10 ms.
pub fn check_available(nft: &mut Nft) -> Result<(), KernelError> {
    let Some(module) = find_missing(nft, None)? else { return Ok(()) };
    let message = format!("this kernel lacks the module {module}: install it, or use the iptables backend");
    Err(KernelError::new("use nftables", ENOENT, message))
}

/// Names the kernel module for lack of which a transaction has failed, if that is the cause of `error`. It is meant for
/// the tables of a Kubernetes node, which have no iptables backend.
pub fn explain_on_node(nft: &mut Nft, error: KernelError) -> KernelError {
    if error.errno != ENOENT {
        return error;
    }
    // Counters are a module of their own before Linux 5.17.
    let counter = ("nft_counter", Rule::default().then([Expression::Counter]));
    let Ok(Some(module)) = find_missing(nft, Some(counter)) else { return error };
    let message = format!(
        "this kernel lacks the module {module}; run `modprobe {module}` on the node, or boot a kernel that has it"
    );
    KernelError::other("use nftables", message)
}

/// Returns the first missing module. `further` is one more module to test, with a rule that needs it.
fn find_missing(nft: &mut Nft, further: Option<(&'static str, Rule)>) -> Result<Option<&'static str>, KernelError> {
    let chain = |name: &str, point| Step::AddChain(INET, name.into(), Some(Hook::nat(point, 0)));
    let rule = |chain: &str, rule| Step::AddRule(INET, chain.into(), rule);
    // The DNAT target (address and port) is all zeros. It does not matter, because the rule is never committed.
    let dnat = Rule::default().then([Expression::Immediate(vec![0; 8]), Expression::Dnat { family: Family::V4 }]);
    let (modules, steps): (Vec<&'static str>, Vec<Step>) = [
        ("nf_tables_inet", Step::AddTable(INET, "")),
        ("nft_chain_nat", chain("try-prerouting", HookPoint::Prerouting)),
        ("nft_chain_nat", chain("try-postrouting", HookPoint::Postrouting)),
        ("nft_ct", rule("try-prerouting", Rule::default().redirected())),
        ("nft_fib_inet", rule("try-prerouting", Rule::default().daddr_local())),
        ("nft_nat", rule("try-prerouting", dnat)),
        ("nft_masq", rule("try-postrouting", Rule::default().then([Expression::Masquerade]))),
    ]
    .into_iter()
    .chain(further.map(|(module, test)| (module, rule("try-postrouting", test))))
    .unzip();
    match nft.dry_run(&steps)? {
        Some((step, ENOENT)) => Ok(Some(modules[step])),
        // Ignore other errors: the real transaction reports them with more context.
        _ => Ok(None),
    }
}

/// Whether the kernel is too old for the backend nftables.
pub fn is_old_kernel() -> bool {
    kernel_version().is_some_and(|version| version < OLDEST_KERNEL)
}

/// Returns the version of the running kernel: major, minor.
pub fn kernel_version() -> Option<(u32, u32)> {
    let system = nix::sys::utsname::uname().ok()?;
    let text = system.release().to_str()?;
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}
