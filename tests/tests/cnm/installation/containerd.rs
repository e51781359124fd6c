//! What cnm learns from the real binaries of containerd 1.7 and 2.1.

mod slow {
    use std::path::PathBuf;

    use cnm_tests::{Root, eventually};

    use crate::installation::runtimes::{CNI_2, CONTAINERD, host_with_network, reported_directory};
    use crate::test_host::TestHost;

    const CNI_3: &str = "[plugins.'io.containerd.cri.v1.runtime'.cni]";
    const IMPORTED: &str = "/etc/containerd/conf.d/more.toml";

    fn list_binaries() -> [PathBuf; 2] {
        [Root::debian_13(), Root::debian_sid()].map(|root| root.directory().join("usr/bin/containerd"))
    }

    fn install(host: &TestHost, binary: &std::path::Path, path: &str) {
        host.run(&format!("install -D {} {path}", binary.display()));
    }

    #[test]
    fn the_directory_follows_from_the_version_files_and_imports() {
        let hosts = list_binaries().map(|binary| {
            let host = host_with_network(&[]);
            install(&host, &binary, "/usr/local/sbin/containerd");
            host
        });
        let importing = format!("version = 2\nimports = ['conf.d/*.toml']\n{CNI_2}\nbin_dir = '/opt/a'");
        for (main, imported, expected) in [
            ("", "", ["/usr/lib/cni"; 2]),
            ("[plugins.cri.cni]\r\nbin_dir = '/opt/a'\r\n", "", ["/opt/a", "/usr/lib/cni"]),
            (&format!("{CNI_2}\nbin_dir = '/opt/a'"), "", ["/usr/lib/cni"; 2]),
            (&importing, &format!("version = 2\n{CNI_2}\nbin_dir = '/opt/b'"), ["/opt/b"; 2]),
            (&importing, &format!("version = 2\n{CNI_2}\nmax_conf_num = 1"), ["/usr/lib/cni", "/opt/a"]),
            (&importing, &format!("version = 2\n{CNI_2}\nbin_dirs = ['/opt/b']"), ["/usr/lib/cni", "/opt/a"]),
            (&format!("{importing}\nconf_dir = '/run/conf'"), "version = 2", ["none"; 2]),
            ("disabled_plugins = ['cri']", "", ["none"; 2]),
            (&importing, "[plugins", ["unknown"; 2]),
        ] {
            for (host, expected) in hosts.iter().zip(expected) {
                host.write_file(CONTAINERD, main);
                host.write_file(IMPORTED, imported);
                assert_eq!(reported_directory(host), expected, "{main}\n{imported}");
            }
        }
        hosts[1].write_file(CONTAINERD, format!("version = 3\n{CNI_3}\nbin_dirs = ['/opt/x', '/opt/b']"));
        assert_eq!(reported_directory(&hosts[1]), "/opt/b");
    }

    #[test]
    fn the_running_binary_may_have_another_name() {
        let [_, binary] = list_binaries();
        for command in ["containerd", "containerd-2.1"] {
            let host = host_with_network(&["containerd 1.7.24"]);
            install(&host, &binary, "/run/own/containerd-2.1");
            host.run("ln -s containerd-2.1 /run/own/containerd");
            let opt = "[plugins.'io.containerd.internal.v1.opt']\npath = '/run/own/opt'";
            let main = format!("version = 2\nroot = '/run/own/root'\n{opt}\n{CNI_2}\nbin_dir = '/opt/b'");
            host.write_file("/run/own/other.toml", main);
            let line = format!("exec /run/own/{command} -c /run/own/other.toml 2>/run/own/log");
            let _daemon = host.start("sh", &["-c", &line]);
            eventually("containerd runs", || match host.read_file("/run/own/log").unwrap_or_default() {
                log if log.contains("successfully booted") => Ok(()),
                log => Err(log),
            });
            assert_eq!(reported_directory(&host), "/opt/b", "{command}");
        }
    }

    #[test]
    fn the_running_binary_is_asked_and_its_unread_imports_are_not_in_force() {
        for binary in list_binaries() {
            let host = host_with_network(&["containerd 1.7.24"]);
            install(&host, &binary, "/run/own/containerd");
            let main = "version = 2\nroot = '/run/own/root'\nimports = ['/etc/containerd/conf.d/*.toml']\n\
                        [plugins.'io.containerd.internal.v1.opt']\npath = '/run/own/opt'";
            host.write_file("/run/own/config.toml", main);
            host.write_file(IMPORTED, format!("version = 2\n{CNI_2}\nbin_dir = '/opt/b'"));
            let _daemon = host.start("sh", &["-c", "exec /run/own/containerd -c /run/own/config.toml 2>/run/own/log"]);
            eventually("containerd runs", || match host.read_file("/run/own/log").unwrap_or_default() {
                log if log.contains("successfully booted") => Ok(()),
                log => Err(log),
            });
            // An upgrade replaces the binary.
            host.run("rm /run/own/containerd");
            assert_eq!(reported_directory(&host), "/opt/b");

            // A changed file does not hide the warning.
            host.run(&format!("touch {IMPORTED}"));
            assert_eq!(reported_directory(&host), "/opt/b");

            let directory = host.plugins().directory();
            host.write_file(IMPORTED, format!("version = 2\n{CNI_2}\nbin_dir = '{directory}'"));
            assert_eq!(reported_directory(&host), "unknown");
            assert!(host.cnm("status closed --json").contains("has changed since its start"));
        }
    }
}
