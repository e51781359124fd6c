//! The program `bench`: measures cnm's plugins, the reference plugins and the program `minimum`, and prints a
//! comparison.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use cnm_benches::cases::{self, Paths};
use cnm_benches::data_path::{self, allow_lists, listed_names, many_networks, rule_costs};
use cnm_benches::{busy_host, commands, counts, names, published, report, services, two_hosts};

const USAGE: &str = "\
usage: bench [--ours DIR] [--reference DIR] [--netavark COMMAND] [--minimum FILE] [--json FILE] [--endpoints N]
             [--only TEXT]

Compares the plugins bridge, macvlan and complete networks of podman and nerdctl. Needs root. Everything happens in
network and mount namespaces.

  --ours DIR        directory of our plugins (bin)
  --reference DIR   directory of the reference plugins (/usr/lib/cni)
  --netavark COMMAND  how netavark is run (/usr/lib/podman/netavark)
  --minimum FILE    the program `minimum` (in the directory of this program)
  --json FILE       also write the results there
  --endpoints N     endpoints for each candidate (200)
  --only TEXT       only the cases whose name contains TEXT ('counts' for the counts alone)";

struct Options {
    paths: Paths,
    netavark: String,
    json: Option<PathBuf>,
    endpoints: usize,
    only: Option<String>,
    missing: Vec<String>,
}

fn options() -> Result<Option<Options>> {
    let (mut ours, mut reference) = (PathBuf::from("bin"), PathBuf::from("/usr/lib/cni"));
    let mut minimum = std::env::current_exe()?.with_file_name("minimum");
    let (mut json, mut endpoints, mut only) = (None, 200, None);
    let mut netavark = String::from("/usr/lib/podman/netavark");
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        if matches!(argument.as_str(), "-h" | "--help") {
            return Ok(None);
        }
        let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "--ours" => ours = value()?.into(),
            "--reference" => reference = value()?.into(),
            "--netavark" => netavark = value()?,
            "--minimum" => minimum = value()?.into(),
            "--json" => json = Some(value()?.into()),
            "--endpoints" => endpoints = value()?.parse().context("--endpoints")?,
            "--only" => only = Some(value()?),
            _ => bail!("unknown argument {argument}\n{USAGE}"),
        }
    }
    let mut missing = Vec::new();
    let mut present = |place: PathBuf, program: PathBuf, hint: &str| {
        // CNI_PATH must be absolute.
        let found = program.is_file().then(|| std::fs::canonicalize(&place).ok()).flatten();
        if found.is_none() {
            missing.push(format!("{} is missing: {hint}", program.display()));
        }
        found
    };
    let paths = Paths {
        ours: present(ours.clone(), ours.join("bridge"), "run `make`"),
        reference: present(
            reference.clone(),
            reference.join("bridge"),
            "run `apt-get install containernetworking-plugins`",
        ),
        minimum: present(minimum.clone(), minimum.clone(), "run `make bench`, which builds it"),
    };
    present(names::AARDVARK.into(), names::AARDVARK.into(), "run `apt-get install aardvark-dns`");
    Ok(Some(Options { paths, netavark, json, endpoints, only, missing }))
}

#[expect(clippy::print_stdout, reason = "the table is the output")]
fn main() -> Result<()> {
    let Some(options) = options()? else {
        println!("{USAGE}");
        return Ok(());
    };
    for missing in &options.missing {
        println!("NOT MEASURED: {missing}");
    }
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| name.contains(only));
    let mut results = report::Results::new(options.missing.clone())?;
    print!("{}", results.heading());
    for case in cases::all(options.endpoints).into_iter().filter(|case| wanted(&case.name)) {
        let rows = case.run(&options.paths).with_context(|| case.name.clone())?;
        print!("{}", report::table(&rows));
        results.rows.extend(rows);
    }
    for case in published::CASES {
        let name = case.name();
        if wanted(&name) {
            let rows = published::run(&options.paths, case).context(name)?;
            for case in rows.chunk_by(|one, next| one.case == next.case) {
                print!("{}", report::table(case));
            }
            results.rows.extend(rows);
        }
    }
    if wanted(names::CASE) {
        let rows = names::run(&options.paths).context(names::CASE)?;
        print!("{}", report::table(&rows));
        results.rows.extend(rows);
    }
    if wanted(names::CLUSTER_CASE) {
        let rows = names::run_in_cluster(&options.paths).context(names::CLUSTER_CASE)?;
        print!("{}", report::table(&rows));
        results.rows.extend(rows);
    }
    if wanted(services::CASE) {
        print!("{}", services::run(&options.paths).context(services::CASE)?);
    }
    if wanted(services::CLUSTER_CASE) {
        print!("{}", services::run_in_cluster(&options.paths).context(services::CLUSTER_CASE)?);
    }
    if let Some(ours) = options.paths.ours.as_deref().filter(|_| wanted(busy_host::CASE)) {
        print!("{}", busy_host::run(ours).context(busy_host::CASE)?);
    }
    if wanted(data_path::CASE) {
        print!("{}", data_path::run(&options.paths, &options.netavark).context(data_path::CASE)?);
    }
    if let Some(ours) = options.paths.ours.as_deref().filter(|_| wanted(allow_lists::CASE)) {
        print!("{}", allow_lists::run(ours).context(allow_lists::CASE)?);
    }
    if let Some(ours) = options.paths.ours.as_deref().filter(|_| wanted(listed_names::CASE)) {
        print!("{}", listed_names::run(ours).context(listed_names::CASE)?);
    }
    if wanted(many_networks::CASE) {
        print!("{}", many_networks::run(&options.paths, &options.netavark).context(many_networks::CASE)?);
    }
    // This case takes several minutes, so it runs only if `--only` names it.
    if options.only.as_deref() == Some(rule_costs::CASE) {
        print!("{}", rule_costs::run(&options.paths).context(rule_costs::CASE)?);
    }
    if wanted(two_hosts::CASE) {
        print!("{}", two_hosts::run(&options.paths).context(two_hosts::CASE)?);
    }
    if let Some(directory) = &options.paths.ours {
        print!("{}", commands::run(directory, wanted).context(commands::CASE)?);
    }
    if wanted("counts") {
        results.counts = counts::count_all(&options.paths)?;
        results.sizes = counts::sizes(&options.paths)?;
        print!("{}", report::counts(&results.counts, &results.sizes));
    }
    if let Some(path) = options.json {
        std::fs::write(&path, format!("{:#}\n", results.json()))
            .with_context(|| format!("write {}", path.display()))?;
        println!("\nwritten: {}", path.display());
    }
    Ok(())
}
