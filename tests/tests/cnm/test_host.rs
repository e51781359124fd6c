//! A host for the tests, with network configurations, fake plugins and `cnm`.

use std::ops::Deref;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use cnm_tests::{Finished, Host, Plugins, Sandbox};
use serde_json::{Value, json};

/// A fake plugin. It writes its stdin to the file `/run/calls/<number>-<type>-<command>`, and its variables to `….env`.
///
/// If `<type>.fail-<command>` exists, it prints this file as its error. ADD prints `<type>.result`. Arguments are an
/// error.
const FAKE_PLUGIN: &str = r#"#!/bin/sh
[ $# = 0 ] || exit 1
name=${0##*/}
number=$(ls /run/calls | grep -vc env)
call=/run/calls/$(printf %02d "$number")-$name-$CNI_COMMAND
cat > "$call"
env | grep ^CNI_ | sort > "$call.env"
if [ -f "$0.fail-$CNI_COMMAND" ]; then
    cat "$0.fail-$CNI_COMMAND"
    exit 1
fi
case $CNI_COMMAND in
ADD) if [ -f "$0.result" ]; then cat "$0.result"; else echo "{\"cniVersion\":\"1.0.0\",\"by\":\"$name\"}"; fi ;;
VERSION) echo '{"cniVersion":"1.0.0","supportedVersions":["0.4.0","1.0.0"]}' ;;
esac
"#;

/// A host with the directories `/run/conf` (`NETCONFPATH`) and `/run/plugins` (the first directory of `CNI_PATH`).
pub(crate) struct TestHost {
    host: Host,
    variables: Vec<(String, String)>,
}

impl Deref for TestHost {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl TestHost {
    pub(crate) fn new() -> Self {
        let host = Host::new();
        host.write_file("/run/conf/.keep", "");
        host.write_file("/run/calls/.keep", "");
        host.write_file("/run/plugins/.keep", "");
        let path = format!("/run/plugins:{}", host.plugins().directory());
        let variables = vec![("NETCONFPATH".into(), "/run/conf".into()), ("CNI_PATH".into(), path)];
        Self { host, variables }
    }

    /// Sets an environment variable for `cnm`.
    pub(crate) fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.into(), value.into()));
        self
    }

    pub(crate) fn add_fake_plugin(&self, kind: &str) {
        let file = format!("/run/plugins/{kind}");
        self.write_file(&file, FAKE_PLUGIN);
        self.enter(|| std::fs::set_permissions(&file, PermissionsExt::from_mode(0o755))).unwrap();
    }

    /// Lets a command of a fake plugin fail from now on.
    pub(crate) fn set_fake_error(&self, kind: &str, command: &str, msg: &str) {
        let error = json!({"code": 101, "msg": msg}).to_string();
        self.write_file(&format!("/run/plugins/{kind}.fail-{command}"), error);
    }

    /// Sets the text that a fake plugin prints for ADD.
    pub(crate) fn set_fake_result(&self, kind: &str, text: &str) {
        self.write_file(&format!("/run/plugins/{kind}.result"), text);
    }

    /// Writes a configuration file.
    pub(crate) fn add_network(&self, name: &str, version: &str, plugins: Value) {
        let list = json!({"cniVersion": version, "name": name, "plugins": plugins});
        self.write_file(&format!("/run/conf/{name}.conflist"), list.to_string());
    }

    /// Adds the network `net` with the fake plugins `first` and `second`. The second one declares the capability `mac`.
    pub(crate) fn add_fake_network(&self, version: &str) {
        self.add_fake_plugin("first");
        self.add_fake_plugin("second");
        self.add_network(
            "net",
            version,
            json!([{"type": "first", "own": 7}, {"type": "second", "capabilities": {"mac": true}}]),
        );
    }

    /// Adds a network with the real plugin `bridge`, the subnet 10.90.0.0/24 and a default route.
    pub(crate) fn add_bridge_network(&self, name: &str) {
        let ipam =
            json!({"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}]], "routes": [{"dst": "0.0.0.0/0"}]});
        let bridge = json!({"type": "bridge", "bridge": "br-net", "isGateway": true, "ipam": ipam});
        self.add_network(name, "1.0.0", json!([bridge]));
    }

    /// Adds the network `net` with the real plugin `bridge`, then the fake plugin `second`.
    pub(crate) fn add_bridge_and_fake_network(&self) {
        self.add_fake_plugin("second");
        let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}]]});
        let bridge = json!({"type": "bridge", "bridge": "br-net", "isGateway": true, "ipam": ipam});
        self.add_network("net", "1.0.0", json!([bridge, {"type": "second"}]));
        self.set_fake_result("second", r#"{"cniVersion":"1.0.0","ips":[{"address":"10.90.0.2/24"}]}"#);
    }

    /// Returns the calls of all fake plugins, for example `00-first-ADD`.
    pub(crate) fn plugin_calls(&self) -> Vec<String> {
        let mut names = self.list_directory("/run/calls");
        names.retain(|name| !name.ends_with(".env") && name != ".keep");
        names
    }

    /// Returns the stdin of a call.
    pub(crate) fn plugin_stdin(&self, call: &str) -> Value {
        serde_json::from_str(&self.read_file(&format!("/run/calls/{call}")).unwrap()).unwrap()
    }

    /// Returns the `CNI_*` variables of a call.
    pub(crate) fn plugin_variables(&self, call: &str) -> String {
        self.read_file(&format!("/run/calls/{call}.env")).unwrap()
    }

    /// Returns the names of the files that `cnm` has saved.
    pub(crate) fn saved_results(&self) -> Vec<String> {
        self.list_directory("/var/lib/cni/results")
    }

    /// Lets it seem that the running containers of a created network were connected with its present file.
    pub(crate) fn save_file_with_results(&self, network: &str) {
        let config = self.run(&format!("base64 -w0 /run/conf/zz-{network}.conflist"));
        for name in self.saved_results().iter().filter(|name| name.starts_with(&format!("{network}-"))) {
            let file = format!("/var/lib/cni/results/{name}");
            let mut saved: Value = serde_json::from_str(&self.read_file(&file).unwrap()).unwrap();
            saved["config"] = json!(config);
            self.write_file(&file, saved.to_string());
        }
    }

    /// Runs `cnm`. The arguments are separated by white space.
    pub(crate) fn run_cnm(&self, line: &str) -> Finished {
        self.run_cnm_with(&line.split_whitespace().collect::<Vec<_>>(), |_| {})
    }

    /// Runs `cnm`. `prepare` can change the command before it starts.
    pub(crate) fn run_cnm_with(&self, arguments: &[&str], prepare: impl FnOnce(&mut Command) + Send) -> Finished {
        #[expect(clippy::disallowed_methods, reason = "cnm is the program under test")]
        let mut command = Command::new(cnm_program());
        command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        prepare(&mut command);
        let output = self.enter(move || command.spawn().and_then(|child| child.wait_with_output())).unwrap();
        Finished {
            command: format!("cnm {}", arguments.join(" ")),
            status: output.status,
            stdout: output.stdout,
            stderr: output.stderr,
        }
    }

    /// Runs `cnm` under strace, which makes system calls on `path` fail. `fault` names the calls and their error, like
    /// `?open,openat:error=EIO:when=1`.
    pub(crate) fn run_cnm_with_fault(&self, path: &str, fault: &str, line: &str) -> Finished {
        let variables: Vec<String> = self.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let strace = format!("strace -o /dev/null -P {path} -e inject={fault}");
        self.try_run(&format!("env {} {strace} {} {line}", variables.join(" "), cnm_program()))
    }

    /// Runs `cnm`, which must succeed. Returns its stdout.
    #[track_caller]
    pub(crate) fn cnm(&self, line: &str) -> String {
        self.run_cnm(line).expect_success()
    }

    /// Runs the `cnm` of a release with its plugins, and returns what it prints. First, the files of `network create`
    /// get the form in which that release writes them.
    #[track_caller]
    pub(crate) fn run_released_cnm(&self, release: &Plugins, line: &str) -> String {
        for name in self.list_directory("/run/conf") {
            let file = format!("/run/conf/{name}");
            let Some(text) = self.read_file(&file).filter(|text| text.contains("cnm-tuning")) else { continue };
            let mut network: Value = serde_json::from_str(&text.replace("cnm-tuning", "tuning")).unwrap();
            for plugin in network["plugins"].as_array_mut().unwrap() {
                plugin.as_object_mut().unwrap().remove("cnmPlugins");
            }
            self.write_file(&file, format!("{network:#}"));
        }
        let directory = release.directory();
        self.run(&format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm {line}"))
    }

    /// Runs `cnm … --json`, which must succeed. Returns the JSON.
    #[track_caller]
    pub(crate) fn cnm_json(&self, line: &str) -> Value {
        let text = self.cnm(&format!("{line} --json"));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("cnm {line}: {error}: {text}"))
    }

    /// Runs `cnm`, which must fail with exit status 1 and print nothing on stdout. Returns its stderr.
    #[track_caller]
    pub(crate) fn cnm_error(&self, line: &str) -> String {
        let output = self.run_cnm(line);
        assert_eq!(output.status.code(), Some(1), "cnm {line}: {}{}", output.text(), output.error_text());
        assert_eq!(output.text(), "", "cnm {line}");
        assert!(output.error_text().contains("error: "), "cnm {line}: {}", output.error_text());
        output.error_text()
    }

    /// Runs `cnm`, which must fail. Its stderr must contain `expected`.
    #[track_caller]
    pub(crate) fn assert_refuses(&self, line: &str, expected: &str) {
        let output = self.run_cnm(line);
        let error = output.error_text();
        assert!(!output.status.success() && error.contains(expected), "cnm {line}: {}{error}", output.text());
    }

    /// Runs `cnm`, which must succeed. Returns its stderr.
    #[track_caller]
    pub(crate) fn cnm_warnings(&self, line: &str) -> String {
        let output = self.run_cnm(line);
        assert!(output.status.success(), "cnm {line}: {}", output.error_text());
        output.error_text()
    }
}

/// Returns the path of the command under test.
pub(crate) fn cnm_program() -> String {
    cnm_tests::Plugins::under_test().program("cnm").display().to_string()
}

/// Whether a sandbox has an interface.
pub(crate) fn has_link(sandbox: &Sandbox, name: &str) -> bool {
    sandbox.try_run(&format!("ip link show {name}")).status.success()
}

/// Checks that a sandbox reaches an address if `is_reached`, and otherwise that it does not.
#[track_caller]
pub(crate) fn assert_reaches_if(is_reached: bool, sandbox: &Sandbox, address: &str) {
    if is_reached { sandbox.assert_reaches(address) } else { sandbox.assert_cannot_reach(address) }
}
