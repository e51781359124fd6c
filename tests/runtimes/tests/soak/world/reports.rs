//! What a run prints or saves for people, without judging it: the daemons' resources, and what is left at the end.

use std::collections::BTreeSet;
use std::fs;

use cnm_tests::target_directory;

use super::{World, commands, in_parallel};
use crate::model::Model;
use crate::step::{Change, DAEMONS, Step};

/// Prints a line for each of the processes in `$pids`.
const DESCRIBE_PROCESSES: &str = r#"
for pid in $pids; do
    test $pid != 0 || continue
    memory=$(sed -n 's/^RssAnon:\s*//p' /proc/$pid/status)
    echo "$(cat /proc/$pid/comm): $memory, $(ls /proc/$pid/fd | wc -l) descriptors, $(ls /proc/$pid/task | wc -l) threads"
done"#;

/// Prints what helps to explain a violation.
const DESCRIBE_HOST: &str = r"set +e -x; exec 2>&1
cnm status; podman ps --all; ip -brief address; ip route; ip rule; nft list ruleset
journalctl --lines 200 --unit 'cnm*' --unit overlay-agent --unit podman-restart";

impl World {
    pub(crate) fn report_daemons(&self) {
        let units = DAEMONS.map(|(_, unit)| format!("'{unit}'")).join(" ");
        let script = format!("pids=$(systemctl show --value --property MainPID {units}){DESCRIBE_PROCESSES}");
        for site in &self.sites {
            for line in site.run(&script).unwrap_or_else(|error| error).lines() {
                println!("# host {}, {line}", site.index + 1);
            }
        }
    }

    /// Writes the hosts' state after a step into `target/soak`.
    pub(crate) fn save_state(&self, step_number: usize) {
        let directory = target_directory().join("soak");
        fs::create_dir_all(&directory).expect("a directory for the state");
        for site in &self.sites {
            let mut script = DESCRIBE_HOST.to_owned();
            for (name, process) in self.processes.iter().filter(|(_, process)| process.host == site.index) {
                let commands = "ip -brief address; ip rule; ip route show table all";
                script += &format!("\n: {name}; nsenter --net -t {} sh -c '{commands}'", process.pid);
            }
            let path = directory.join(format!("step-{step_number}-host-{}", site.index + 1));
            fs::write(&path, site.run(&script).unwrap_or_else(|error| error)).expect("write the state");
            println!("# the state is in {}", path.display());
        }
    }

    /// Removes the containers and networks, then stale state, then cnm, and lists what is left after each.
    pub(crate) fn remove_everything(&mut self, model: &Model) -> Result<(), String> {
        self.report_daemons();
        self.close_connections_except(&BTreeSet::new());
        if model.is_cut() {
            let heal: Step = "heal 1".parse()?;
            self.take(&heal, model, model)?;
        }
        for container in model.containers.values() {
            self.sites[container.host].run(&commands::change_container(container, Change::Rm, &self.processes))?;
        }

        for (stage, script) in [
            ("the containers and networks", "podman rm --force --all; podman network prune --force; ufw disable"),
            ("cnm prune", "cnm prune"),
            ("cnm uninstall", "cnm uninstall --force"),
        ] {
            let states = in_parallel(&self.sites, |site| site.run(script).and_then(|_| site.list_state()));
            for (site, state) in self.sites.iter().zip(states) {
                let state = state?;
                // The binaries stay until the last stage.
                let is_installed = |line: &&String| stage != "cnm uninstall" && line.starts_with("/opt/cni/");
                let left = Vec::from_iter(state.difference(&site.initial_state).filter(|line| !is_installed(line)));
                println!("# left on host {} after {stage}: {}", site.index + 1, left.len());
                left.iter().for_each(|line| println!("#   {line}"));
            }
        }
        Ok(())
    }
}
