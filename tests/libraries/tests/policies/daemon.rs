//! An [`Enforcer`] with the socket and the watches that `cnm-kubernetes` gives it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Shutdown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cnm_kubernetes::policy::{Enforcement, Enforcer, Kind, ObjectEvent, ObjectName};
use ipnet::IpNet;
use kube::core::DynamicObject;
use model::pod_admission::{POD_FILES, SOCKET};
use serde_json::Value;
use socket2::SockRef;
use system::socket::{self, Framing, Replace};

/// The policy thread of one node. Call its functions in the node's namespaces.
pub(crate) struct Daemon {
    enforcer: Arc<Mutex<Enforcer>>,
    listener: UnixListener,
    server: Option<JoinHandle<()>>,
}

impl Daemon {
    pub(crate) fn start(node: &str, pod_cidrs: &BTreeMap<IpNet, Vec<IpAddr>>, objects: &[Value]) -> Self {
        let mut enforcer = Enforcer::new(node).unwrap();
        enforcer.configure(Enforcement::On, pod_cidrs);
        list(&mut enforcer, Kind::Policy, objects);
        list_pods_if_needed(&mut enforcer, objects);
        assert_eq!(enforcer.report().problems, []);

        std::fs::create_dir_all(POD_FILES).unwrap();
        let listener = socket::listen(SOCKET.as_ref(), Replace::Always).unwrap();
        let enforcer = Arc::new(Mutex::new(enforcer));
        let server = thread::spawn({
            let listener = listener.try_clone().unwrap();
            let enforcer = Arc::clone(&enforcer);
            move || serve(&listener, &enforcer)
        });
        Self { enforcer, listener, server: Some(server) }
    }

    /// Runs `work` after all earlier requests of plugins, and asserts that it leaves no problem.
    pub(crate) fn run<T>(&self, work: impl FnOnce(&mut Enforcer) -> T) -> T {
        // Requests are answered in order, and an invalid one has no effect.
        socket::ask(&UnixStream::connect(SOCKET).unwrap(), "nothing", Framing::Line, Duration::from_secs(60)).unwrap();
        let mut enforcer = self.enforcer.lock().unwrap();
        let result = work(&mut enforcer);
        assert_eq!(enforcer.report().problems, []);
        result
    }

    /// Passes an event if its kind is being watched. `objects` is the API's content after the event.
    pub(crate) fn send(&self, kind: Kind, event: ObjectEvent, objects: &[Value]) {
        self.run(|enforcer| {
            let watches_pods = enforcer.needs_pods();
            if watches_pods || kind == Kind::Policy {
                enforcer.handle(kind, event);
                enforcer.synchronize();
            }
            if !watches_pods {
                list_pods_if_needed(enforcer, objects);
            }
        });
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        SockRef::from(&self.listener).shutdown(Shutdown::Both).unwrap();
        // Ignore a panic of the server: it has already failed a request.
        let _ = self.server.take().unwrap().join();
    }
}

fn serve(listener: &UnixListener, enforcer: &Mutex<Enforcer>) {
    while let Ok((mut stream, _)) = listener.accept() {
        let mut request = String::new();
        BufReader::new(&stream).read_line(&mut request).unwrap();
        let response = enforcer.lock().unwrap().answer(&request);
        // Ignore errors: the plugin does not wait for every response.
        let _ = writeln!(stream, "{response}");
    }
}

fn list_pods_if_needed(enforcer: &mut Enforcer, objects: &[Value]) {
    if enforcer.needs_pods() {
        list(enforcer, Kind::Pod, objects);
        list(enforcer, Kind::Namespace, objects);
    }
}

fn list(enforcer: &mut Enforcer, kind: Kind, objects: &[Value]) {
    let mut names = BTreeSet::new();
    for object in objects.iter().filter(|object| kind_of(object) == kind) {
        names.insert(name_of(object));
        enforcer.handle(kind, ObjectEvent::Changed(parse(object)));
        enforcer.synchronize();
    }
    enforcer.handle(kind, ObjectEvent::Listed(names));
    enforcer.synchronize();
}

pub(crate) fn parse(object: &Value) -> Box<DynamicObject> {
    serde_json::from_value(object.clone()).unwrap()
}

pub(crate) fn kind_of(object: &Value) -> Kind {
    match object["kind"].as_str().unwrap() {
        "Pod" => Kind::Pod,
        "Namespace" => Kind::Namespace,
        _ => Kind::Policy,
    }
}

pub(crate) fn name_of(object: &Value) -> ObjectName {
    let field = |key: &str| object["metadata"][key].as_str().unwrap_or_default().to_owned();
    ObjectName { namespace: field("namespace"), name: field("name") }
}
