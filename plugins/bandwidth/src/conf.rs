//! Parses the configuration of `bandwidth`. Rates and bursts are converted from bits to bytes.

use cni_protocol::json::{Json, Node};
use cni_protocol::{Error, Request};
use ipnet::IpNet;
use model::configuration::is_deleting;
use model::{LimitedTraffic, RateLimit};

const INGRESS_KEYS: [&str; 2] = ["ingressRate", "ingressBurst"];
const EGRESS_KEYS: [&str; 2] = ["egressRate", "egressBurst"];
const UNSHAPED_KEY: &str = "unshapedSubnets";
const SHAPED_KEY: &str = "shapedSubnets";

/// The plugin `bandwidth`, with its parsed and validated configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limiter {
    /// Limit for traffic to the container.
    pub(crate) ingress: Option<RateLimit>,
    /// Limit for traffic from the container.
    pub(crate) egress: Option<RateLimit>,
    /// Which traffic is limited: all of it, or the part that `shapedSubnets` or `unshapedSubnets` selects.
    pub(crate) limited: LimitedTraffic,
}

pub(crate) fn parse(request: &Request) -> Result<Limiter, Error> {
    if is_deleting(request.command) {
        // DEL and GC remove all limits. An invalid configuration must not prevent that.
        return Ok(Limiter::default());
    }
    let conf = request.conf();
    let runtime = request.runtime_config()?.map(|runtime| runtime.object("bandwidth")).transpose()?.flatten();
    // If the configuration sets any rate or burst, all rates and bursts in `runtimeConfig` are ignored. The same rule
    // applies to the lists of subnets.
    let rates = select_source(&conf, runtime.as_ref(), &[INGRESS_KEYS, EGRESS_KEYS].concat())?;
    Ok(Limiter {
        ingress: parse_limit(rates, INGRESS_KEYS)?,
        egress: parse_limit(rates, EGRESS_KEYS)?,
        limited: parse_limited_traffic(select_source(&conf, runtime.as_ref(), &[UNSHAPED_KEY, SHAPED_KEY])?)?,
    })
}

/// Returns the JSON object from which `keys` are read: the plugin's configuration if it has any of them, else
/// `runtimeConfig.bandwidth` (`runtime`) if that exists.
fn select_source<'n, 'a>(
    conf: &'n Node<'a>,
    runtime: Option<&'n Node<'a>>,
    keys: &[&str],
) -> Result<&'n Node<'a>, Error> {
    for key in keys {
        if conf.get(key)?.is_some() {
            return Ok(conf);
        }
    }
    Ok(runtime.unwrap_or(conf))
}

/// Parses a rate and its burst. Returns `None` if both are 0 or missing.
///
/// The error messages for a missing rate, a missing burst and too large a burst are copied from the reference plugin.
fn parse_limit(node: &Node<'_>, [rate_key, burst_key]: [&str; 2]) -> Result<Option<RateLimit>, Error> {
    let rate = parse_bits(node, rate_key)?;
    let burst = parse_bits(node, burst_key)?;
    match (rate, burst) {
        (0, 0) => return Ok(None),
        (_, 0) => return Err(node.key_error(burst_key, "if rate is set, burst must also be set")),
        (0, _) => return Err(node.key_error(rate_key, "if burst is set, rate must also be set")),
        (1..8, _) => {
            return Err(node.invalid_value(rate_key, "less than one byte per second: expected at least 8 bits"));
        }
        (_, 1..8) => {
            return Err(node.invalid_value(burst_key, "less than one byte (the unit is bits): expected at least 8"));
        }
        _ => {}
    }
    // The burst is stored in bytes, and must be less than `u32::MAX`.
    let bytes = u32::try_from(burst / 8).ok().filter(|bytes| *bytes != u32::MAX);
    let burst = bytes.ok_or_else(|| node.invalid_value(burst_key, "burst cannot be more than 4GB"))?;
    let limit = RateLimit { rate: rate / 8, burst };
    if !limit.passes_anything() {
        let what = format!("too small for {rate_key} {rate}: no packet would pass; expected a larger burst");
        return Err(node.invalid_value(burst_key, what));
    }
    Ok(Some(limit))
}

/// Parses a number of bits, which may exceed the range of `i64`. 0 if the key is missing.
fn parse_bits(node: &Node<'_>, key: &str) -> Result<u64, Error> {
    match node.get(key)? {
        None => Ok(0),
        Some(member) => match member.value() {
            Json::Number(number) => {
                let range = format!("expected a whole number from 0 to {}", u64::MAX);
                number.as_u64().ok_or_else(|| member.invalid(range))
            }
            // The value is not a number: let `integer` produce the usual type error.
            _ => node.integer(key).map(|_| 0),
        },
    }
}

/// Parses the list of subnets at `key`, and clears their host bits.
fn parse_subnet_list(node: &Node<'_>, key: &str) -> Result<Vec<IpNet>, Error> {
    node.list(key)?.iter().map(|entry| Ok(entry.as_cidr()?.trunc())).collect()
}

fn parse_limited_traffic(node: &Node<'_>) -> Result<LimitedTraffic, Error> {
    let unshaped = parse_subnet_list(node, UNSHAPED_KEY)?;
    let shaped = parse_subnet_list(node, SHAPED_KEY)?;
    match (&unshaped[..], &shaped[..]) {
        ([], []) => Ok(LimitedTraffic::All),
        (_, []) => Ok(LimitedTraffic::Except(unshaped)),
        ([], _) => Ok(LimitedTraffic::Only(shaped)),
        _ => Err(node.key_error(
            UNSHAPED_KEY,
            "unshapedSubnets and shapedSubnets cannot be both specified, one of them should be discarded",
        )),
    }
}
