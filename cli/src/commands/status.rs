//! `cnm status`: whether sandboxes can be connected to a network now.

use cni::Error;
use libcni::runtime::Runtime;
use networks::store;
use serde_json::json;

use crate::output::{Output, Style};

/// `cnm status NETWORK`.
pub(crate) fn status(runtime: &Runtime, argument: &str, style: Style) -> Result<Output, Error> {
    let network = store::needed_network(runtime, argument)?;
    let has_status = networks::status::status(runtime, &network)?;

    let mut text = style.green(&format!("{} is ready", network.name));
    if !has_status {
        text += &format!(
            " (the plugins exist and support CNI {}; run as root, those that support CNI 1.1.0 also check the host)",
            network.version
        );
    }
    Ok(Output::new(text + "\n", json!({"network": network.name, "ready": true, "asked": has_status})))
}
