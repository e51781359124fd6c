//! The command `cnm`. The same binary is also cnm's network driver for podman and for Docker: the file name under which
//! it is executed (`argv[0]`) selects what it does.

use std::path::PathBuf;
use std::process::ExitCode;

/// Replaces musl's allocator, which would map and unmap memory hundreds of times in one call from podman.
#[cfg(feature = "agent")]
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

/// The systemd units that `cnm install` writes, with their content.
const UNITS: &[(&str, &str)] = &[
    ("overlay-agent.service", include_str!("../../systemd/overlay-agent.service")),
    ("cnm-overlay.socket", include_str!("../../systemd/cnm-overlay.socket")),
    ("cnm-overlay@.service", include_str!("../../systemd/cnm-overlay@.service")),
    ("cnm-ingress.path", include_str!("../../systemd/cnm-ingress.path")),
    ("cnm-ingress.service", include_str!("../../systemd/cnm-ingress.service")),
    ("cnm-repair.service", include_str!("../../systemd/cnm-repair.service")),
    ("cnm-shutdown.service", include_str!("../../systemd/cnm-shutdown.service")),
    ("cnm-resolver-.service.d/cnm.conf", include_str!("../../systemd/cnm-resolver-.service.d/cnm.conf")),
    ("libpod-.scope.d/cnm.conf", include_str!("../../systemd/libpod-.scope.d/cnm.conf")),
];

fn main() -> ExitCode {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let name = program.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match podman_driver::find_driver(name) {
        Some(driver) => podman_driver::run(driver),
        None if name == docker_driver::DRIVER => docker_driver::run(),
        None => cli::run(UNITS),
    }
}
