//! The number of instructions in user space, by perf or, if the processor has no usable counter, by callgrind.

use std::path::Path;

use anyhow::Result;

use crate::process::Invocation;

/// The instruction count, or the reason why there is none, and the program's standard output.
type Counted = (Result<u64, String>, String);

/// Runs a program and counts its instructions.
///
/// # Errors
/// If the program fails.
pub fn count(invocation: &Invocation) -> Result<Counted> {
    if Path::new("/usr/bin/perf").is_file() && processor_counts() {
        let arguments = ["stat", "-x", ",", "-e", "instructions:u", "--"];
        if let Some(counted) = run_with_tool(invocation, "/usr/bin/perf", &arguments, read_perf)? {
            return Ok(counted);
        }
    }
    // callgrind needs a static program: the Go runtime crashes in it.
    let name = invocation.program.display().to_string();
    if !Path::new("/usr/bin/valgrind").is_file() {
        return plain(invocation, "no counter for us in this processor (virtual machine?), and no valgrind");
    }
    if name.contains("/usr/lib/cni/") {
        return plain(invocation, "no counter for us in this processor, and valgrind cannot run the Go runtime");
    }
    let arguments = ["--tool=callgrind", "--callgrind-out-file=/dev/null"];
    match run_with_tool(invocation, "/usr/bin/valgrind", &arguments, read_callgrind)? {
        Some(counted) => Ok(counted),
        None => plain(invocation, "valgrind could not run it"),
    }
}

/// Whether the processor's counter can be used. In many virtual machines it cannot.
#[expect(clippy::disallowed_methods, reason = "a tool of the bench")]
fn processor_counts() -> bool {
    std::process::Command::new("/usr/bin/perf")
        .args(["stat", "-x", ",", "-e", "instructions:u", "--", "/bin/true"])
        .output()
        .is_ok_and(|output| read_perf(&String::from_utf8_lossy(&output.stderr)).is_some())
}

fn plain(invocation: &Invocation, reason: &str) -> Result<Counted> {
    Ok((Err(reason.to_owned()), invocation.run()?.output))
}

/// Runs a program with a tool. `None` if that fails.
fn run_with_tool(
    invocation: &Invocation,
    tool: &str,
    arguments: &[&str],
    read: fn(&str) -> Option<u64>,
) -> Result<Option<Counted>> {
    let output = invocation.run_with_tool(tool, arguments)?;
    if !output.status.success() {
        return Ok(None);
    }
    let count = read(&String::from_utf8_lossy(&output.stderr)).ok_or_else(|| format!("{tool} printed no count"));
    Ok(Some((count, String::from_utf8_lossy(&output.stdout).into_owned())))
}

/// Reads `123456,,instructions:u,…`.
fn read_perf(text: &str) -> Option<u64> {
    text.lines().find(|line| line.contains("instructions:u"))?.split(',').next()?.parse().ok()
}

/// Reads `==12== Collected : 123456`.
fn read_callgrind(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.split_once("Collected : "))?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outputs_of_perf_and_callgrind_are_parsed() {
        assert_eq!(read_perf("1234,,instructions:u,100,100.00,,\n"), Some(1234));
        assert_eq!(read_perf("<not supported>,,instructions:u,0,100.00,,\n"), None);
        assert_eq!(read_callgrind("==1== Events    : Ir\n==1== Collected : 5678\n"), Some(5678));
        assert_eq!(read_callgrind("==1== nothing\n"), None);
    }
}
