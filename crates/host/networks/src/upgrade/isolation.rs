//! COMPAT(0.8.0): reports the networks that stop reaching podman's own networks.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use netfilter::netavark::Isolation;

use super::all_networks;
use crate::podman_isolation::read_isolation;

/// Returns the names of the networks that 0.8.0 has not isolated from podman's own, and a message for the user.
pub fn describe_isolated_networks(runtime: &Runtime) -> Result<(Vec<String>, String), Error> {
    let networks = all_networks(runtime)?;
    let mut all_names = Vec::new();
    let mut text = String::new();
    for (isolation, others) in [
        (Isolation::Normal, "podman's isolated networks, such as those of Compose"),
        (Isolation::Strict, "podman's own networks, and networks with isolate=false"),
        (Isolation::Open, "networks with isolate=strict, the default of podman 6, and the other way round"),
    ] {
        let selected = networks.iter().filter(|network| read_isolation(network) == Some(isolation));
        let names = Vec::from_iter(selected.map(|network| network.name.clone()));
        if !names.is_empty() {
            text += &format!("unlike in 0.8.0, {} can reach only published ports in {others}\n", names.join(", "));
        }
        all_names.extend(names);
    }
    if !all_names.is_empty() {
        text += "  to let one container through, run `podman network connect OTHER_NETWORK CONTAINER`\n  \
                 to open a whole network, create it again with `-o isolate=false`, and the other one without \
                 isolate=strict\n";
    }
    Ok((all_names, text))
}
