//! Follows the health checks of Docker and podman, and saves each container's health for DNS, ingress and virtual
//! addresses.
//!
//! Each engine has its own thread, so an engine that hangs delays neither the other engine nor a repair. Its containers
//! then keep their last health.

mod containers;
mod docker;
mod podman;

use std::{io, thread};

use cni_runtime::runtime::Runtime;

/// Starts the threads.
pub(super) fn start(runtime: &Runtime) -> io::Result<()> {
    for follow in [docker::follow, podman::follow] {
        let runtime = runtime.clone();
        thread::Builder::new().spawn(move || follow(&runtime))?;
    }
    Ok(())
}
