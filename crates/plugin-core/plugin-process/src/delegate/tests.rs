use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::Mutex;

use cni_protocol::json::Json;
use cni_protocol::{AttachmentId, Code, Version};

use super::*;

/// A directory with plugins that are shell scripts.
struct Directory(tempfile::TempDir);

impl Directory {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    fn script(&self, name: &str, body: &str) {
        let file = self.0.path().join(name);
        fs::write(&file, format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }
}

fn request(command: Command, path: &str) -> Request {
    let stdin = br#"{ "cniVersion": "1.0.0",  "name":"net", "ipam":{"type":"x"} }"#.to_vec();
    Request {
        command,
        container_id: "c1".into(),
        netns: Some("/run/netns/one".into()),
        ifname: "eth0".into(),
        args: "IP=10.0.0.9".into(),
        path: path.into(),
        netns_override: false,
        is_repair: false,
        conf: Json::parse(&stdin).unwrap(),
        stdin,
        network: "net".into(),
        version: Version::V1_0_0,
    }
}

#[test]
fn finds_the_first_regular_file() {
    let (one, two) = (Directory::new(), Directory::new());
    fs::create_dir(one.0.path().join("x")).unwrap();
    fs::write(two.0.path().join("x"), "").unwrap();
    symlink("x", two.0.path().join("link")).unwrap();
    symlink("nowhere", two.0.path().join("dangling")).unwrap();
    let path = format!("{}::/nonexistent:{}", one.path(), two.path());
    assert_eq!(find(&path, "x").unwrap(), two.0.path().join("x"));
    assert_eq!(find(&path, "link").unwrap(), two.0.path().join("link"));
    for (kind, text) in [
        ("", "no plugin name provided".to_owned()),
        ("../x", "invalid plugin name: ../x".to_owned()),
        (
            "dangling",
            format!("failed to find plugin \"dangling\" in path [{} /nonexistent {}]", one.path(), two.path()),
        ),
        ("..", format!("failed to find plugin \"..\" in path [{} /nonexistent {}]", one.path(), two.path())),
    ] {
        let error = find(&path, kind).unwrap_err();
        assert_eq!((error.code, error.msg), (Code::Internal, text));
    }
    assert_eq!(find("", "x").unwrap_err().msg, "no paths provided");
}

#[test]
fn a_delegate_gets_the_same_variables_and_input() {
    let directory = Directory::new();
    directory.script(
        "x",
        r#"here=$(dirname "$0")
env | grep ^CNI_ | sort > "$here/env"
cat > "$here/stdin"
echo '{"cniVersion":"1.0.0","ips":[{"address":"10.0.0.9/24"}]}'"#,
    );
    let request = request(Command::Add, directory.path());
    let delegate = Delegate::find(Cow::Borrowed(&request), "x", &[]).unwrap();
    let result = delegate.add().unwrap();
    assert_eq!(result.ips[0].address, "10.0.0.9/24".parse().unwrap());
    assert_eq!(fs::read(directory.0.path().join("stdin")).unwrap(), request.stdin);
    let variables = fs::read_to_string(directory.0.path().join("env")).unwrap();
    assert_eq!(
        variables,
        format!(
            "CNI_ARGS=IP=10.0.0.9\nCNI_COMMAND=ADD\nCNI_CONTAINERID=c1\nCNI_IFNAME=eth0\nCNI_NETNS=/run/netns/one\nCNI_PATH={}\n",
            directory.path()
        )
    );
    delegate.del().unwrap();
    let variables = fs::read_to_string(directory.0.path().join("env")).unwrap();
    assert!(variables.contains("CNI_COMMAND=DEL\n"), "{variables}");
}

#[test]
fn an_error_keeps_code_message_and_details() {
    let directory = Directory::new();
    directory.script("x", r#"echo '{"code":50,"msg":"pool is full","details":"10.0.0.0/30"}'; exit 1"#);
    let request = request(Command::Status, directory.path());
    let error = Delegate::find(Cow::Borrowed(&request), "x", &[]).unwrap().status().unwrap_err();
    assert_eq!(error, Error::new(Code::NotAvailable, "pool is full").with_details("10.0.0.0/30"));
}

#[test]
fn a_failure_without_an_error_object_has_the_text_of_libcni() {
    for (body, text) in [
        ("exit 3", "netplugin failed with no error message: exit status 3"),
        ("echo boom >&2; exit 1", r#"netplugin failed: "boom\n": exit status 1"#),
        ("kill -9 $$", "netplugin failed with no error message: signal: killed"),
    ] {
        let directory = Directory::new();
        directory.script("x", body);
        let error = execute(&directory.0.path().join("x"), &[], b"").unwrap_err();
        assert_eq!((error.code.number(), error.msg.as_str()), (0, text));
    }
    for answer in ["log line", r#"{"code":-1,"msg":"x"}"#, r#"{"code":1.5,"msg":"x"}"#, "[]"] {
        let directory = Directory::new();
        directory.script("x", &format!("echo '{answer}'; exit 1"));
        let error = execute(&directory.0.path().join("x"), &[], b"").unwrap_err();
        assert!(error.msg.starts_with("netplugin failed but error parsing its diagnostic message "), "{error}");
    }
}

#[test]
fn the_error_names_a_program_that_cannot_be_started() {
    let directory = Directory::new();
    fs::write(directory.0.path().join("x"), "no program").unwrap();
    let error = execute(&directory.0.path().join("x"), &[], b"").unwrap_err();
    assert!(error.msg.starts_with(&format!("cannot execute plugin {}/x: ", directory.path())), "{error}");
}

#[test]
fn output_that_is_not_a_result_is_an_error() {
    for (answer, good) in [("", false), ("null", true), ("{}", true), ("hello", false), (r#"{"ips":7}"#, false)] {
        let directory = Directory::new();
        directory.script("x", &format!("cat > /dev/null; printf '%s' '{answer}'"));
        let request = request(Command::Add, directory.path());
        let result = Delegate::find(Cow::Borrowed(&request), "x", &[]).unwrap().add();
        assert_eq!(result.is_ok(), good, "{answer:?}: {result:?}");
    }
}

/// A plugin that records the verbs with which it was called.
struct Recorder(Mutex<Vec<Command>>);

impl Recorder {
    fn record(&self, request: &Request) -> Result<(), Error> {
        self.0.lock().unwrap().push(request.command);
        Ok(())
    }
}

impl Plugin for Recorder {
    fn name(&self) -> &'static str {
        "recorder"
    }
    fn help(&self) -> &'static str {
        ""
    }
    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        self.record(request).map(|()| AddResult::default())
    }
    fn del(&self, request: &Request) -> Result<(), Error> {
        self.record(request)
    }
    fn check(&self, request: &Request) -> Result<(), Error> {
        self.record(request)
    }
    fn gc(&self, request: &Request, valid: &[AttachmentId]) -> Result<(), Error> {
        assert_eq!(valid.len(), 1);
        self.record(request)
    }
    fn status(&self, request: &Request) -> Result<(), Error> {
        self.record(request)
    }
}

#[test]
fn a_copy_of_the_own_executable_is_recognised_by_its_size_and_time() {
    let (directory, own) = (Directory::new(), fs::metadata(std::env::current_exe().unwrap()).unwrap());
    let (recorder, request) = (Recorder(Mutex::default()), request(Command::Add, directory.path()));
    let is_built_in = || Delegate::find(Cow::Borrowed(&request), "recorder", &[&recorder]).unwrap().built_in.is_some();

    let copy = fs::File::create(directory.0.path().join("recorder")).unwrap();
    copy.set_len(own.len()).unwrap();
    assert!(!is_built_in());
    copy.set_modified(own.modified().unwrap()).unwrap();
    assert!(is_built_in());
}

#[test]
fn the_own_executable_is_called_without_a_child_process() {
    let directory = Directory::new();
    // A symbolic link, because a hard link must be on the same file system.
    symlink(std::env::current_exe().unwrap(), directory.0.path().join("recorder")).unwrap();
    symlink(std::env::current_exe().unwrap(), directory.0.path().join("other")).unwrap();
    let recorder = Recorder(Mutex::default());
    let request = request(Command::Add, directory.path());
    let delegate = Delegate::find(Cow::Borrowed(&request), "recorder", &[&recorder]).unwrap();
    assert!(delegate.built_in.is_some());
    let valid = [AttachmentId::new(&request.network, "c1", "eth0")];
    delegate.add().unwrap();
    delegate.del().unwrap();
    delegate.check().unwrap();
    delegate.gc(&valid).unwrap();
    delegate.status().unwrap();
    assert_eq!(*recorder.0.lock().unwrap(), [Command::Add, Command::Del, Command::Check, Command::Gc, Command::Status]);
    assert!(Delegate::find(Cow::Borrowed(&request), "other", &[&recorder]).unwrap().built_in.is_none());
    symlink(std::env::current_exe().unwrap(), directory.0.path().join("recorder-ipam")).unwrap();
    assert!(Delegate::find(Cow::Borrowed(&request), "recorder-ipam", &[&recorder]).unwrap().built_in.is_some());

    let replaced = Directory::new();
    replaced.script("recorder", "exit 0");
    let request = self::request(Command::Add, replaced.path());
    assert!(Delegate::find(Cow::Borrowed(&request), "recorder", &[&recorder]).unwrap().built_in.is_none());
}
