//! Sysctls: files below `/proc/sys`. The sysctls below `/proc/sys/net` belong to the network namespace of the thread
//! that opens them.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use model::{KernelError, Netns};
use system::trace::Trace;

use crate::sockets::Sockets;

/// Reads a sysctl, without the newline. `None` if this kernel does not have it. `key` is the path below `/proc/sys`.
pub(crate) fn read(sockets: &mut Sockets, netns: Netns, key: &str) -> Result<Option<String>, KernelError> {
    sockets
        .run_in(netns, || read_file(key))?
        .map_err(|error| KernelError::io(format!("read the sysctl {key} {netns}"), &error))
}

/// Writes a sysctl. `key` is the path below `/proc/sys`.
pub(crate) fn write(sockets: &mut Sockets, netns: Netns, key: &str, value: &str) -> Result<(), KernelError> {
    let trace = Trace::start();
    let written = sockets.run_in(netns, || write_file(key, value))?;
    trace.print([format_args!("set the sysctl {key} to {value} {netns}")]);
    written.map_err(|error| KernelError::io(format!("set the sysctl {key} to {value} {netns}"), &error))
}

/// Reads the whole value with one read(2): for a list of numbers, a second read reports the end of the file, even if
/// the first has not returned everything.
fn read_file(key: &str) -> io::Result<Option<String>> {
    let file = match File::open(path(key)?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut buffer = vec![0; 128];
    loop {
        let length = file.read_at(&mut buffer, 0)?;
        if length < buffer.len() {
            return Ok(Some(String::from_utf8_lossy(&buffer[..length]).trim_end().to_owned()));
        }
        buffer.resize(length * 8, 0);
    }
}

/// Writes the whole value with one write(2): procfs parses each write as a complete value.
fn write_file(key: &str, value: &str) -> io::Result<()> {
    File::options().write(true).open(path(key)?)?.write_all(value.as_bytes())
}

/// Returns the file of a sysctl. Refuses a key that leads out of `/proc/sys`.
fn path(key: &str) -> io::Result<String> {
    if key.split('/').any(|part| part.is_empty() || part == "." || part == "..") {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    Ok(format!("/proc/sys/{key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sysctl_is_read_without_its_newline() {
        assert_eq!(read_file("kernel/ostype").unwrap().as_deref(), Some("Linux"));
        assert_eq!(read_file("net/ipv4/no_such_variable").unwrap(), None);
    }

    #[test]
    fn keys_that_lead_out_of_the_directory_are_refused() {
        for key in ["../etc/passwd", "net//ipv4", "", "net/./ipv4"] {
            assert_eq!(read_file(key).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{key}");
        }
    }
}
