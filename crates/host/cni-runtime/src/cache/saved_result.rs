//! Defines [`SavedResult`], and converts it to and from JSON.

use std::borrow::Cow;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ipnet::IpNet;
use model::{AttachmentId, Mac};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::configuration::saved_plugin_kinds;
use crate::plugin_kind::PluginKind;

/// The name of libcni's file format. Each saved result has it in the JSON key `kind`.
const KIND: &str = "cniCacheV1";

/// A JSON object. It is printed with its keys in alphabetical order, like the maps of libcni.
pub type Object = Map<String, Value>;

/// What a runtime saves about an attachment: the inputs and the result of its ADD.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SavedResult {
    /// The attachment's id.
    pub id: AttachmentId,
    /// The path of the container's network namespace, or empty if it is unknown. The namespace may not exist any more.
    pub netns: String,
    /// The network configuration that ADD used.
    pub config: Vec<u8>,
    /// The keys and values of `CNI_ARGS`.
    pub args: Vec<(String, String)>,
    /// The runtime's capability arguments, such as `portMappings`. A plugin that declares a capability receives its
    /// value in `runtimeConfig`.
    pub capabilities: Object,
    /// The result of ADD. `None` while ADD is running, or if it was interrupted.
    pub result: Option<Object>,
}

/// An interface in the saved result of ADD.
#[derive(Debug, Clone, Copy)]
pub struct SavedInterface<'a> {
    /// The interface's name.
    pub name: &'a str,
    /// The MAC address as the plugin wrote it. Empty if the plugin reported no MAC address.
    pub mac_text: &'a str,
    /// Whether the interface is in the container's network namespace, and not on the host.
    pub is_in_sandbox: bool,
}

impl SavedInterface<'_> {
    /// Returns the MAC address, or `None` if it is missing or invalid.
    pub fn mac(&self) -> Option<Mac> {
        self.mac_text.parse().ok()
    }
}

/// The JSON of a saved result. The fields are in the same order as in Go's libcni.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FileContent<'a> {
    kind: String,
    container_id: String,
    config: Option<String>,
    if_name: String,
    network_name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    netns: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cni_args: Option<Vec<(String, String)>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    capability_args: Option<Cow<'a, Object>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    result: Option<Object>,
}

impl SavedResult {
    pub(super) fn to_bytes(&self) -> Result<Vec<u8>, serde_json::Error> {
        let content = FileContent {
            kind: KIND.into(),
            container_id: self.id.container.clone(),
            config: Some(BASE64.encode(&self.config)),
            if_name: self.id.ifname.clone(),
            network_name: self.id.network.clone(),
            netns: Some(self.netns.clone()).filter(|netns| !netns.is_empty()),
            cni_args: Some(self.args.clone()).filter(|args| !args.is_empty()),
            capability_args: Some(Cow::Borrowed(&self.capabilities)).filter(|capabilities| !capabilities.is_empty()),
            result: self.result.clone().filter(|result| !result.is_empty()),
        };
        // Escape these characters as Go's JSON encoder does. In JSON they can occur only inside strings, so replacing
        // them in the whole text is safe.
        let escapes =
            [('<', "\\u003c"), ('>', "\\u003e"), ('&', "\\u0026"), ('\u{2028}', "\\u2028"), ('\u{2029}', "\\u2029")];
        let text = serde_json::to_string(&content)?;
        Ok(escapes.iter().fold(text, |text, (character, escape)| text.replace(*character, escape)).into_bytes())
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        let content: FileContent<'_> = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if content.kind != KIND {
            return Err(format!("the key `kind` is {:?}, not {KIND}", content.kind));
        }
        if content.network_name.is_empty() || content.container_id.is_empty() || content.if_name.is_empty() {
            return Err("networkName, containerId or ifName is empty".into());
        }

        let config = BASE64
            .decode(content.config.unwrap_or_default())
            .map_err(|error| format!("the key `config` is not valid Base64: {error}"))?;
        // libcni before 1.2 (podman and containerd of Debian 12) does not save the namespace's path, but most results
        // contain that path in `sandbox`.
        let netns = content.netns.or_else(|| netns_of_result(content.result.as_ref()?)).unwrap_or_default();
        Ok(Self {
            id: AttachmentId::new(content.network_name, content.container_id, content.if_name),
            netns,
            config,
            args: content.cni_args.unwrap_or_default(),
            capabilities: content.capability_args.unwrap_or_default().into_owned(),
            result: content.result,
        })
    }

    /// Returns the interfaces that the result of ADD lists.
    pub fn interfaces(&self) -> impl Iterator<Item = SavedInterface<'_>> {
        let list = self.result.as_ref().and_then(|result| result.get("interfaces")?.as_array());
        list.into_iter().flatten().map(|interface| SavedInterface {
            name: interface["name"].as_str().unwrap_or_default(),
            mac_text: interface["mac"].as_str().unwrap_or_default(),
            is_in_sandbox: interface["sandbox"].as_str().is_some_and(|path| !path.is_empty()),
        })
    }

    /// Returns the container's interface (`ifname`), if the result of ADD lists it.
    pub fn sandbox_interface(&self) -> Option<SavedInterface<'_>> {
        self.interfaces().find(|interface| interface.name == self.id.ifname && interface.is_in_sandbox)
    }

    /// Returns a copy of the saved result with `path` as its network namespace. The result's `sandbox` fields are
    /// updated, too.
    #[must_use]
    pub fn with_netns(&self, path: &str) -> Self {
        let mut result = self.result.clone();
        let interfaces = result.as_mut().and_then(|result| result.get_mut("interfaces")?.as_array_mut());
        for interface in interfaces.into_iter().flatten().filter(|interface| interface["sandbox"] == *self.netns) {
            interface["sandbox"] = path.into();
        }
        Self { netns: path.to_owned(), result, ..self.clone() }
    }

    /// Whether the attachment is a pod's `lo` interface, which containerd attaches to the network `cni-loopback`.
    pub fn is_loopback(&self) -> bool {
        self.id.network == "cni-loopback"
    }

    /// Whether the attachment's network configuration uses the plugin Multus, which delegates to other networks.
    pub(super) fn is_from_multus(&self) -> bool {
        saved_plugin_kinds(&self.config).contains(&PluginKind::Multus)
    }

    /// Returns the IP addresses in the result of ADD, with their prefix lengths, like `10.1.2.3/24`.
    pub fn addresses(&self) -> Vec<&str> {
        let Some(result) = &self.result else { return Vec::new() };
        let addresses = result.get("ips").and_then(Value::as_array).into_iter().flatten().map(|ip| ip.get("address"));
        // Results before CNI 0.3.0 have one address of each family.
        let legacy_addresses = ["ip4", "ip6"].into_iter().map(|key| result.get(key).and_then(|ip| ip.get("ip")));
        addresses.chain(legacy_addresses).flatten().filter_map(Value::as_str).collect()
    }

    /// Returns the [addresses](Self::addresses) that are valid.
    pub fn ip_nets(&self) -> Vec<IpNet> {
        self.addresses().iter().filter_map(|address| address.parse().ok()).collect()
    }

    /// Returns the IP addresses in the result of ADD, without prefix lengths.
    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses().into_iter().filter_map(|address| Some(address.parse::<IpNet>().ok()?.addr()))
    }
}

/// The saved results of the network with this name.
pub fn attached_to<'a>(saved_results: &'a [SavedResult], network: &'a str) -> impl Iterator<Item = &'a SavedResult> {
    saved_results.iter().filter(move |saved| saved.id.network == network)
}

fn netns_of_result(result: &Object) -> Option<String> {
    let interfaces = result.get("interfaces")?.as_array()?;
    let mut paths = interfaces.iter().filter_map(|interface| interface.get("sandbox")?.as_str());
    paths.find(|path| !path.is_empty()).map(str::to_owned)
}
