//! Parses the configuration of `bandwidth`. Rates and bursts are converted from bits to bytes.

use cni_protocol::json::Node;
use cni_protocol::{Error, Request};
use ipnet::IpNet;
use model::configuration::is_deleting;
use model::keys::Key;
use model::keys::bandwidth::{
    EGRESS_BURST, EGRESS_RATE, INGRESS_BURST, INGRESS_RATE, SHAPED_SUBNETS, UNSHAPED_SUBNETS,
};
use model::keys::types::{Bits, List};
use model::{LimitedTraffic, RateLimit};

/// The plugin `bandwidth`, with its parsed and validated configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limiter {
    /// Limit for traffic to the container.
    pub(crate) ingress: Option<RateLimit>,
    /// See [`model::Shaping::lifts_ingress`].
    pub(crate) lifts_ingress: bool,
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
    let rates = select_source(&conf, runtime.as_ref(), &[INGRESS_RATE, INGRESS_BURST, EGRESS_RATE, EGRESS_BURST])?;
    Ok(Limiter {
        ingress: parse_limit(rates, &INGRESS_RATE, &INGRESS_BURST)?,
        lifts_ingress: INGRESS_RATE.get(rates)? == Some(0),
        egress: parse_limit(rates, &EGRESS_RATE, &EGRESS_BURST)?,
        limited: parse_limited_traffic(select_source(&conf, runtime.as_ref(), &[UNSHAPED_SUBNETS, SHAPED_SUBNETS])?)?,
    })
}

/// Returns the JSON object from which `keys` are read: the plugin's configuration if it has any of them, else
/// `runtimeConfig.bandwidth` (`runtime`) if that exists.
fn select_source<'n, 'a, T>(
    conf: &'n Node<'a>,
    runtime: Option<&'n Node<'a>>,
    keys: &[Key<T>],
) -> Result<&'n Node<'a>, Error> {
    for key in keys {
        if key.node(conf)?.is_some() {
            return Ok(conf);
        }
    }
    Ok(runtime.unwrap_or(conf))
}

/// Parses a rate and its burst. Returns `None` if both are 0 or missing.
///
/// The error messages for a missing rate, a missing burst and too large a burst are copied from the reference plugin.
fn parse_limit(node: &Node<'_>, rate_key: &Key<Bits>, burst_key: &Key<Bits>) -> Result<Option<RateLimit>, Error> {
    let rate = rate_key.get(node)?.unwrap_or(0);
    let burst = burst_key.get(node)?.unwrap_or(0);
    match (rate, burst) {
        (0, 0) => return Ok(None),
        (_, 0) => return Err(node.key_error(burst_key.name, "if rate is set, burst must also be set")),
        (0, _) => return Err(node.key_error(rate_key.name, "if burst is set, rate must also be set")),
        (1..8, _) => {
            return Err(node.invalid_value(rate_key.name, "less than one byte per second: expected at least 8 bits"));
        }
        (_, 1..8) => {
            return Err(
                node.invalid_value(burst_key.name, "less than one byte (the unit is bits): expected at least 8")
            );
        }
        _ => {}
    }
    // The burst is stored in bytes, and must be less than `u32::MAX`.
    let bytes = u32::try_from(burst / 8).ok().filter(|bytes| *bytes != u32::MAX);
    let burst = bytes.ok_or_else(|| node.invalid_value(burst_key.name, "burst cannot be more than 4GB"))?;
    let limit = RateLimit { rate: rate / 8, burst };
    if !limit.passes_anything() {
        let what = format!("too small for {} {rate}: no packet would pass; expected a larger burst", rate_key.name);
        return Err(node.invalid_value(burst_key.name, what));
    }
    Ok(Some(limit))
}

/// Parses the list of subnets at `key`, and clears their host bits.
fn parse_subnet_list(node: &Node<'_>, key: &Key<List>) -> Result<Vec<IpNet>, Error> {
    key.read(node)?.iter().map(|entry| Ok(entry.as_cidr()?.trunc())).collect()
}

fn parse_limited_traffic(node: &Node<'_>) -> Result<LimitedTraffic, Error> {
    let unshaped = parse_subnet_list(node, &UNSHAPED_SUBNETS)?;
    let shaped = parse_subnet_list(node, &SHAPED_SUBNETS)?;
    match (&unshaped[..], &shaped[..]) {
        ([], []) => Ok(LimitedTraffic::All),
        (_, []) => Ok(LimitedTraffic::Except(unshaped)),
        ([], _) => Ok(LimitedTraffic::Only(shaped)),
        _ => Err(node.key_error(
            UNSHAPED_SUBNETS.name,
            "unshapedSubnets and shapedSubnets cannot be both specified, one of them should be discarded",
        )),
    }
}
