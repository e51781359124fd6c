//! Reads a declared key from a plugin's configuration. `get` returns `None` for a missing key, and `read` returns the
//! default. The errors are the same as from the methods of [`Node`].

use std::fmt::Display;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use ipnet::IpNet;

use super::declaration::types::{Address, Bits, Flag, List, Number, Object, Subnet, Text};
use super::declaration::{DefaultValue, Key};

impl<T> Key<T> {
    /// Returns the key's value without checking its type.
    pub fn node<'a>(&self, conf: &Node<'a>) -> Result<Option<Node<'a>>, Error> {
        conf.get(self.name)
    }
}

impl Key<Flag> {
    /// Returns the boolean, if the key is set.
    pub fn get(&self, conf: &Node<'_>) -> Result<Option<bool>, Error> {
        conf.optional_flag(self.name)
    }

    /// Returns the boolean, or its default.
    pub fn read(&self, conf: &Node<'_>) -> Result<bool, Error> {
        Ok(self.get(conf)?.unwrap_or(matches!(self.declaration.default, DefaultValue::On)))
    }
}

impl Key<Number> {
    /// Returns the default, or 0 if the key has no fixed default.
    #[must_use]
    pub const fn default(&self) -> u16 {
        if let DefaultValue::Integer(number) = self.declaration.default { number } else { 0 }
    }

    /// Returns the number, if the key is set.
    pub fn get(&self, conf: &Node<'_>) -> Result<Option<i64>, Error> {
        conf.integer(self.name)
    }

    /// Returns the number, if the key is set. Fails if the number is not in `range`.
    pub fn get_in<N>(&self, conf: &Node<'_>, range: RangeInclusive<N>) -> Result<Option<N>, Error>
    where
        N: TryFrom<i64> + PartialOrd + Display,
    {
        conf.number(self.name, range)
    }
}

impl Key<Bits> {
    /// Returns the number of bits, if the key is set.
    pub fn get(&self, conf: &Node<'_>) -> Result<Option<u64>, Error> {
        let Some(member) = self.node(conf)? else { return Ok(None) };
        let Json::Number(number) = member.value() else {
            // Let `integer` produce the usual type error.
            return conf.integer(self.name).map(|_| None);
        };
        let out_of_range = || member.invalid(format!("expected a whole number from 0 to {}", u64::MAX));
        number.as_u64().map(Some).ok_or_else(out_of_range)
    }
}

impl Key<Text> {
    /// Returns the default, or the empty string if the key has no fixed default.
    #[must_use]
    pub const fn default(&self) -> &'static str {
        if let DefaultValue::Word(word) = self.declaration.default { word } else { "" }
    }

    /// Returns the string, if the key is set and not empty.
    pub fn get<'a>(&self, conf: &Node<'a>) -> Result<Option<&'a str>, Error> {
        conf.text(self.name)
    }

    /// Returns the string, or its default.
    pub fn read<'a>(&self, conf: &Node<'a>) -> Result<&'a str, Error> {
        Ok(self.get(conf)?.unwrap_or(self.default()))
    }
}

impl Key<Address> {
    /// Returns the address, if the key is set and not empty.
    pub fn get(&self, conf: &Node<'_>) -> Result<Option<IpAddr>, Error> {
        conf.ip(self.name)
    }
}

impl Key<Subnet> {
    /// Returns the subnet with its host bits, if the key is set and not empty.
    pub fn get(&self, conf: &Node<'_>) -> Result<Option<IpNet>, Error> {
        conf.cidr(self.name)
    }
}

impl Key<List> {
    /// Returns the elements, or none if the key is missing.
    pub fn read<'a>(&self, conf: &Node<'a>) -> Result<Vec<Node<'a>>, Error> {
        conf.list(self.name)
    }

    /// Returns the elements of a list of strings.
    pub fn read_strings(&self, conf: &Node<'_>) -> Result<Vec<String>, Error> {
        Ok(conf.strings(self.name)?.into_iter().map(str::to_owned).collect())
    }
}

impl Key<Object> {
    /// Returns the object, if the key is set.
    pub fn get<'a>(&self, conf: &Node<'a>) -> Result<Option<Node<'a>>, Error> {
        conf.object(self.name)
    }
}
