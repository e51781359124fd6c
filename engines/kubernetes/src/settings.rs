//! The settings of the manifest, which are environment variables.

use anyhow::{Context, bail};
use ipnet::IpNet;

/// What the manifest says about the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// `NODE_NAME`: the name of this node.
    pub node: String,
    /// `POD_SUBNETS`: the subnets of all pods. No object of the API has them.
    pub subnets: Vec<IpNet>,
    /// `ENCRYPTED`: whether WireGuard encrypts the packets between the nodes.
    pub encrypted: bool,
    /// `MTU` of the pods' interfaces. `None`: the largest that fits.
    pub mtu: Option<u16>,
}

impl Settings {
    /// Parses the values that `variable` returns. It returns an empty string for a variable that is not set.
    ///
    /// # Errors
    /// If a value is not valid. The error names its variable.
    pub fn parse(variable: impl Fn(&str) -> String) -> anyhow::Result<Self> {
        let node = variable("NODE_NAME");
        if node.is_empty() {
            bail!("NODE_NAME is not set");
        }

        let subnets = variable("POD_SUBNETS").split(',').map(parse_subnet).collect::<Result<_, _>>()?;
        let encrypted = match variable("ENCRYPTED").trim() {
            "true" => true,
            "false" | "" => false,
            other => bail!("ENCRYPTED: expected true or false, not {other:?}"),
        };
        let mtu = match variable("MTU").trim() {
            "" => None,
            text => Some(text.parse().with_context(|| format!("MTU: expected a number of bytes, not {text:?}"))?),
        };
        Ok(Self { node, subnets, encrypted, mtu })
    }
}

fn parse_subnet(text: &str) -> anyhow::Result<IpNet> {
    let subnet = text.trim().parse().map(|subnet: IpNet| subnet.trunc());
    subnet.ok().with_context(|| format!("POD_SUBNETS: expected a subnet like 10.244.0.0/16, not {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(changed: &str, value: &str) -> anyhow::Result<Settings> {
        Settings::parse(|name| match name {
            _ if name == changed => value.into(),
            "NODE_NAME" => "node1".into(),
            "POD_SUBNETS" => "10.244.0.0/16".into(),
            _ => String::new(),
        })
    }

    #[test]
    fn valid_values_are_read() {
        let settings = parse("POD_SUBNETS", "10.42.0.0/16, fd00:42::/56").unwrap();
        assert_eq!(settings.subnets, ["10.42.0.0/16", "fd00:42::/56"].map(|subnet| subnet.parse::<IpNet>().unwrap()));
        assert_eq!((settings.encrypted, settings.mtu), (false, None));
        assert!(parse("ENCRYPTED", "true").unwrap().encrypted);
        assert_eq!(parse("MTU", "1400").unwrap().mtu, Some(1400));
    }

    #[test]
    fn errors_name_the_variable() {
        for (name, value) in [("NODE_NAME", ""), ("POD_SUBNETS", "10.244.0.0"), ("ENCRYPTED", "ture"), ("MTU", "-1")] {
            assert!(parse(name, value).unwrap_err().to_string().starts_with(name), "{name}");
        }
    }
}
