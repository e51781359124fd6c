//! Checks that kubelet's container runtime finds the plugins and the file that cnm's pod has installed. Debian's
//! containerd, for example, searches `/usr/lib/cni` instead of `/opt/cni/bin`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io, thread};

use anyhow::{Context, anyhow, bail};
use installed_runtimes::remedy::advise_plugin_dir;
use installed_runtimes::{CniSettings, NetworkBackend, RuntimeKind, find_of_kind};
use model::plugin_kind::POD_PLUGIN_NAMES;
use model::{Problem, Severity};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chdir, chroot};
use serde_json::Value;

use super::plugins::DIRECTORY;
use crate::files::INSTALLED_CONFLIST;
use crate::stored::has_standard_names;

/// The node's root directory, if the manifest mounts the node's `/proc/1`.
const NODE_ROOT: &str = "/node-init/root";
/// The pause between two checks. It is long, because a check may have to execute the runtime.
const INTERVAL: Duration = Duration::from_secs(60);
/// The pause between two checks while the administrator has something to correct.
const FAULT_INTERVAL: Duration = Duration::from_secs(5);

/// The names by which the node's CNI configuration calls the plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PluginNames {
    /// Names like `cnm-ptp`.
    Own,
    /// Names like `ptp`.
    Standard,
}

impl PluginNames {
    fn list(self) -> [&'static str; 4] {
        POD_PLUGIN_NAMES.map(|(standard, own)| if self == Self::Own { own } else { standard })
    }
}

/// What the node's pods show about the runtime's plugins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Evidence {
    #[default]
    None,
    /// cnm's `ptp` has connected a pod, most recently at this time.
    OwnPod(SystemTime),
}

#[derive(Debug)]
enum Finding {
    /// kubelet uses neither containerd nor CRI-O.
    OtherRuntime,
    /// The runtime's settings cannot be read, for this reason.
    Unknown(RuntimeKind, String),
    /// containerd's files do not show what it does, for this reason.
    UnreadSettings(String),
    /// The runtime finds the plugins that cnm's pod has installed.
    Match,
    Mismatch(Mismatch),
    /// The runtime finds the plugins, but reads its network files from this other directory.
    OtherNetworkDirectory(RuntimeKind, PathBuf),
    /// The plugin with this name was deleted after cnm's pod had installed it.
    Deleted(&'static str),
}

/// A runtime that does not find the plugins that cnm's pod has installed.
#[derive(Debug)]
struct Mismatch {
    kind: RuntimeKind,
    /// The runtime's plugin directories. Never empty.
    directories: Vec<PathBuf>,
    /// The sets of names, cnm's or the standard ones, under which the runtime finds other plugin binaries.
    usable_names: Vec<PluginNames>,
    advice: String,
}

#[derive(Debug)]
pub(super) struct RuntimePlugins {
    finding: Finding,
    /// When the runtime has read the settings that the finding is about.
    runtime_start: Option<SystemTime>,
    /// When a mismatch has last followed a match, for example because a directory was replaced.
    broken_at: Option<SystemTime>,
    due: Instant,
}

impl RuntimePlugins {
    pub(super) fn new() -> Self {
        Self { finding: Finding::OtherRuntime, runtime_start: None, broken_at: None, due: Instant::now() }
    }

    /// Repeats the check if it is due. `runtime` is the runtime's name in the Node object.
    pub(super) fn check(&mut self, runtime: &str) {
        let kind = match runtime {
            "containerd" => RuntimeKind::Containerd,
            "cri-o" => RuntimeKind::Crio,
            _ => return,
        };
        if Instant::now() < self.due {
            return;
        }

        let (finding, runtime_start) =
            examine(kind).unwrap_or_else(|error| (Finding::Unknown(kind, format!("{error:#}")), None));
        let has_matched = matches!(self.finding, Finding::Match);
        // containerd rereads its files only at a restart, so the previous finding still holds until then.
        let still_holds = (has_matched || self.has_mismatch())
            && matches!(finding, Finding::UnreadSettings(_))
            && is_same_start(runtime_start, self.runtime_start);
        if !still_holds {
            self.finding = finding;
            self.runtime_start = runtime_start;
        }
        if has_matched && self.has_mismatch() {
            self.broken_at = Some(SystemTime::now());
        }
        let has_fault = self.has_mismatch() || matches!(self.finding, Finding::Deleted(_));
        self.due = Instant::now() + if has_fault { FAULT_INTERVAL } else { INTERVAL };
    }

    /// Chooses the names for the node's CNI configuration. `installed` are the names in its present one.
    ///
    /// A runtime with another directory may run other files with the standard names. So a node keeps these names until
    /// the runtime is known to find cnm's, and a new node gets them if its runtime finds no others.
    pub(super) fn choose_names(&self, installed: Option<PluginNames>, evidence: Evidence) -> PluginNames {
        match &self.finding {
            Finding::Match | Finding::OtherNetworkDirectory(..) => PluginNames::Own,
            Finding::OtherRuntime | Finding::Unknown(..) | Finding::UnreadSettings(_) if evidence != Evidence::None => {
                PluginNames::Own
            }
            Finding::Mismatch(mismatch) if mismatch.usable_names == [PluginNames::Standard] => {
                installed.unwrap_or(PluginNames::Standard)
            }
            _ => installed.unwrap_or(PluginNames::Own),
        }
    }

    /// Returns the problem that the last check has found. `names` are in the node's CNI configuration.
    pub(super) fn problem(&self, names: PluginNames, evidence: Evidence) -> Option<Problem> {
        // A pod that the running runtime has connected with cnm outweighs any inference from its settings.
        let since = self.runtime_start.max(self.broken_at);
        if self.has_mismatch() && since.is_some_and(|since| evidence > Evidence::OwnPod(since)) {
            return None;
        }
        match &self.finding {
            Finding::Unknown(kind, reason) if evidence == Evidence::None => Some(Problem::warning(
                format!("it is unknown whether {kind} finds cnm's plugins: {reason}"),
                "start a pod on this node; if that fails, set the chart's value directories.plugins to the runtime's \
                 plugin directory",
            )),
            Finding::UnreadSettings(reason) if evidence == Evidence::None => Some(Problem::warning(
                format!("it is unknown whether containerd finds cnm's plugins: {reason}"),
                "restart containerd on this node",
            )),
            Finding::OtherRuntime | Finding::Unknown(..) | Finding::UnreadSettings(_) | Finding::Match => None,
            Finding::Mismatch(mismatch) => Some(mismatch.describe(names)),
            Finding::OtherNetworkDirectory(kind, directory) => {
                let directory = directory.display();
                let key = if *kind == RuntimeKind::Containerd { "conf_dir" } else { "network_dir" };
                Some(Problem::critical(
                    format!(
                        "{kind} reads network files from {directory} ({key}), where cnm's pod does not write its \
                         file, so no pod gets cnm's network"
                    ),
                    format!(
                        "set the chart's value directories.networks, or the manifest's volume `networks`, to \
                         {directory}; if it has that value, the directory was replaced, so delete cnm's pod"
                    ),
                ))
            }
            Finding::Deleted(name) => Some(Problem::critical(
                format!("no pod can start, because another program has deleted the plugin {name} on this node"),
                "delete cnm's pod on this node; the new pod installs the plugins",
            )),
        }
    }

    /// Whether the runtime is known to search other directories than cnm's.
    pub(super) const fn has_mismatch(&self) -> bool {
        matches!(self.finding, Finding::Mismatch(_) | Finding::OtherNetworkDirectory(..))
    }
}

/// A start time is computed from two clocks, so it varies a little.
fn is_same_start(one: Option<SystemTime>, other: Option<SystemTime>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return false };
    one.max(other).duration_since(one.min(other)).is_ok_and(|difference| difference < Duration::from_secs(1))
}

pub(super) fn installed_names(installed: &Value) -> PluginNames {
    if has_standard_names(installed) { PluginNames::Standard } else { PluginNames::Own }
}

impl Mismatch {
    fn describe(&self, names: PluginNames) -> Problem {
        let kind = self.kind;
        let directories = Vec::from_iter(self.directories.iter().map(|path| path.to_string_lossy())).join(" and ");
        let (severity, effect) = if self.usable_names.contains(&names) {
            (Severity::Error, "so it connects pods with other plugins, and new pods may escape NetworkPolicies")
        } else {
            (Severity::Critical, "so no pod can start")
        };
        let msg = format!("{kind} looks for plugins in {directories}, where cnm's pod does not install them, {effect}");
        Problem::new(severity, msg, &self.advice)
    }
}

/// The device and the inode of a file, which are the same in cnm's pod and on the node.
type FileId = (u64, u64);

/// What cnm's pod has installed, as the pod sees it.
struct Installed {
    plugins: Vec<Option<FileId>>,
    network_dir: Option<FileId>,
}

fn identify(path: &Path) -> anyhow::Result<Option<FileId>> {
    match fs::metadata(path) {
        Ok(file) => Ok(Some((file.dev(), file.ino()))),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot examine {}", path.display())),
    }
}

/// Identifies the file that a runtime with these `directories` executes for the plugin `name`.
fn find_plugin(directories: &[PathBuf], name: &str) -> anyhow::Result<Option<FileId>> {
    directories.iter().find_map(|directory| identify(&directory.join(name)).transpose()).transpose()
}

fn find_plugins(directories: &[PathBuf], names: PluginNames) -> anyhow::Result<Vec<Option<FileId>>> {
    names.list().iter().map(|name| find_plugin(directories, name)).collect()
}

/// Returns the finding, and the start of the runtime.
fn examine(kind: RuntimeKind) -> anyhow::Result<(Finding, Option<SystemTime>)> {
    let plugins = find_plugins(&[DIRECTORY.into()], PluginNames::Own)?;
    if let Some(index) = plugins.iter().position(Option::is_none) {
        return Ok((Finding::Deleted(PluginNames::Own.list()[index]), None));
    }
    let installed = Installed { plugins, network_dir: identify(&Path::new(INSTALLED_CONFLIST).with_file_name(""))? };
    if !Path::new(NODE_ROOT).try_exists().with_context(|| format!("cannot examine {NODE_ROOT}"))? {
        bail!("cnm's pod has no access to the node's files");
    }

    // The root directory belongs to the thread after unshare(2), so the daemon's other threads keep theirs.
    let on_node = || {
        unshare(CloneFlags::CLONE_FS)
            .and_then(|()| chroot(NODE_ROOT))
            .and_then(|()| chdir("/"))
            .context("cannot enter the node's root directory (cnm's pod needs the capability SYS_CHROOT)")?;
        Ok((compare_on_node(kind, &installed)?, kind.find_last_start()))
    };
    thread::scope(|scope| scope.spawn(on_node).join()).map_err(|_| anyhow!("the check has panicked"))?
}

/// Compares the `installed` files with those that the runtime finds. Call it in the node's root directory.
fn compare_on_node(kind: RuntimeKind, installed: &Installed) -> anyhow::Result<Finding> {
    // kubelet may use any of several instances, so a mismatch is known only if it applies to all of them.
    let mut mismatch = None;
    let mut unknown = None;
    for runtime in find_of_kind(kind) {
        match runtime.backend {
            Ok(NetworkBackend::Cni(settings)) => match compare_settings(kind, &settings, installed)? {
                Finding::Match => return Ok(Finding::Match),
                finding @ Finding::UnreadSettings(_) => unknown = Some(finding),
                finding => mismatch = Some(finding),
            },
            Ok(_) => {}
            Err(error) => unknown = Some(Finding::Unknown(kind, error.to_string())),
        }
    }
    unknown.or(mismatch).context("cnm does not find its settings on the node")
}

fn compare_settings(kind: RuntimeKind, settings: &CniSettings, installed: &Installed) -> anyhow::Result<Finding> {
    if let Err(error) = settings.check_in_force() {
        return Ok(Finding::UnreadSettings(error.msg));
    }
    let directories = settings.plugin_dirs.clone();
    if find_plugins(&directories, PluginNames::Own)? == installed.plugins {
        if identify(&settings.network_dir)? == installed.network_dir {
            return Ok(Finding::Match);
        }
        return Ok(Finding::OtherNetworkDirectory(kind, settings.network_dir.clone()));
    }

    let mut usable_names = Vec::new();
    for names in [PluginNames::Own, PluginNames::Standard] {
        if find_plugins(&directories, names)?.iter().all(Option::is_some) {
            usable_names.push(names);
        }
    }
    // The directory that cnm's pod sees at `DIRECTORY` may have another path on the node.
    let advice = if find_plugins(&[DIRECTORY.into()], PluginNames::Own)? == installed.plugins {
        format!("on this node, {}", advise_plugin_dir(kind, settings, DIRECTORY.as_ref()))
    } else {
        format!("set the chart's value directories.plugins to {}", directories[0].display())
    };
    Ok(Finding::Mismatch(Mismatch { kind, directories, usable_names, advice }))
}

#[cfg(test)]
mod tests {
    use super::PluginNames::{Own, Standard};
    use super::*;

    const OWN_POD: Evidence = Evidence::OwnPod(SystemTime::UNIX_EPOCH);

    fn after(finding: Finding) -> RuntimePlugins {
        RuntimePlugins { finding, ..RuntimePlugins::new() }
    }

    fn mismatch(usable_names: &[PluginNames]) -> Mismatch {
        Mismatch {
            kind: RuntimeKind::Containerd,
            directories: vec!["/usr/lib/cni".into()],
            usable_names: usable_names.to_vec(),
            advice: String::new(),
        }
    }

    #[test]
    fn the_standard_names_stay_until_the_runtime_is_known_to_find_cnms() {
        let unknown = after(Finding::Unknown(RuntimeKind::Crio, String::new()));
        assert_eq!(after(Finding::Match).choose_names(Some(Standard), Evidence::None), Own);
        assert_eq!(after(Finding::Mismatch(mismatch(&[Standard]))).choose_names(Some(Standard), OWN_POD), Standard);
        assert_eq!(unknown.choose_names(Some(Standard), Evidence::None), Standard);
        assert_eq!(unknown.choose_names(Some(Standard), OWN_POD), Own);
        assert_eq!(after(Finding::Mismatch(mismatch(&[Standard]))).choose_names(Some(Own), Evidence::None), Own);
    }

    #[test]
    fn a_new_node_gets_the_standard_names_only_if_its_runtime_finds_no_others() {
        let choose = |finding| after(finding).choose_names(None, Evidence::None);
        assert_eq!(choose(Finding::Mismatch(mismatch(&[Standard]))), Standard);
        assert_eq!(choose(Finding::Mismatch(mismatch(&[Own, Standard]))), Own);
        assert_eq!(choose(Finding::Mismatch(mismatch(&[]))), Own);
        assert_eq!(choose(Finding::Unknown(RuntimeKind::Crio, String::new())), Own);
    }

    #[test]
    fn a_mismatch_is_critical_only_if_no_pod_can_start() {
        assert_eq!(mismatch(&[]).describe(Standard).severity, Severity::Critical);
        assert_eq!(mismatch(&[Standard]).describe(Own).severity, Severity::Critical);
        assert_eq!(mismatch(&[Standard]).describe(Standard).severity, Severity::Error);
    }

    #[test]
    fn only_a_pod_of_the_running_runtime_outweighs_a_mismatch() {
        let start = SystemTime::now();
        let second = Duration::from_secs(1);
        let other_directory = Finding::OtherNetworkDirectory(RuntimeKind::Containerd, "/other".into());
        for finding in [Finding::Mismatch(mismatch(&[])), other_directory] {
            let plugins = RuntimePlugins { runtime_start: Some(start), ..after(finding) };
            assert!(plugins.problem(Own, Evidence::OwnPod(start - second)).unwrap().is_critical());
            assert_eq!(plugins.problem(Own, Evidence::OwnPod(start + second)), None);
        }
    }

    #[test]
    fn unknown_settings_are_a_warning_until_a_pod_shows_the_plugins() {
        let unknown = after(Finding::Unknown(RuntimeKind::Crio, String::new()));
        assert!(unknown.problem(Own, Evidence::None).unwrap().is_warning());
        assert_eq!(unknown.problem(Own, OWN_POD), None);
    }
}
