//! A container image with this machine's nginx.

use std::fs;

use cnm_runtime_tests::Systemd;
use cnm_tests::Host;

const PROGRAM: &str = "/usr/sbin/nginx";

const FILES: [(&str, &str); 5] = [
    ("etc/passwd", "root:x:0:0::/:/bin/sh\n"),
    ("etc/group", "root:x:0:\n"),
    ("etc/nginx/nginx.conf", "daemon off; user root; pid /pid; events {} http { access_log off; include conf.d/*; }"),
    ("etc/nginx/conf.d/default.conf", ""),
    ("var/lib/nginx/empty", ""),
];

/// Writes the image's archive. Returns the shell words with which an engine imports it as `nginx`.
pub(crate) fn prepare_image(host: &Systemd) -> String {
    let libraries = Host::new().run(&format!("ldd {PROGRAM}"));
    for path in libraries.split_whitespace().filter(|word| word.starts_with('/')).chain([PROGRAM]) {
        let content = fs::read(path).unwrap_or_else(|error| panic!("{path}: {error}; install nginx"));
        host.machine().write_file(&format!("/root/nginx{path}"), content);
    }
    for (path, content) in FILES {
        host.machine().write_file(&format!("/root/nginx/{path}"), content);
    }
    host.run("chmod -R +x /root/nginx");
    host.run("tar -C /root/nginx -cf /srv/nginx.tar .");
    format!(r#"import --change 'CMD ["{PROGRAM}", "-e", "stderr"]' /srv/nginx.tar docker.io/library/nginx"#)
}
