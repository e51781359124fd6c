//! A host with systemd, the application's files and images, and a LAN with its clients.

use cnm_runtime_tests::{Machine, Systemd};
use cnm_tests::{DnsReply, EchoServer, FakeDnsServer, Finished, Host, Lan, Plugins, Root};

use super::nginx;

const PAGE: &str = include_str!("../../../../../docs/application.md");

/// The address of every external name. The LAN's router has it.
pub(super) const INTERNET: [u8; 4] = [198, 51, 100, 2];

/// A replica's process. When it stops, it asks for a name, as its last requests would. Its trap first ignores the
/// signal, because systemd also sends it to the processes that the trap starts.
const APP: &str = r#"
trap 'trap "" TERM; sleep 1; nslookup -type=a app.front. && echo resolved >>/log/stops; exit 0' TERM
httpd -p 8000 -h /www; sleep 9999 & wait
"#;

/// The files of the images, beside busybox.
pub(super) const IMAGE_FILES: [(&str, &str); 5] = [
    ("app", APP),
    ("db", "trap 'exit 0' TERM; httpd -p 5432 -h /www; sleep 9999 & wait"),
    ("www/cgi-bin/order", "#!/bin/sh\necho; echo $(wget -qO- db:5432/row) $(cat /etc/hostname)"),
    ("www/health", ""),
    ("www/row", "row"),
];

/// How the application is run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    Compose,
    Quadlets,
    Rootless,
    Docker,
}

pub(super) struct Site {
    pub(super) setup: Setup,
    _servers: (FakeDnsServer, EchoServer),
    pub(super) lan: Lan,
    pub(super) host: Systemd,
}

/// Returns the blocks of `page` that are in a `language`.
pub(super) fn code_blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    page.split("```").filter_map(|block| block.strip_prefix(language)).collect()
}

impl Site {
    /// Boots a host with the last release. Today's binaries wait in `/root/new`.
    pub(super) fn with_last_release(setup: Setup) -> Self {
        Self::new(setup, Some(Plugins::last_release()))
    }

    /// Boots a host with today's binaries.
    pub(super) fn with_todays_binaries(setup: Setup) -> Self {
        Self::new(setup, None)
    }

    fn new(setup: Setup, release: Option<Plugins>) -> Self {
        let host = Host::with_root(&Root::debian_13());
        let lan = Lan::new(&host);
        let dns_server = lan.router.start_dns_server_with(|name, _| {
            if name.contains(".example") { DnsReply::Address(INTERNET.into()) } else { DnsReply::NoName }
        });
        host.plugins().copy_to(&host, "/root/new");
        if let Some(release) = &release {
            release.copy_to(&host, "/root/old");
        }
        // The strict mode drops a response that leaves by another network than its request has entered.
        host.set_sysctl("net/ipv4/conf/all/rp_filter", "1");

        let host = Systemd::with_engines(host, "h1");
        let site = Self { setup, _servers: (dns_server, lan.router.echo_on(443)), lan, host };
        site.write("/etc/resolv.conf", "nameserver 10.1.2.1\n");
        site.write_files();
        site.as_root(if release.is_some() { "/root/old/cnm install" } else { "/root/new/cnm install" });
        if setup == Setup::Rootless {
            site.write(
                "/etc/systemd/system/user@.service.d/test.conf",
                "[Service]\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\n",
            );
            // The real command needs logind.
            site.write(
                "/etc/systemd/system/user-runtime-dir@.service",
                "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=install -d -m 700 -o %i /run/user/%i\n",
            );
            site.as_root("useradd --create-home --uid 1000 joe");
        } else {
            site.as_root("sed -i s/cgroupfs/systemd/ /etc/containers/containers.conf; cnm cluster init");
        }
        site.as_root("systemctl daemon-reload");
        site.start_services();
        site.import_images();
        site
    }

    pub(super) fn write(&self, path: &str, content: &str) {
        self.host.machine().write_file(path, content);
    }

    fn write_files(&self) {
        self.write("/srv/shop/app.conf", code_blocks(PAGE, "nginx")[0]);
        let [compose, dockers_networks] = code_blocks(PAGE, "yaml")[..] else { panic!("two Compose files") };
        let compose = match self.setup {
            Setup::Docker => compose.split_once("\nnetworks:").expect("networks").0.to_owned() + dockers_networks,
            Setup::Rootless => compose.replace("labels: {cnm.allowFrom", "#"),
            Setup::Compose | Setup::Quadlets => compose.to_owned(),
        };
        self.as_root("mkdir -m 777 /srv/log");
        let compose = compose.replace("image: shop-app", "image: shop-app\n    volumes: [/srv/log:/log]");
        self.write("/srv/shop/compose.yaml", &compose.replace("    image:", "    pull_policy: never\n    image:"));

        if self.setup == Setup::Quadlets {
            for (name, content) in code_blocks(PAGE, "ini")[0].split("\n# ").filter_map(|file| file.split_once('\n')) {
                let content = content.replace("Image=", "Pull=never\nVolume=/srv/log:/log\nImage=");
                self.write(&format!("/etc/containers/systemd/{name}"), &content);
            }
            self.as_root("cd /etc/containers/systemd; cp app1.container app2.container");
        }
    }

    fn import_images(&self) {
        for (path, content) in IMAGE_FILES {
            self.write(&format!("/root/image/{path}"), content);
        }
        self.as_root(&format!("cd /root/image; chmod -R +x .; tar -xf {}; tar -cf /srv/shop.tar .", self.host.image()));
        for name in ["app", "db"] {
            self.engine(&format!(
                r#"import -c 'CMD ["/bin/sh", "/{name}"]' /srv/shop.tar docker.io/library/shop-{name}"#
            ));
        }
        self.engine(&nginx::prepare_image(&self.host));
    }

    /// Starts the units that a real host has enabled. The test's systemd boots only to `sysinit.target`.
    fn start_services(&self) {
        let units = match self.setup {
            Setup::Compose => "overlay-agent podman.socket podman-restart",
            Setup::Quadlets => "overlay-agent",
            Setup::Docker => "overlay-agent cnm-overlay.socket docker",
            Setup::Rootless => "user@1000",
        };
        self.as_root(
            "mount --make-rshared /; chmod 1777 /dev/shm; mkdir -p /dev/net; mknod -m 666 /dev/net/tun c 10 200",
        );
        if self.setup == Setup::Rootless {
            // A user may mount these file systems only if they are fully visible somewhere.
            self.as_root("mkdir /run/proc /run/sys; mount -t proc proc /run/proc; mount -t sysfs sysfs /run/sys");
        }
        self.as_root(&format!("systemctl start cnm-repair {units}"));
        if self.setup == Setup::Rootless {
            self.run("systemctl --user start podman.socket podman-restart");
        }
    }

    /// Switches the host off with `power_off`, and boots it.
    pub(super) fn reboot(self, power_off: fn(Systemd) -> Machine) -> Self {
        let site = Self { host: self.host.reboot(power_off), ..self };
        site.start_services();
        if site.setup == Setup::Quadlets {
            site.up();
        }
        site
    }

    #[track_caller]
    pub(super) fn as_root(&self, script: &str) -> String {
        self.write("/srv/script", script);
        self.host.run("sh -ex /srv/script")
    }

    /// Runs a script as the application's owner.
    pub(super) fn try_run(&self, script: &str) -> Finished {
        const AS_USER: &str =
            "setpriv --reuid=joe --regid=joe --init-groups env HOME=/home/joe XDG_RUNTIME_DIR=/run/user/1000";
        self.write("/srv/script", &format!("cd /srv/shop; {script}"));
        self.host.try_run(&format!("{} sh -ex /srv/script", if self.setup == Setup::Rootless { AS_USER } else { "" }))
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        self.try_run(script).expect_success()
    }

    #[track_caller]
    pub(super) fn engine(&self, arguments: &str) -> String {
        self.run(&format!("{} {arguments}", if self.setup == Setup::Docker { "docker" } else { "podman" }))
    }

    /// Returns the names of the proxy, the two replicas and the database.
    pub(super) fn containers(&self) -> [&'static str; 4] {
        match self.setup {
            Setup::Quadlets => ["systemd-proxy", "systemd-app1", "systemd-app2", "systemd-db"],
            _ => ["shop-proxy-1", "shop-app-1", "shop-app-2", "shop-db-1"],
        }
    }

    pub(super) fn up(&self) {
        match self.setup {
            Setup::Quadlets => self.run("systemctl start db app1 app2 proxy"),
            _ => self.engine("compose up --wait"),
        };
    }

    /// Removes the containers and the networks.
    pub(super) fn down(&self) {
        match self.setup {
            Setup::Quadlets => self.run("systemctl stop front-network back-network; podman network rm front back"),
            _ => self.engine("compose down"),
        };
    }

    pub(super) fn restart(&self, container: &str) {
        match container.strip_prefix("systemd-") {
            Some(unit) => self.run(&format!("systemctl reset-failed {unit}; systemctl restart {unit}")),
            None => self.engine(&format!("restart {container}")),
        };
    }
}
