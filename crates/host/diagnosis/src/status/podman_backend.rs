//! Finds a switch to CNI that has outlived podman 4.

use cni_runtime::runtime::is_rootless_podman;
use installed_runtimes::podman::find_missing_cni;
use installed_runtimes::remedy::{describe_missing_cni, unset_backend_command};
use model::Problem;

use super::findings::Findings;

/// Warns if root's podman refuses every command because of its setting `network_backend`.
pub(super) fn examine(findings: &mut Findings) {
    if is_rootless_podman() {
        return;
    }
    match find_missing_cni() {
        Ok(Some(file)) => {
            let advice = format!("run: {}", unset_backend_command(&file));
            findings.add(Problem::warning(format!("podman {}", describe_missing_cni(&file)), advice));
        }
        Ok(None) => {}
        Err(error) => findings.not_examined.push(format!("podman's network backend: {error}")),
    }
}
