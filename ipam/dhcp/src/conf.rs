//! Parses and validates the configuration of the plugin `dhcp`, which is the network's `ipam` object.

use std::path::PathBuf;

use cni_protocol::json::Node;
use cni_protocol::{Error, Request};
use model::keys::dhcp as keys;

use crate::message::{
    CLASSLESS_ROUTES, CLIENT_ID, DOMAIN_NAME, HOST_NAME, NAME_SERVERS, Options, PARAMETER_REQUEST_LIST, ROUTERS,
    SUBNET_MASK, USER_CLASS, VENDOR_CLASS,
};

/// Returns the default of `daemonSocketPath`, as in the reference plugin.
#[must_use]
pub fn default_socket() -> PathBuf {
    system::user_namespace::run_path(keys::DAEMON_SOCKET_PATH.default())
}

/// The DHCP options that a configuration can give by name, as in dhcp-options(5). Other options are given by number.
const NAMES: [(&str, u8); 6] = [
    ("dhcp-client-identifier", CLIENT_ID),
    ("subnet-mask", SUBNET_MASK),
    ("routers", ROUTERS),
    ("host-name", HOST_NAME),
    ("user-class", USER_CLASS),
    ("vendor-class-identifier", VENDOR_CLASS),
];

/// The options that the client requests by default. The reference plugin requests only the subnet mask and the routers.
const DEFAULT_OPTIONS: [u8; 5] = [SUBNET_MASK, ROUTERS, NAME_SERVERS, DOMAIN_NAME, CLASSLESS_ROUTES];

/// The keys of `ipam` that ADD needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DhcpConf {
    /// The DHCP options that the client sends. They are the options in `ipam.provide`, and option 55, which lists the
    /// options that the client wants from the server.
    pub(crate) options: Options,
    /// The metric of all routes. 0 means the kernel's default.
    pub(crate) priority: u32,
}

impl DhcpConf {
    pub(crate) fn parse(request: &Request) -> Result<Self, Error> {
        let ipam = request.ipam()?.ok_or_else(|| {
            Error::config("IPAM config missing 'ipam' key")
                .with_details("dhcp reads its settings from the object \"ipam\"; add that object to the network")
        })?;
        // Unlike other plugins, accept unknown keys in CNI_ARGS: an entry of `ipam.provide` can take its value from any
        // key, by naming the key in `fromArg`.
        let argument =
            |name: &str| request.args.split(';').filter_map(|pair| pair.split_once('=')).find(|(key, _)| *key == name);
        let mut options = Options::new();
        for entry in keys::PROVIDE.read(&ipam)? {
            let number = option_number(&entry)?
                .ok_or_else(|| entry.missing("option", "expected the name or the number of an option"))?;
            let from_argument = entry.text("fromArg")?.and_then(argument).map(|(_, value)| value);
            let Some(value) = from_argument.or(entry.text("value")?) else { continue };
            if value.len() > 255 {
                let what =
                    format!("value too long for option {number}: it has {} bytes, the limit is 255", value.len());
                return Err(entry.key_error("value", what));
            }
            options.insert(number, value.as_bytes().to_vec());
        }

        let mut wanted = Vec::new();
        let mut with_default = true;
        for entry in keys::REQUEST.read(&ipam)? {
            with_default &= !entry.flag("skipDefault")?;
            wanted.extend(option_number(&entry)?);
        }
        if with_default {
            wanted.extend(DEFAULT_OPTIONS);
        }
        // Request the subnet mask first, then the classless routes, then the other options by number. RFC 3442 requires
        // the classless routes before the routers.
        wanted.sort_unstable_by_key(|&option| match option {
            SUBNET_MASK => (0, option),
            CLASSLESS_ROUTES => (1, option),
            _ => (2, option),
        });
        wanted.dedup();
        if !wanted.is_empty() {
            options.insert(PARAMETER_REQUEST_LIST, wanted);
        }
        Ok(Self { options, priority: keys::PRIORITY.get_in(&ipam, 0..=u32::MAX)?.unwrap_or_default() })
    }
}

/// Parses the key `option` in an entry of `ipam.provide` or `ipam.request`. The key holds a DHCP option's name or
/// number. Returns the number, or `None` if the key is missing.
fn option_number(entry: &Node<'_>) -> Result<Option<u8>, Error> {
    let Some(text) = entry.text("option")? else { return Ok(None) };
    let named = NAMES.iter().find(|(name, _)| *name == text).map(|(_, number)| *number);
    // The options 0 (pad) and 255 (end) cannot carry a value.
    let number = named.or_else(|| text.parse().ok()).filter(|number| (1..255).contains(number));
    let names = NAMES.map(|(name, _)| name).join(", ");
    let invalid = || format!("Can not parse option {text:?}: expected a number from 1 to 254, or one of {names}");
    number.map(Some).ok_or_else(|| entry.key_error("option", invalid()))
}

#[cfg(test)]
mod tests {
    use cni_protocol::json::Json;
    use cni_protocol::{Command, Version};

    use super::*;

    fn parse(ipam: &str, args: &str) -> Result<DhcpConf, Error> {
        DhcpConf::parse(&Request {
            command: Command::Add,
            container_id: "one".into(),
            netns: None,
            ifname: "eth0".into(),
            args: args.into(),
            path: String::new(),
            netns_override: false,
            is_repair: false,
            stdin: Vec::new(),
            conf: Json::parse(format!(r#"{{"ipam":{ipam}}}"#).as_bytes()).unwrap(),
            network: "lan".into(),
            version: Version::NEWEST,
        })
    }

    #[test]
    fn provided_values_come_from_the_configuration_or_from_arguments() {
        let ipam = r#"{"provide":[{"option":"host-name","value":"a","fromArg":"K8S_POD_NAME"},{"option":"host-name","fromArg":"X"},
            {"option":"60","value":"cni"}],"priority":7}"#;
        let of = |args| parse(ipam, args).unwrap();
        assert_eq!(of("IgnoreUnknown=1;K8S_POD_NAME=web").options[&HOST_NAME], b"web");
        assert_eq!(of("").options[&HOST_NAME], b"a");
        assert_eq!((&of("").options[&VENDOR_CLASS][..], of("").priority), (&b"cni"[..], 7));
    }

    #[test]
    fn requested_options_are_added_to_the_default_ones() {
        let wanted = |ipam| parse(ipam, "").unwrap().options.remove(&PARAMETER_REQUEST_LIST);
        assert_eq!(wanted("{}"), Some(vec![1, 121, 3, 6, 15]));
        assert_eq!(wanted(r#"{"request":[{"option":"42"}]}"#), Some(vec![1, 121, 3, 6, 15, 42]));
        assert_eq!(wanted(r#"{"request":[{"skipDefault":true,"option":"subnet-mask"}]}"#), Some(vec![1]));
        assert_eq!(wanted(r#"{"request":[{"skipDefault":true}]}"#), None);
    }

    #[test]
    fn errors_name_the_key() {
        for (ipam, text) in [
            (
                r#"{"provide":[{"option":"nonsense"}]}"#.to_owned(),
                "ipam.provide[0].option: Can not parse option \"nonsense\"",
            ),
            (r#"{"provide":[{"value":"x"}]}"#.into(), "ipam.provide[0].option: expected the name or the number"),
            (r#"{"request":[{"option":"255"}]}"#.into(), "ipam.request[0].option: Can not parse option \"255\""),
            (
                format!(r#"{{"provide":[{{"option":"12","value":"{}"}}]}}"#, "x".repeat(256)),
                "ipam.provide[0].value: value too long",
            ),
            (r#"{"priority":-1}"#.into(), "ipam.priority: "),
        ] {
            let error = parse(&ipam, "").unwrap_err();
            assert!(error.msg.starts_with(text), "{error}");
        }
    }
}
