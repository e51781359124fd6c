//! A client of the container runtime interface (CRI), by which kubelet calls containerd.

use std::path::Path;
use std::time::Duration;

use prost::Message;
use tokio::runtime::{Builder, Runtime};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

pub use messages::{PodConfig, Protocol};

/// The timeout of a CRI call. kubelet uses the same value for `RunPodSandbox`.
const TIMEOUT: Duration = Duration::from_secs(240);

/// The messages of `runtime.v1` with the fields that the tests use. Field numbers and meanings follow `api.proto` in
/// k8s.io/cri-api.
pub mod messages {
    use std::collections::HashMap;

    /// `PodSandboxMetadata`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Metadata {
        /// Name of the pod.
        #[prost(string, tag = "1")]
        pub name: String,
        /// The pod's UID.
        #[prost(string, tag = "2")]
        pub uid: String,
        /// The pod's Kubernetes namespace.
        #[prost(string, tag = "3")]
        pub namespace: String,
    }

    /// `Protocol` of a port mapping.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
    #[repr(i32)]
    pub enum Protocol {
        /// TCP.
        Tcp = 0,
        /// UDP.
        Udp = 1,
        /// SCTP.
        Sctp = 2,
    }

    /// `PortMapping`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PortMapping {
        /// TCP, UDP or SCTP.
        #[prost(enumeration = "Protocol", tag = "1")]
        pub protocol: i32,
        /// The port in the container.
        #[prost(int32, tag = "2")]
        pub container_port: i32,
        /// The port on the host.
        #[prost(int32, tag = "3")]
        pub host_port: i32,
        /// The host address on which the port is published. Empty for all addresses.
        #[prost(string, tag = "4")]
        pub host_ip: String,
    }

    /// `LinuxPodSandboxConfig`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Linux {
        /// The control group of the pod's containers.
        #[prost(string, tag = "1")]
        pub cgroup_parent: String,
    }

    /// `PodSandboxConfig`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodConfig {
        /// Name, UID and namespace.
        #[prost(message, optional, tag = "1")]
        pub metadata: Option<Metadata>,
        /// The pod's host name.
        #[prost(string, tag = "2")]
        pub hostname: String,
        /// Published ports.
        #[prost(message, repeated, tag = "5")]
        pub port_mappings: Vec<PortMapping>,
        /// Annotations, e.g. `kubernetes.io/ingress-bandwidth`.
        #[prost(map = "string, string", tag = "7")]
        pub annotations: HashMap<String, String>,
        /// Settings for Linux.
        #[prost(message, optional, tag = "8")]
        pub linux: Option<Linux>,
    }

    /// `RunPodSandboxRequest`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct RunRequest {
        /// The pod.
        #[prost(message, optional, tag = "1")]
        pub config: Option<PodConfig>,
    }

    /// `RunPodSandboxResponse`, and the requests for `StopPodSandbox` and `RemovePodSandbox`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct SandboxId {
        /// The id of the sandbox.
        #[prost(string, tag = "1")]
        pub id: String,
    }

    /// Messages without fields.
    #[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
    pub struct Empty {}

    /// `PodSandboxStatusRequest`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodStatusRequest {
        /// The id of the sandbox.
        #[prost(string, tag = "1")]
        pub id: String,
        /// Whether `info` is requested.
        #[prost(bool, tag = "2")]
        pub verbose: bool,
    }

    /// `PodSandboxStatusResponse`.
    #[derive(Clone, PartialEq, prost::Message)]
    pub struct PodStatusResponse {
        /// The pod's status.
        #[prost(message, optional, tag = "1")]
        pub status: Option<PodStatus>,
        /// Additional information. containerd has a JSON document at the key `info`.
        #[prost(map = "string, string", tag = "2")]
        pub info: HashMap<String, String>,
    }

    /// `PodSandboxStatus`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodStatus {
        /// The pod's state; 0 is `SANDBOX_READY`.
        #[prost(int32, tag = "3")]
        pub state: i32,
        /// The pod's addresses.
        #[prost(message, optional, tag = "5")]
        pub network: Option<PodNetwork>,
    }

    /// `PodSandboxNetworkStatus`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodNetwork {
        /// The primary address.
        #[prost(string, tag = "1")]
        pub ip: String,
        /// The pod's addresses besides the primary address.
        #[prost(message, repeated, tag = "2")]
        pub additional: Vec<PodIp>,
    }

    /// `PodIP`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodIp {
        /// The address.
        #[prost(string, tag = "1")]
        pub ip: String,
    }

    /// `ListPodSandboxResponse`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct PodList {
        /// All sandboxes.
        #[prost(message, repeated, tag = "1")]
        pub items: Vec<SandboxId>,
    }

    /// `StatusResponse`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct StatusResponse {
        /// The runtime's status.
        #[prost(message, optional, tag = "1")]
        pub status: Option<RuntimeStatus>,
    }

    /// `RuntimeStatus`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct RuntimeStatus {
        /// The conditions `RuntimeReady` and `NetworkReady`.
        #[prost(message, repeated, tag = "1")]
        pub conditions: Vec<Condition>,
    }

    /// `RuntimeCondition`.
    #[derive(Clone, PartialEq, Eq, prost::Message)]
    pub struct Condition {
        /// The condition's name, e.g. `NetworkReady`.
        #[prost(string, tag = "1")]
        pub kind: String,
        /// Whether the condition is true.
        #[prost(bool, tag = "2")]
        pub holds: bool,
        /// Why the condition is false, as one word.
        #[prost(string, tag = "3")]
        pub reason: String,
        /// Why the condition is false, as a sentence.
        #[prost(string, tag = "4")]
        pub message: String,
    }
}

/// A connection to a runtime.
#[derive(Debug)]
pub struct Cri {
    runtime: Runtime,
    channel: Channel,
}

impl Cri {
    /// Creates a connection to the runtime's socket. The first call connects.
    ///
    /// # Panics
    /// If the path is not valid.
    #[must_use]
    #[track_caller]
    pub fn new(socket: &Path) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a tokio runtime");
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display())).expect("a socket's address");
        let channel = runtime.block_on(async { endpoint.timeout(TIMEOUT).connect_lazy() });
        Self { runtime, channel }
    }

    /// Calls a method of `runtime.v1.RuntimeService`.
    ///
    /// # Errors
    /// Returns the runtime's error.
    pub fn call<Q, A>(&self, method: &str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let path = format!("/runtime.v1.RuntimeService/{method}");
        let path = PathAndQuery::try_from(path).expect("a method's name makes a path");
        self.runtime.block_on(async {
            let mut client = Grpc::new(self.channel.clone());
            client.ready().await.map_err(|error| Status::unavailable(format!("{error:?}")))?;
            let answer = client.unary(Request::new(request), path, ProstCodec::<Q, A>::default()).await?;
            Ok(answer.into_inner())
        })
    }
}
