//! Parses the values of `cnm`'s command-line options.

use std::net::IpAddr;

use ipnet::IpNet;
use model::parse_padded_subnet;

use cni_runtime::cache::Object;
use networks::new_network::Route;

/// The `KEY=VALUE` pairs in one command-line argument.
///
/// This alias hides the `Vec` from clap, which treats a field that is written as `Vec<…>` as a repeatable option.
pub(crate) type KeyValues = Vec<(String, String)>;

/// Parses `KEY=VALUE;KEY=VALUE`. A semicolon at the end is ignored.
pub(super) fn parse_args(text: &str) -> Result<KeyValues, String> {
    let parse_pair = |pair: &str| match pair.split_once('=') {
        Some((key, value)) if !key.is_empty() && !value.is_empty() && !value.contains('=') => {
            Ok((key.to_owned(), value.to_owned()))
        }
        _ => Err(format!("expected KEY=VALUE;KEY=VALUE, got {pair:?}")),
    };
    text.split(';').filter(|pair| !pair.is_empty()).map(parse_pair).collect()
}

pub(super) fn parse_capabilities(text: &str) -> Result<Object, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("expected a JSON object like {{\"mac\":\"02:00:00:00:00:07\"}}: {error}"))
}

pub(super) fn parse_subnet(text: &str) -> Result<IpNet, String> {
    parse_padded_subnet(text).ok_or_else(|| "expected a subnet like 10.7.0.0/24".to_owned())
}

/// First and last address of an IP range.
pub(crate) type IpRange = (IpAddr, IpAddr);

/// Parses the name and the address of `--aux-address`.
pub(super) fn parse_aux_address(text: &str) -> Result<(String, IpAddr), String> {
    let parse = || text.split_once('=').and_then(|(name, address)| Some((name.to_owned(), address.parse().ok()?)));
    parse().ok_or_else(|| "expected NAME=ADDRESS, like router=10.7.0.5".to_owned())
}

/// Parses `KEY=VALUE`. Without `=`, the value is empty, as in Docker.
pub(super) fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() { Err("expected KEY=VALUE".into()) } else { Ok((key.to_owned(), value.to_owned())) }
}

/// Parses a driver option: `KEY=VALUE`, or `KEY` without a value.
pub(super) fn parse_driver_option(text: &str) -> Result<(String, Option<String>), String> {
    let (key, value) = parse_key_value(text)?;
    Ok((key, text.contains('=').then_some(value)))
}

/// Parses `KEY=VALUE,KEY=VALUE` as a line of CSV, like Docker: commas between double quotes belong to the value.
pub(super) fn parse_csv_options(text: &str) -> Result<KeyValues, String> {
    let mut is_quoted = false;
    let is_separator = |letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    let options = text.split(is_separator).map(|field| parse_key_value(field.replace('"', "").trim())).collect();
    if is_quoted { Err("a double quote is missing".into()) } else { options }
}

/// Parses a range of addresses: `10.7.0.128/25` or `10.7.0.20-10.7.0.99`.
pub(super) fn parse_range(text: &str) -> Result<IpRange, String> {
    let parse = || match text.split_once('-') {
        Some((first, last)) => Some((first.parse().ok()?, last.parse().ok()?)),
        None => parse_padded_subnet(text).map(|subnet| (subnet.network(), subnet.broadcast())),
    };
    parse().ok_or_else(|| "expected a range like 10.7.0.128/25 or 10.7.0.20-10.7.0.99".to_owned())
}

/// Parses `SUBNET,GATEWAY[,METRIC]`. GATEWAY can also be a route type such as `unreachable`.
pub(super) fn parse_route(text: &str) -> Result<Route, String> {
    let parse = || {
        let mut parts = text.split(',');
        let destination = parse_padded_subnet(parts.next()?)?;
        let gateway = parts.next()?;
        let gateway = if Route::TYPES_WITHOUT_GATEWAY.contains(&gateway) { None } else { Some(gateway.parse().ok()?) };
        let metric = parts.next().map(str::parse).transpose().ok()?;
        parts.next().is_none().then_some(Route { destination, gateway, metric })
    };
    parse().ok_or_else(|| {
        "expected a route like 10.9.0.0/16,10.7.0.2 (SUBNET,GATEWAY[,METRIC]); GATEWAY can also be `unreachable`"
            .to_owned()
    })
}

pub(super) fn parse_scope(text: &str) -> Result<String, String> {
    match text {
        "local" | "swarm" | "global" => Ok(text.to_owned()),
        _ => Err("expected local, swarm or global".into()),
    }
}

/// The error for a Docker or podman option that cnm does not support. The string says what to do instead.
#[derive(Debug, thiserror::Error)]
#[error("the option is not supported: {0}")]
pub(super) struct Unsupported(pub(super) &'static str);

/// Returns a value parser for a Docker or podman option that `cnm` does not support. The parser rejects every value.
pub(super) fn unsupported(
    instead: &'static str,
) -> impl Fn(&str) -> Result<!, Unsupported> + Clone + Send + Sync + 'static {
    move |_| Err(Unsupported(instead))
}
