//! Supports the pod network mode `overlay`, in which all pods share one `vxlan-overlay` network. This file determines
//! the overlay's settings for a node that joins the cluster.
//!
//! COMPAT(0.2.0): a cluster that was installed with cnm 0.2.0 keeps this mode until the operator changes `MODE` in
//! cnm's Kubernetes manifest.

pub mod network;
pub mod nodes;
pub(crate) mod plugin_names;

use anyhow::Context;
use pod_routes::{Mode, Nodes, OverlaySettings};

use crate::settings::Settings;

/// Returns the overlay's settings for a new node. They are copied from the other nodes' annotations. Values that are
/// set in cnm's Kubernetes manifest (`settings`) take precedence.
///
/// Returns `None` if the new node should use the routed pod network instead of the overlay. That is the case if the
/// manifest sets no `MODE`, and some node already runs in a mode other than `overlay`.
///
/// # Errors
/// If no node has advertised the overlay's settings in its annotations yet, and the manifest sets no `POD_SUBNETS`.
pub fn settings_from_nodes(settings: &Settings, nodes: &Nodes) -> anyhow::Result<Option<OverlaySettings>> {
    let mut advertised = nodes.values().filter_map(|node| node.advertisement.as_ref());
    if settings.mode.is_none() && advertised.clone().any(|advertisement| advertisement.mode != Mode::Overlay) {
        return Ok(None);
    }
    settings.overlay(advertised.find_map(|advertisement| advertisement.overlay.clone())).map(Some).context(
        "this cluster uses the overlay network of cnm 0.2.0, but no node has advertised the overlay's settings in its \
         annotations yet; wait until cnm's pod runs on a node that uses the overlay. If there is no such node any \
         more, set MODE to vxlan in cnm's manifest",
    )
}

#[cfg(test)]
mod tests {
    use pod_routes::{Advertisement, Node};

    use super::*;
    use crate::conflist::parse_overlay_settings;
    use crate::settings::tests::parse;

    fn overlay() -> OverlaySettings {
        OverlaySettings { subnets: vec!["10.42.0.0/16".parse().unwrap()], encrypted: true, mtu: Some(1400) }
    }

    #[test]
    fn an_upgraded_node_keeps_its_settings() {
        let installed = network::configuration("node1", &overlay(), &["10.42.1.0/24".parse().unwrap()]).unwrap();
        assert_eq!(parse(&[]).unwrap().overlay(parse_overlay_settings(&installed)), Some(overlay()));
        assert_eq!(parse_overlay_settings(&pod_routes::configuration(&overlay().subnets, 1450)), None);
    }

    #[test]
    fn a_new_node_follows_the_others() {
        let of = |modes: &[Mode]| {
            let node = |mode: &Mode| {
                let overlay = (*mode == Mode::Overlay).then(overlay);
                let advertisement = Some(Advertisement { mode: *mode, overlay, ..Advertisement::default() });
                (mode.to_string(), Node { advertisement, ..Node::default() })
            };
            settings_from_nodes(&parse(&[]).unwrap(), &modes.iter().map(node).collect()).ok()
        };
        assert_eq!(of(&[]), None);
        assert_eq!(of(&[Mode::Overlay]), Some(Some(overlay())));
        assert_eq!(of(&[Mode::Overlay, Mode::Vxlan]), Some(None));
    }
}
