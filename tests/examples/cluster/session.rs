//! The child process of `cluster`, which holds the cluster as long as the shell runs.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cnm_tests::cluster::{Cluster, Overlay, Plan};
use cnm_tests::{Namespace, Plugins};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;

/// The directory of the commands `h1`, `h2`, … on each host.
const COMMANDS: &str = "/run/cluster";

/// The settings of an interactive bash: the user's own, and a prompt with the host's name.
const RC: &str = "test ! -f ~/.bashrc || . ~/.bashrc\nPS1='[$CLUSTER_PLACE] \\w\\$ '\n";

/// The overlay network that each host has a configuration of.
const NETWORK: &str = "overlay";
const VNI: u32 = 91;
const SUBNET: &str = "10.91.0.0/16";

/// Creates the cluster, prints the map and runs the shell. Returns the shell's exit status.
pub(crate) fn hold(plan: Plan) -> Result<u8, String> {
    let fail = |what: &'static str| move |error: nix::Error| format!("{what}: {error}");
    set_pdeathsig(Signal::SIGKILL).map_err(fail("be killed when the parent dies"))?;
    // The old /proc shows the process id outside the new PID namespace, which `nsenter` needs.
    let outer = fs::read_link("/proc/self").map_err(|error| format!("read /proc/self: {error}"))?;
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS).map_err(fail("new mount namespace"))?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(fail("make mounts private"))?;
    mount(Some("proc"), "/proc", Some("proc"), MsFlags::empty(), none).map_err(fail("mount /proc"))?;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).map_err(fail("mount /run"))?;

    let cluster = Cluster::build(plan);
    let commands = commands(&cluster);
    let everywhere = cluster.hosts().map(|host| host as &Namespace).chain([cluster.router() as &Namespace]);
    for place in everywhere {
        place.enter(|| install(&commands)).map_err(|error| format!("{}: {error}", place.label()))?;
    }
    install(&commands).map_err(|error| error.to_string())?;
    let network = Overlay::new(NETWORK, VNI).subnet(SUBNET).with_nat();
    for host in cluster.hosts() {
        host.write_file("/etc/cni/net.d/overlay.conf", network.conf(&cluster, host).version("1.1.0").bytes());
    }

    let enter = format!("nsenter --target {} --mount --pid {COMMANDS}/h1", outer.display());
    let text = format!(
        "{}\n`h1` opens a shell on host 1, `h1 COMMAND` runs a command there; likewise h2, …, router and outside.\n\
         `map` prints this text again.\n\nFrom another terminal: {enter}\n\
         Each host has a configuration of the network \"{NETWORK}\" ({SUBNET}, VNI {VNI}). Try it:\n  \
         h1 cnm sandbox create web; h1 cnm connect {NETWORK} web; h2 cnm sandbox create db; h2 cnm connect {NETWORK} db\n\
         When you leave this shell, everything is deleted.\n\n",
        cluster.map()
    );
    fs::write(format!("{COMMANDS}/map.txt"), &text).map_err(|error| format!("write the map: {error}"))?;
    for place in cluster.hosts().map(|host| host as &Namespace).chain([cluster.router() as &Namespace]) {
        place.write_file(&format!("{COMMANDS}/map.txt"), &text);
    }
    io::stdout().write_all(text.as_bytes()).map_err(|error| format!("print the map: {error}"))?;
    let status = cluster.router().run_in_foreground(&format!("{COMMANDS}/router"), &[]);
    // Do not check for processes that the user has left: the kernel ends them with this process.
    std::mem::forget(cluster);
    if io::stdin().is_terminal() {
        // In an interactive shell the status of the last command is not an error of the session.
        return Ok(0);
    }
    // Like a shell, return 128 and more if the child was killed by a signal.
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(128))
}

/// Returns the names and texts of the shell scripts.
fn commands(cluster: &Cluster) -> Vec<(String, String)> {
    let plugins = Plugins::under_test();
    let script = |place: &Namespace| {
        let (mount, net, name) = (place.mount_path(), place.net_path(), place.label());
        let directory = plugins.directory();
        format!(
            "#!/bin/sh\n# A shell, or a command, at {name}.\n\
             case :$PATH: in *:{COMMANDS}:*) ;; *) PATH={COMMANDS}:$PATH:/usr/sbin:/sbin ;; esac\n\
             CLUSTER_PLACE={name} CNI_PATH={directory}\n\
             export PATH CLUSTER_PLACE CNI_PATH\n\
             if test $# = 0; then\n    \
             if command -v bash >/dev/null; then set -- bash --rcfile {COMMANDS}/rc; else set -- /bin/sh; fi\nfi\n\
             # The working directory is kept where it exists there, too.\n\
             exec nsenter --mount={mount} --net={net} -- /bin/sh -c 'cd \"$0\" 2>/dev/null; exec \"$@\"' \"$PWD\" \"$@\"\n"
        )
    };
    let mut commands: Vec<(String, String)> =
        cluster.hosts().map(|host| (host.label().to_owned(), script(host))).collect();
    for place in [cluster.router() as &Namespace, cluster.outside() as &Namespace] {
        commands.push((place.label().to_owned(), script(place)));
    }
    // Do not put the plugins' directory in PATH: it has a program `bridge`, and so has iproute2.
    commands.push(("cnm".into(), format!("#!/bin/sh\nexec {}/cnm \"$@\"\n", plugins.directory())));
    commands.push(("map".into(), format!("#!/bin/sh\nexec cat {COMMANDS}/map.txt\n")));
    commands
}

/// Writes the scripts in the mount namespace of the calling thread.
fn install(commands: &[(String, String)]) -> io::Result<()> {
    fs::create_dir_all(COMMANDS)?;
    fs::write(format!("{COMMANDS}/rc"), RC)?;
    for (name, text) in commands {
        let path = Path::new(COMMANDS).join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}
