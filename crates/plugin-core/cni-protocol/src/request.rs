//! Reads the configuration of a [`Request`].
//!
//! This module covers the keys that are not specific to one plugin: the keys of the CNI specification and its
//! conventions, and cnm's own `cnm.dev/…` keys.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use crate::address::parse_ip_or_cidr;
use crate::json::{Json, Node};
use crate::protocol::{ALL_PROBLEMS, HOST_ONLY, OWN_IPAM_ONLY, RECORD_ONLY};
use crate::{AddResult, AttachmentId, CniArgs, Code, Command, Dns, Error, Request};

impl Request {
    /// Returns the attachment for which the plugin was called. For GC and STATUS, only its network is set.
    #[must_use]
    pub fn attachment(&self) -> AttachmentId {
        AttachmentId::new(&self.network, &self.container_id, &self.ifname)
    }

    /// Returns the configuration as a [`Node`], to read its keys.
    #[must_use]
    pub fn conf(&self) -> Node<'_> {
        Node::root(&self.conf)
    }

    /// Copies this request with another command, for example to roll back a failed ADD with DEL.
    #[must_use]
    pub fn with_command(&self, command: Command) -> Self {
        Self { command, ..self.clone() }
    }

    /// Copies this request with another value of `ipam`.
    #[must_use]
    pub fn with_ipam(&self, ipam: Json) -> Self {
        let mut request = self.clone();
        request.conf.set("ipam", ipam);
        request.stdin = request.conf.pretty().into_bytes();
        request
    }

    /// Parses `CNI_ARGS` for a plugin that supports the keys `known`.
    ///
    /// # Errors
    /// `Code::InvalidEnvironment` if the text is malformed, or has unknown keys without `IgnoreUnknown=1`.
    pub fn cni_args(&self, known: &[&str]) -> Result<CniArgs, Error> {
        CniArgs::parse(&self.args, known)
    }

    /// Returns `prevResult`, the result of the previous plugin in the list, or `None` if it is missing.
    ///
    /// # Errors
    /// `Code::Decoding` or `Code::InvalidConfig` if it is not a valid result.
    pub fn prev_result(&self) -> Result<Option<AddResult>, Error> {
        self.conf().object("prevResult")?.map(|node| AddResult::parse(&node, self.version)).transpose()
    }

    /// Returns `runtimeConfig`, the capability arguments of the container runtime, or `None` if it is missing.
    ///
    /// # Errors
    /// `Code::Decoding` if it is not an object.
    pub fn runtime_config(&self) -> Result<Option<Node<'_>>, Error> {
        self.conf().object("runtimeConfig")
    }

    /// Returns the boolean `key` of `runtimeConfig`, or `false` if it is missing.
    ///
    /// # Errors
    /// `Code::Decoding` if a value has the wrong type.
    pub fn runtime_flag(&self, key: &str) -> Result<bool, Error> {
        self.runtime_config()?.map_or(Ok(false), |node| node.flag(key))
    }

    /// Returns the configuration's object `args.cni`, or `None` if it is missing.
    ///
    /// # Errors
    /// `Code::Decoding` if `args` or `args.cni` is not an object.
    pub fn args_cni(&self) -> Result<Option<Node<'_>>, Error> {
        self.conf().object("args")?.map_or(Ok(None), |args| args.object("cni"))
    }

    /// Returns the configuration's object `ipam`, or `None` if it is missing. An empty object is `Some`.
    ///
    /// # Errors
    /// `Code::Decoding` if it is not an object.
    pub fn ipam(&self) -> Result<Option<Node<'_>>, Error> {
        self.conf().object("ipam")
    }

    /// Returns `ipam.type`, the name of the IPAM plugin. `None` if the key is missing or empty: then containers get no
    /// IP address.
    ///
    /// # Errors
    /// `Code::Decoding` if `ipam` is not an object or `type` is not a string.
    pub fn ipam_type(&self) -> Result<Option<&str>, Error> {
        self.ipam()?.map_or(Ok(None), |ipam| ipam.text("type"))
    }

    /// Returns the IP addresses that the runtime or the user requests: `IP` in `CNI_ARGS`, `args.cni.ips` and
    /// `runtimeConfig.ips`.
    ///
    /// # Errors
    /// `Code::InvalidEnvironment`, `Code::Decoding` or `Code::InvalidConfig` if a requested value is not an IP address.
    pub fn requested_addresses(&self) -> Result<Vec<IpAddr>, Error> {
        let mut addresses = Vec::new();
        let arguments = self.cni_args(&["IP"])?;
        if let Some(text) = arguments.get("IP").filter(|text| !text.is_empty()) {
            addresses.push(parse_ip_or_cidr(text).ok_or_else(|| {
                let msg = format!("ARGS: error parsing value of pair \"IP={text}\": invalid IP address {text}");
                Error::new(Code::InvalidEnvironment, msg)
            })?);
        }
        for source in self.args_cni()?.into_iter().chain(self.runtime_config()?) {
            for element in source.list("ips")? {
                let text = element.as_str()?;
                addresses
                    .push(parse_ip_or_cidr(text).ok_or_else(|| element.invalid(format!("invalid IP address {text}")))?);
            }
        }
        Ok(addresses)
    }

    /// Returns the configuration's `dns` settings, which are empty if the key is missing.
    ///
    /// # Errors
    /// `Code::Decoding` if a value has the wrong type.
    pub fn dns(&self) -> Result<Dns, Error> {
        Dns::parse(&self.conf())
    }

    /// Returns the configuration's `dns` settings, which replace the IPAM plugin's settings, or `None` if `dns` sets
    /// nothing. An explicit empty list counts as set, as in the reference plugins.
    ///
    /// # Errors
    /// `Code::Decoding` if a value has the wrong type.
    pub fn dns_override(&self) -> Result<Option<Dns>, Error> {
        let conf = self.conf();
        let dns = self.dns()?;
        let Some(node) = conf.object("dns")? else { return Ok(None) };
        let mut is_set = !dns.domain.is_empty();
        for list in ["nameservers", "search", "options"] {
            is_set |= node.get(list)?.is_some();
        }
        Ok(is_set.then_some(dns))
    }

    /// Returns whether the configuration sets [`ALL_PROBLEMS`].
    #[must_use]
    pub fn asks_for_all_problems(&self) -> bool {
        self.conf().flag(ALL_PROBLEMS).unwrap_or_default()
    }

    /// Returns whether the configuration sets [`HOST_ONLY`].
    #[must_use]
    pub fn is_host_only(&self) -> bool {
        self.conf().flag(HOST_ONLY).unwrap_or_default()
    }

    /// Returns the time in [`RECORD_ONLY`], if the configuration has that key.
    pub fn record_only_time(&self) -> Result<Option<SystemTime>, Error> {
        let Some(text) = self.conf().string(RECORD_ONLY)? else { return Ok(None) };
        let nanoseconds = text.parse().map_err(|error| Error::config(format!("{RECORD_ONLY}: {error}")))?;
        Ok(Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(nanoseconds)))
    }

    /// Returns whether the configuration sets [`OWN_IPAM_ONLY`].
    #[must_use]
    pub fn is_own_ipam_only(&self) -> bool {
        self.conf().flag(OWN_IPAM_ONLY).unwrap_or_default()
    }

    /// Returns the attachments that GC must keep, from the key `cni.dev/valid-attachments`.
    ///
    /// Version 1.1.0 of the specification calls the key `cni.dev/attachments`, so that name is the fallback. The list
    /// is empty if both keys are missing.
    ///
    /// # Errors
    /// `Code::Decoding` or `Code::InvalidConfig` if any entry is invalid. Skipping the entry would make GC remove an
    /// attachment that is in use.
    pub fn valid_attachments(&self) -> Result<Vec<AttachmentId>, Error> {
        let root = self.conf();
        let entries = match root.get("cni.dev/valid-attachments")? {
            Some(list) => list.as_list()?,
            None => root.list("cni.dev/attachments")?,
        };
        let parse = |entry: &Node<'_>| {
            Ok(AttachmentId::new(&self.network, entry.required_text("containerID")?, entry.required_text("ifname")?))
        };
        entries.iter().map(parse).collect()
    }
}
