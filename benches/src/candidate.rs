//! The programs that are compared, and how each is called for an endpoint.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::host::Host;
use crate::network::{BRIDGE, Chain, Implementation, Network, PARENT};
use crate::operation::Operation;
use crate::process::Invocation;

const FIRST_V4: u32 = 0x0a58_0002; // 10.88.0.2

/// A command of CNI.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verb {
    /// ADD.
    Add,
    /// CHECK.
    Check,
    /// DEL.
    Del,
    /// GC, which removes all endpoints of the network.
    Gc,
    /// STATUS.
    Status,
    /// VERSION. The program `minimum` does nothing.
    Version,
}

impl Verb {
    /// Returns the value of `CNI_COMMAND`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Add => "ADD",
            Self::Check => "CHECK",
            Self::Del => "DEL",
            Self::Gc => "GC",
            Self::Status => "STATUS",
            Self::Version => "VERSION",
        }
    }
}

/// An implementation and the network that it is measured with.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The implementation.
    pub implementation: Implementation,
    /// The directory of the plugins, or the path of the program `minimum`.
    pub path: PathBuf,
    /// The network.
    pub network: Network,
}

/// The sandbox and the number of an endpoint.
#[derive(Debug, Clone)]
pub struct NumberedSandbox {
    /// The endpoint's number, from 0, from which the container id is derived.
    pub number: usize,
    /// The path of the endpoint's network namespace.
    pub sandbox: PathBuf,
}

impl Candidate {
    /// Creates the master of macvlans, or the bridge of the program `minimum`.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn prepare(&self, host: &Host) -> anyhow::Result<()> {
        if self.network.chain == Chain::Macvlan {
            host.command(&format!("ip link add {PARENT} type veth peer name peer0"))?;
            host.command("ip link set peer0 up")?;
            host.command(&format!("ip link set {PARENT} up"))?;
        } else if self.implementation == Implementation::Minimum {
            host.command(&format!("ip link add {BRIDGE} type bridge"))?;
            host.command(&format!("ip address add 10.88.0.1/16 dev {BRIDGE}"))?;
            host.command(&format!("ip address add fd00:88::1/64 dev {BRIDGE} nodad"))?;
            host.command(&format!("ip link set {BRIDGE} up"))?;
        }
        Ok(())
    }

    /// Whether the implementation supports the verb. Debian's reference plugins have no GC and STATUS, and CHECK of
    /// their portmap fails without an IPv6 address.
    #[must_use]
    pub fn can(&self, verb: Verb) -> bool {
        match (self.implementation, verb) {
            (Implementation::Reference, Verb::Check) => matches!(self.network.chain, Chain::Bridge | Chain::Macvlan),
            (Implementation::Reference, Verb::Gc | Verb::Status)
            | (Implementation::Minimum, Verb::Gc | Verb::Status | Verb::Check) => false,
            (Implementation::Ours | Implementation::Reference | Implementation::Minimum, _) => true,
        }
    }

    /// Returns the processes that run `verb`. `previous` is the result of ADD.
    #[must_use]
    pub fn operation(&self, verb: Verb, endpoint: &NumberedSandbox, previous: Option<&str>) -> Operation {
        if self.implementation == Implementation::Minimum {
            let invocation = self.invocation(self.path.clone(), Path::new("/"), verb, endpoint);
            return Operation { steps: vec![(invocation, None)], previous: None, pass_results: false };
        }
        let mut steps: Vec<_> = self
            .network
            .chain
            .plugins(self.implementation, self.network, endpoint.number)
            .into_iter()
            .map(|mut configuration| {
                if matches!(verb, Verb::Gc | Verb::Status) {
                    configuration["cniVersion"] = json!("1.1.0");
                }
                let kind = configuration["type"].as_str().unwrap_or_default();
                let program = self.path.join(kind);
                (self.invocation(program, &self.path, verb, endpoint), Some(configuration))
            })
            .collect();
        if verb == Verb::Del {
            steps.reverse();
        }
        let previous = previous.filter(|_| matches!(verb, Verb::Check | Verb::Del));
        let previous = previous.and_then(|text| serde_json::from_str(text).ok());
        Operation { steps, previous, pass_results: verb == Verb::Add }
    }

    /// Returns the process of one plugin, without standard input.
    pub(crate) fn invocation(
        &self,
        program: PathBuf,
        path: &Path,
        verb: Verb,
        endpoint: &NumberedSandbox,
    ) -> Invocation {
        let mut environment = vec![
            (String::from("CNI_COMMAND"), verb.as_str().to_owned()),
            (String::from("CNI_PATH"), path.display().to_string()),
            (String::from("PATH"), String::from("/usr/sbin:/usr/bin:/sbin:/bin")),
        ];
        if !matches!(verb, Verb::Gc | Verb::Status | Verb::Version) {
            environment.extend([
                (String::from("CNI_CONTAINERID"), format!("{:064x}", endpoint.number)),
                (String::from("CNI_NETNS"), endpoint.sandbox.display().to_string()),
                (String::from("CNI_IFNAME"), String::from("eth0")),
                (String::from("CNI_ARGS"), self.network.chain.arguments().to_owned()),
            ]);
        }
        if self.implementation == Implementation::Minimum {
            environment.extend([
                match self.network.chain {
                    Chain::Macvlan => (String::from("MINIMUM_PARENT"), PARENT.to_owned()),
                    Chain::Bridge | Chain::Podman | Chain::Nerdctl | Chain::Names => {
                        (String::from("MINIMUM_BRIDGE"), BRIDGE.to_owned())
                    }
                },
                (String::from("MINIMUM_LINK"), format!("veth{:011}", endpoint.number)),
                (String::from("MINIMUM_ADDRESSES"), self.addresses(endpoint.number)),
            ]);
        }
        Invocation { program, arguments: Vec::new(), environment, input: String::new() }
    }

    fn addresses(&self, number: usize) -> String {
        let offset = u32::try_from(number % 60_000).unwrap_or_default();
        let v4 = std::net::Ipv4Addr::from_bits(FIRST_V4 + offset);
        let mut text = format!("{v4}/16>10.88.0.1");
        if self.network.dual_stack {
            text.push_str(&format!(",fd00:88::{:x}/64>fd00:88::1", offset + 2));
        }
        text
    }
}
