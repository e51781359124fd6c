//! The program `bench`: measures one section of benches/results.md, and prints its tables.

#![expect(clippy::print_stdout, reason = "the tables are the output")]

use std::num::NonZero;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cnm_benches::cases::{self, Paths};
use cnm_benches::data_path::{self, allow_lists, listed_names, many_networks, rule_costs, two_hosts};
use cnm_benches::{busy_host, chart, commands, counts, names, published, report, services};

const USAGE: &str = "\
usage: bench [OPTION…] SECTION

Compares cnm with the reference plugins and with netavark. Needs root. Everything happens in network and mount
namespaces.

  --ours DIR          directory of cnm's binaries (bin)
  --reference DIR     directory of the reference plugins (/usr/lib/cni)
  --netavark COMMAND  how netavark is run (/usr/lib/podman/netavark)

For the section `connect`:
  --endpoints N       endpoints for each candidate (200)
  --only TEXT         only the cases whose name contains TEXT
  --chart FILE        draw the chart into this SVG file

For the section `commands`:
  --networks N        networks of the large host in the table of CPU times (50)
  --only TEXT         only the cases whose name contains TEXT

The other sections are published-ports, counts, packets, two-hosts, fast-path, rule-costs, many-networks, allow-lists,
dns and virtual-addresses.";

struct Options {
    section: String,
    ours: PathBuf,
    reference: PathBuf,
    netavark: String,
    endpoints: usize,
    networks: NonZero<usize>,
    only: String,
    chart: Option<PathBuf>,
}

/// Returns the options, or `None` if the user has asked for help.
fn parse_options() -> Result<Option<Options>> {
    let mut options = Options {
        section: String::new(),
        ours: "bin".into(),
        reference: "/usr/lib/cni".into(),
        netavark: "/usr/lib/podman/netavark".into(),
        endpoints: 200,
        networks: 50.try_into()?,
        only: String::new(),
        chart: None,
    };
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
        match argument.as_str() {
            "-h" | "--help" => return Ok(None),
            "--ours" => options.ours = value()?.into(),
            "--reference" => options.reference = value()?.into(),
            "--netavark" => options.netavark = value()?,
            "--endpoints" => options.endpoints = value()?.parse().context("--endpoints")?,
            "--networks" => options.networks = value()?.parse().context("--networks")?,
            "--only" => options.only = value()?,
            "--chart" => options.chart = Some(value()?.into()),
            _ if options.section.is_empty() && !argument.starts_with('-') => options.section = argument,
            _ => bail!("unknown argument {argument}\n{USAGE}"),
        }
    }
    Ok(Some(options))
}

/// Returns the absolute path of a directory of plugins, as `CNI_PATH` needs it.
fn find_plugins(directory: &Path, remedy: &str) -> Result<PathBuf> {
    ensure!(directory.join("bridge").is_file(), "{} has no plugins: {remedy}", directory.display());
    Ok(directory.canonicalize()?)
}

fn main() -> Result<()> {
    let Some(options) = parse_options()? else {
        println!("{USAGE}");
        return Ok(());
    };
    let ours = find_plugins(&options.ours, "run `make`")?;
    let reference = find_plugins(&options.reference, "run `apt-get install containernetworking-plugins`")?;
    let minimum = std::env::current_exe()?.with_file_name("minimum");
    let paths = Paths { ours: ours.clone(), reference, minimum };

    let tables = match options.section.as_str() {
        "connect" => measure_connect(&paths, &options)?,
        "published-ports" => measure_published_ports(&paths)?,
        "counts" => report::counts(&counts::count_all(&paths)?, &counts::sizes(&paths)?),
        "commands" => measure_commands(&ours, &options)?,
        "packets" => data_path::run(&paths, &options.netavark)?,
        "two-hosts" => two_hosts::run(&paths)?,
        "fast-path" => data_path::flowtables::run(&paths)?,
        "rule-costs" => rule_costs::run(&paths)?,
        "many-networks" => many_networks::run(&paths, &options.netavark)?,
        "allow-lists" => allow_lists::run(&ours)? + &listed_names::run(&ours)?,
        "dns" => report::table(&names::run(&paths)?) + &report::table(&names::run_in_cluster(&paths)?),
        "virtual-addresses" => services::run(&paths)? + &services::run_in_cluster(&paths)? + &busy_host::run(&ours)?,
        section => bail!("unknown section '{section}'\n{USAGE}"),
    };
    print!("{}", tables.trim_start_matches('\n'));
    Ok(())
}

/// Measures the plugins' verbs, and draws the chart if the options ask for it.
fn measure_connect(paths: &Paths, options: &Options) -> Result<String> {
    let mut tables = String::new();
    let mut all_rows = Vec::new();
    for case in cases::all(options.endpoints).into_iter().filter(|case| case.name.contains(&options.only)) {
        let rows = case.run(paths).with_context(|| case.name.clone())?;
        tables += &report::table(&rows);
        all_rows.extend(rows);
    }
    if let Some(path) = &options.chart {
        std::fs::write(path, chart::draw(&all_rows)?).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(tables)
}

fn measure_commands(ours: &Path, options: &Options) -> Result<String> {
    let mut tables = String::new();
    if commands::CASE.contains(&options.only) {
        tables += &commands::run(ours)?;
    }
    if commands::cpu_time::CASE.contains(&options.only) {
        tables += &commands::cpu_time::run(ours, options.networks.get())?;
    }
    Ok(tables)
}

fn measure_published_ports(paths: &Paths) -> Result<String> {
    let mut tables = String::new();
    for case in published::CASES {
        let rows = published::run(paths, case).with_context(|| case.name())?;
        for rows in rows.chunk_by(|one, next| one.case == next.case) {
            tables += &report::table(rows);
        }
    }
    Ok(tables)
}
