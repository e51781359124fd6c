//! Reads JSON values as strings, numbers, booleans and addresses.

use std::fmt::Display;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{Json, Node};
use crate::Error;
use crate::address::{parse_cidr, parse_ip};

const EXPECTED_ADDRESS: &str = "expected an IP address";
const EXPECTED_CIDR: &str = "expected an address with prefix length";

/// Methods that read a member of an object.
impl<'a> Node<'a> {
    /// Returns the string at `key`, or `None` if it is missing or `null`. An empty string is `Some("")`.
    pub fn string(&self, key: &str) -> Result<Option<&'a str>, Error> {
        match self.member(key)? {
            None => Ok(None),
            Some(Json::String(text)) => Ok(Some(text)),
            Some(other) => Err(self.child(key, other).mistyped("a string")),
        }
    }

    /// Returns the string at `key`, or `None` if it is missing, `null` or empty.
    pub fn text(&self, key: &str) -> Result<Option<&'a str>, Error> {
        Ok(self.string(key)?.filter(|text| !text.is_empty()))
    }

    /// Returns the boolean at `key`, or `false` if it is missing or `null`.
    ///
    /// The string `"true"` is not a boolean.
    pub fn flag(&self, key: &str) -> Result<bool, Error> {
        Ok(self.optional_flag(key)?.unwrap_or(false))
    }

    /// Returns the boolean at `key`, or `None` if it is missing or `null`.
    pub fn optional_flag(&self, key: &str) -> Result<Option<bool>, Error> {
        match self.member(key)? {
            None => Ok(None),
            Some(Json::Bool(value)) => Ok(Some(*value)),
            Some(other) => Err(self.child(key, other).mistyped("true or false")),
        }
    }

    /// Returns the 64-bit integer at `key`, or `None` if it is missing or `null`.
    ///
    /// `1500.0` is not an integer.
    pub fn integer(&self, key: &str) -> Result<Option<i64>, Error> {
        match self.member(key)? {
            None => Ok(None),
            Some(Json::Number(number)) if number.is_i64() => Ok(number.as_i64()),
            Some(other) => Err(self.child(key, other).mistyped("a whole number")),
        }
    }

    /// Returns the integer at `key`, which must be in `range`, or `None` if it is missing or `null`.
    ///
    /// # Errors
    /// `Code::InvalidConfig` if the value is out of range: `mtu: expected a whole number from 68 to 65535, got 10`.
    pub fn number<T>(&self, key: &str, range: RangeInclusive<T>) -> Result<Option<T>, Error>
    where
        T: TryFrom<i64> + PartialOrd + Display,
    {
        let Some(integer) = self.integer(key)? else { return Ok(None) };
        match T::try_from(integer) {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => {
                let what = format!("expected a whole number from {} to {}", range.start(), range.end());
                Err(self.invalid_value(key, what))
            }
        }
    }

    /// Returns the elements of the list at `key`. The list is empty if it is missing or `null`.
    pub fn list(&self, key: &str) -> Result<Vec<Node<'a>>, Error> {
        self.get(key)?.map_or(Ok(Vec::new()), |node| node.as_list())
    }

    /// Returns the list of strings at `key`. The list is empty if it is missing or `null`.
    pub fn strings(&self, key: &str) -> Result<Vec<&'a str>, Error> {
        // Avoid building the path of each element, which only an error needs.
        if let Some(Json::Array(elements)) = self.get(key)?.map(|node| node.value()) {
            let as_str = |element: &'a Json| if let Json::String(text) = element { Some(text.as_str()) } else { None };
            if let Some(strings) = elements.iter().map(as_str).collect() {
                return Ok(strings);
            }
        }
        self.list(key)?.iter().map(Node::as_str).collect()
    }

    /// Returns the IP address at `key`, or `None` if it is missing, `null` or empty.
    pub fn ip(&self, key: &str) -> Result<Option<IpAddr>, Error> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        parse_ip(text).map(Some).ok_or_else(|| self.invalid_value(key, EXPECTED_ADDRESS))
    }

    /// Returns the IP address with prefix length at `key`, or `None` if it is missing, `null` or empty. Keeps the host
    /// bits.
    pub fn cidr(&self, key: &str) -> Result<Option<IpNet>, Error> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        parse_cidr(text).map(Some).ok_or_else(|| self.invalid_value(key, EXPECTED_CIDR))
    }

    /// Returns the IP address with prefix length at `key`, which is required. Keeps the host bits.
    pub fn required_cidr(&self, key: &str) -> Result<IpNet, Error> {
        self.cidr(key)?.ok_or_else(|| self.missing(key, EXPECTED_CIDR))
    }

    /// Returns the string at `key`, which is required and must not be empty.
    pub fn required_text(&self, key: &str) -> Result<&'a str, Error> {
        self.text(key)?.ok_or_else(|| self.missing(key, "expected a string"))
    }
}

/// Methods that read this value itself, for example an element of a list.
impl<'a> Node<'a> {
    /// Returns this value as a string. `null` is an empty string, as in Go.
    pub fn as_str(&self) -> Result<&'a str, Error> {
        match self.value() {
            Json::Null => Ok(""),
            Json::String(text) => Ok(text),
            Json::Bool(_) | Json::Number(_) | Json::Array(_) | Json::Object(_) => Err(self.mistyped("a string")),
        }
    }

    /// Returns this value as an IP address.
    pub fn as_ip(&self) -> Result<IpAddr, Error> {
        parse_ip(self.as_str()?).ok_or_else(|| self.invalid(EXPECTED_ADDRESS))
    }

    /// Returns this value as an IP address with a prefix length. Keeps the host bits.
    pub fn as_cidr(&self) -> Result<IpNet, Error> {
        parse_cidr(self.as_str()?).ok_or_else(|| self.invalid(EXPECTED_CIDR))
    }
}
