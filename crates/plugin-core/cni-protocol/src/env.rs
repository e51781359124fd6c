//! Reads and validates the `CNI_*` environment variables. Which ones are required depends on `CNI_COMMAND`.

use crate::names::{validate_container_id, validate_ifname};
use crate::{Code, Command, Error};

/// A function that looks up an environment variable by name. [`read`] treats an empty value like a missing variable.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The validated `CNI_*` variables of one call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Environment {
    /// The parsed `CNI_COMMAND`, or `Err` with the name of an unknown command. An unknown command is reported later,
    /// because the reference plugins report errors in the configuration first.
    pub(crate) command: Result<Command, String>,
    pub(crate) container_id: String,
    pub(crate) netns: Option<String>,
    pub(crate) ifname: String,
    pub(crate) args: String,
    pub(crate) path: String,
    pub(crate) netns_override: bool,
}

/// Reads and validates the `CNI_*` variables of a plugin call. `command` is the value of `CNI_COMMAND`, and must not be
/// empty.
///
/// # Errors
/// `Code::InvalidEnvironment` if a required variable is invalid or missing. The error names the first invalid variable
/// or, if none is invalid, all missing variables.
pub(crate) fn read(command: &str, variable: Lookup<'_>) -> Result<Environment, Error> {
    let text = |name: &str| variable(name).unwrap_or_default();
    let command = command.parse::<Command>().map_err(|_| command.to_owned());
    let has_container = matches!(command, Ok(Command::Add | Command::Check | Command::Del));

    // Each variable, and whether the command requires it. The error message lists missing variables in this order.
    let variables = [
        ("CNI_CONTAINERID", has_container),
        ("CNI_NETNS", matches!(command, Ok(Command::Add | Command::Check))),
        ("CNI_IFNAME", has_container),
        ("CNI_PATH", command.is_ok() && command != Ok(Command::Version)),
    ];
    let mut missing = Vec::new();
    for (name, _) in variables.into_iter().filter(|(_, required)| *required) {
        match (name, text(name)) {
            (_, value) if value.is_empty() => missing.push(name),
            ("CNI_CONTAINERID", id) => validate_container_id(&id)?,
            ("CNI_IFNAME", ifname) => validate_ifname(&ifname)?,
            _ => {}
        }
    }

    if !missing.is_empty() {
        let msg = format!("required env variables [{}] missing", missing.join(","));
        return Err(Error::new(Code::InvalidEnvironment, msg));
    }

    // GC and STATUS refer to no container, so variables such as `CNI_CONTAINERID` were not validated. Treat these
    // variables as empty.
    let container_variable = |name: &str| if has_container { text(name) } else { String::new() };
    let netns_override = text("CNI_NETNS_OVERRIDE");
    Ok(Environment {
        container_id: container_variable("CNI_CONTAINERID"),
        netns: Some(container_variable("CNI_NETNS")).filter(|netns| !netns.is_empty()),
        ifname: container_variable("CNI_IFNAME"),
        args: container_variable("CNI_ARGS"),
        path: text("CNI_PATH"),
        netns_override: netns_override == "1" || netns_override.eq_ignore_ascii_case("TRUE"),
        command,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn call(command: &str, variables: &[(&str, &str)]) -> Result<Environment, Error> {
        read(command, &|name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    const ALL: [(&str, &str); 5] = [
        ("CNI_CONTAINERID", "c1"),
        ("CNI_NETNS", "/run/netns/a"),
        ("CNI_IFNAME", "eth0"),
        ("CNI_PATH", "/opt/cni/bin"),
        ("CNI_ARGS", "A=B"),
    ];

    #[test]
    fn each_command_requires_its_variables() {
        let missing = |command| call(command, &[]).map(|_| String::new()).unwrap_or_else(|error| error.msg);
        let all = "required env variables [CNI_CONTAINERID,CNI_NETNS,CNI_IFNAME,CNI_PATH] missing";
        assert_eq!(missing("ADD"), all);
        assert_eq!(missing("CHECK"), all);
        assert_eq!(missing("DEL"), "required env variables [CNI_CONTAINERID,CNI_IFNAME,CNI_PATH] missing");
        assert_eq!(missing("GC"), "required env variables [CNI_PATH] missing");
        assert_eq!(missing("STATUS"), "required env variables [CNI_PATH] missing");
        assert_eq!(missing("VERSION"), "");
        assert_eq!(missing("add"), "", "an unknown command is reported later");
    }

    #[test]
    fn an_empty_variable_is_missing() {
        let error =
            call("ADD", &[("CNI_CONTAINERID", "c"), ("CNI_NETNS", ""), ("CNI_IFNAME", "e"), ("CNI_PATH", "/x")]);
        assert_eq!(error.expect_err("refused").msg, "required env variables [CNI_NETNS] missing");
    }

    #[test]
    fn invalid_variables_are_reported_before_missing_ones() {
        let error = call("ADD", &[("CNI_CONTAINERID", "a/b")]).expect_err("refused");
        assert_eq!((error.msg.as_str(), error.details.as_str()), ("invalid characters in containerID", "a/b"));
        let error = call("DEL", &[("CNI_IFNAME", "a b")]).expect_err("refused");
        assert_eq!(error.msg, "interface name contains / or : or whitespace characters");
    }

    #[test]
    fn only_required_variables_are_checked() {
        let dummy = [("CNI_CONTAINERID", "/"), ("CNI_IFNAME", "a b"), ("CNI_PATH", "dummy")];
        for command in ["VERSION", "GC", "STATUS"] {
            let environment = call(command, &dummy).expect("accepted");
            assert_eq!((environment.container_id.as_str(), environment.ifname.as_str()), ("", ""), "{command}");
        }
    }

    #[test]
    fn all_variables_are_read() {
        let environment = call("ADD", &ALL).expect("accepted");
        assert_eq!(environment.command, Ok(Command::Add));
        assert_eq!(environment.netns.as_deref(), Some("/run/netns/a"));
        assert_eq!((environment.args.as_str(), environment.path.as_str()), ("A=B", "/opt/cni/bin"));
        assert!(!environment.netns_override);
        for (value, accepted) in
            [("1", true), ("TRUE", true), ("tRue", true), ("true ", false), ("yes", false), ("0", false)]
        {
            let mut variables = ALL.to_vec();
            variables.push(("CNI_NETNS_OVERRIDE", value));
            assert_eq!(call("ADD", &variables).expect("accepted").netns_override, accepted, "{value}");
        }
    }

    proptest! {
        #[test]
        fn accepted_names_are_safe_in_paths(id in ".{0,40}", ifname in ".{0,20}", command in "ADD|DEL|CHECK|GC|STATUS|VERSION|x") {
            let variables = [("CNI_CONTAINERID", id.as_str()), ("CNI_NETNS", "/n"), ("CNI_IFNAME", &ifname), ("CNI_PATH", "/p")];
            match call(&command, &variables) {
                Ok(environment) => {
                    prop_assert!(!environment.container_id.contains('/') && !environment.container_id.starts_with('.'));
                    prop_assert!(environment.ifname.len() <= 15 && !environment.ifname.contains('/'));
                }
                Err(error) => prop_assert_eq!(error.code, Code::InvalidEnvironment),
            }
        }
    }
}
