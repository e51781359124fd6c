//! Runs the test machine's programs, with their C library, in the network namespace of a container.

use std::net::{IpAddr, Ipv4Addr};

use cnm_tests::{Host, Running, Sandbox};

/// The DNS server of containers.
pub(crate) const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The port on which nginx listens.
pub(super) const NGINX_PORT: u16 = 8000;

/// The programs that the busybox image lacks.
pub(crate) struct ClientPrograms<'a> {
    container: &'a Sandbox,
    /// Provides the mount namespace, which has a container's `resolv.conf`.
    files: Host,
}

impl<'a> ClientPrograms<'a> {
    pub(crate) fn new(container: &'a Sandbox) -> Self {
        let files = Host::new();
        files.write_file("/run/container-resolv.conf", format!("nameserver {RESOLVER}\n"));
        files.run("mount --bind /run/container-resolv.conf /etc/resolv.conf");
        Self { container, files }
    }

    /// Starts a command line, which is split at white space.
    pub(crate) fn start(&self, line: &str) -> Running {
        let line = format!("--net={} {line}", self.container.net_path());
        self.files.start("nsenter", &Vec::from_iter(line.split_whitespace()))
    }

    /// Starts nginx as a reverse proxy with a plain `upstream`, which resolves `name` only at its start.
    pub(super) fn start_nginx(&self, name: &str) -> Running {
        self.files.require_program("nginx");
        let process = "daemon off; master_process off; pid /run/nginx.pid; events {}";
        let modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let directories = modules.map(|module| format!("{module}_temp_path /run/nginx.tmp;")).concat();
        let upstream = format!("upstream api {{ server {name}; }}");
        let server = format!("server {{ listen {NGINX_PORT}; location / {{ proxy_pass http://api; }} }}");
        let http = format!("http {{ access_log off; {directories} {upstream} {server} }}");
        self.files.write_file("/run/nginx.conf", format!("{process} {http}"));
        self.start("nginx -e stderr -c /run/nginx.conf")
    }
}
