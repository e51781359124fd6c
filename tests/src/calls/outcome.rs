//! The outcome of a plugin's call: exit status, result or error.

use std::net::IpAddr;
use std::ops::Deref;
use std::process::ExitStatus;

use ipnet::IpNet;
use serde_json::Value;

/// The outcome of a call.
#[derive(Debug, Clone)]
#[must_use = "say whether it `succeeds` or `fails`"]
pub struct Outcome {
    /// A description of the call, for failure messages.
    pub title: String,
    /// Exit status or signal.
    pub status: ExitStatus,
    /// All of standard output.
    pub stdout: String,
    /// All of standard error.
    pub stderr: String,
}

impl Outcome {
    pub(crate) fn new(title: String, status: ExitStatus, stdout: Vec<u8>, stderr: Vec<u8>) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        Self { title, status, stdout: text(stdout), stderr: text(stderr) }
    }

    /// Checks that the call succeeded, and returns its result. `null` if it printed nothing (DEL, CHECK, GC, STATUS).
    ///
    /// # Panics
    /// If the call failed, or printed anything but one JSON document.
    #[track_caller]
    pub fn succeeds(&self) -> Value {
        assert!(self.status.success(), "{} failed ({}): {}{}", self.title, self.status, self.stdout, self.stderr);
        if self.stdout.trim().is_empty() {
            return Value::Null;
        }
        self.document()
    }

    /// Checks that the call succeeded and printed nothing.
    ///
    /// # Panics
    /// If the call failed or printed something.
    #[track_caller]
    pub fn succeeds_silently(&self) {
        assert_eq!(self.succeeds(), Value::Null, "{} prints a result", self.title);
    }

    /// Checks that an ADD succeeded, and returns its result.
    ///
    /// # Panics
    /// If the call failed or printed no result.
    #[must_use]
    #[track_caller]
    pub fn result(&self) -> AddResult {
        let result = self.succeeds();
        assert!(result.is_object(), "{} prints no result: {:?}", self.title, self.stdout);
        AddResult(result)
    }

    /// Checks that the call failed as CNI requires (exit status not 0, and only an error object on standard output),
    /// and returns the error.
    ///
    /// # Panics
    /// If the call succeeded, was killed or printed something else.
    #[must_use]
    #[track_caller]
    pub fn fails(&self) -> Failure {
        let code = self.status.code();
        assert!(code.is_some(), "{} was killed: {}; {}", self.title, self.status, self.stderr);
        assert_ne!(code, Some(0), "{} succeeded and should fail: {}", self.title, self.stdout);
        let document = self.document();
        let text = |key: &str| document[key].as_str().unwrap_or_default().to_owned();
        let failure = Failure { code: document["code"].as_u64(), msg: text("msg"), details: text("details") };
        assert!(failure.code.is_some() && !failure.msg.is_empty(), "{}: no error object: {document}", self.title);
        failure
    }

    /// Checks that the call failed with this code, and that message or details contain all `words`.
    ///
    /// # Panics
    /// If the call succeeded or failed differently.
    #[track_caller]
    pub fn fails_with(&self, code: u64, words: &[&str]) -> Failure {
        let failure = self.fails();
        assert_eq!(failure.code, Some(code), "{}: {failure:?}", self.title);
        failure.assert_contains(words);
        failure
    }

    #[track_caller]
    fn document(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| {
            panic!(
                "{}: standard output is not one JSON document ({error}): {:?}; {}",
                self.title, self.stdout, self.stderr
            )
        })
    }
}

/// An error object of CNI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The CNI error code.
    pub code: Option<u64>,
    /// The error's message.
    pub msg: String,
    /// The error's details. Empty if absent.
    pub details: String,
}

impl Failure {
    /// Checks that message or details contain all `words`.
    ///
    /// # Panics
    /// If a word is missing.
    #[track_caller]
    pub fn assert_contains(&self, words: &[&str]) {
        let text = format!("{}; {}", self.msg, self.details);
        for word in words {
            assert!(text.contains(word), "the error does not contain {word:?}: {text:?}");
        }
    }
}

/// The result of an ADD, of any CNI version.
#[derive(Debug, Clone, PartialEq)]
pub struct AddResult(pub Value);

impl Deref for AddResult {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

impl AddResult {
    /// Returns all addresses with their prefix lengths.
    ///
    /// # Panics
    /// If an address cannot be parsed.
    #[must_use]
    #[track_caller]
    pub fn addresses(&self) -> Vec<IpNet> {
        let parse = |value: &Value| {
            let text = value.as_str().unwrap_or_default();
            text.parse().unwrap_or_else(|error| panic!("the result's address {text:?}: {error}"))
        };
        let old = ["ip4", "ip6"].into_iter().map(|key| &self.0[key]["ip"]).filter(|value| !value.is_null());
        let new = self.0["ips"].as_array().into_iter().flatten().map(|ip| &ip["address"]);
        old.chain(new).map(parse).collect()
    }

    /// Returns the first address.
    ///
    /// # Panics
    /// If the result has no address.
    #[must_use]
    #[track_caller]
    pub fn ip(&self) -> IpAddr {
        self.addresses().first().expect("the result has an address").addr()
    }

    /// Returns the gateway of the n-th address.
    ///
    /// # Panics
    /// If the address has no gateway.
    #[must_use]
    #[track_caller]
    pub fn gateway(&self, n: usize) -> IpAddr {
        let text = self.0["ips"][n]["gateway"].as_str().unwrap_or_default();
        text.parse().unwrap_or_else(|error| panic!("gateway {n} of {}: {text:?}: {error}", self.0))
    }

    /// Returns the names of all interfaces.
    #[must_use]
    pub fn interfaces(&self) -> Vec<String> {
        let list = self.0["interfaces"].as_array().into_iter().flatten();
        list.map(|interface| interface["name"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Returns the name of the veth's end on the host: the second interface.
    ///
    /// # Panics
    /// If the result has no second interface.
    #[must_use]
    #[track_caller]
    pub fn host_link(&self) -> String {
        self.interfaces().get(1).expect("the result has a host interface").clone()
    }

    /// Returns the MAC address of an interface.
    #[must_use]
    pub fn mac(&self, name: &str) -> Option<String> {
        let list = self.0["interfaces"].as_array()?;
        list.iter().find(|interface| interface["name"] == name)?["mac"].as_str().map(String::from)
    }
}
