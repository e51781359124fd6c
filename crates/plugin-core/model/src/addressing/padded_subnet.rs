//! Parses a subnet that a person has typed.

use ipnet::IpNet;

/// Parses a subnet whose IPv4 octets may have leading zeros, like `10.089.001.0/24`. Such octets are decimal.
///
/// Values that the reference plugins also read follow their stricter rules, in [`cni_protocol::address::parse_cidr`].
#[must_use]
pub fn parse_padded_subnet(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    // An IPv6 address can end with an IPv4 address.
    let (groups, octets) = address.split_at(address.rfind(':').map_or(0, |colon| colon + 1));
    let octets: Vec<&str> = octets.split('.').map(without_padding).collect();
    format!("{groups}{}/{length}", octets.join(".")).parse().ok()
}

/// Removes the leading zeros of an octet. Returns any other text as it is.
fn without_padding(octet: &str) -> &str {
    match octet.as_bytes() {
        [b'0', b'0', b'0'..=b'9'] => &octet[2..],
        [b'0', b'0'..=b'9'] | [b'0', b'0'..=b'9', b'0'..=b'9'] => &octet[1..],
        _ => octet,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_octet_may_be_padded_to_three_digits() {
        for octet in 0..=u8::MAX {
            let expected: IpNet = format!("{octet}.0.{octet}.{octet}/24").parse().unwrap();
            assert_eq!(parse_padded_subnet(&format!("{octet:03}.00.{octet:02}.{octet}/24")), Some(expected));
        }
        assert_eq!(parse_padded_subnet("64:ff9b::010.01.2.0/120"), Some("64:ff9b::a01:200/120".parse().unwrap()));
    }

    #[test]
    fn other_text_is_parsed_unchanged() {
        for text in ["::/0", "0::1/64", "::010/128", "00fd:0:01::/48", "::ffff:10.1.2.0/120"] {
            assert_eq!(parse_padded_subnet(text), Some(text.parse().unwrap()));
        }
        for text in ["", "10.1.2.0", "10.1.2/24", "10.0001.2.0/24", "10.+1.2.0/24", "10.0x1.2.0/24", "10.1.256.0/24"] {
            assert_eq!(parse_padded_subnet(text), None, "{text}");
        }
    }
}
