//! The command `dhcp daemon`: parses the same arguments as the reference plugin, and opens the daemon's socket.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::os::unix::net::UnixListener;
use std::process::ExitCode;
use std::time::Duration;

use system::process::inherited_descriptor;

use crate::client::Timeouts;
use crate::conf::default_socket;
use crate::daemon::Daemon;
use crate::settings::DaemonSettings;
use crate::socket::listen;

const HELP: &str = "\
dhcp daemon: renews the leases of containers. The plugin dhcp starts it when it is needed.
  -socketpath PATH      the daemon's socket, /run/cni/dhcp.sock by default; must equal the networks' \"daemonSocketPath\".
                        With systemd's socket activation, the daemon uses systemd's socket instead
  -hostprefix PATH      where the host's root file system is mounted, if the daemon runs in a container
  -pidfile PATH         file to which the daemon writes its process id
  -timeout TIME         how long to wait for a DHCP server's reply, 10s by default
  -resendmax TIME       the longest pause before a message is sent again, 62s by default
  -resendtimeout TIME   how long a container waits for an address, 1m by default
  -broadcast            has no effect: the daemon always asks for broadcast replies until it has an address
";

/// Runs the daemon. `arguments` are the words after `dhcp daemon`.
pub fn run(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<String> = arguments.map(|argument| argument.to_string_lossy().into_owned()).collect();
    let fail = |text: &str| {
        let _ = writeln!(io::stderr(), "{text}");
        ExitCode::FAILURE
    };
    if arguments.iter().any(|argument| argument.trim_start_matches('-') == "help" || argument == "-h") {
        let _ = write!(io::stdout(), "{HELP}");
        return ExitCode::SUCCESS;
    }
    match parse(&arguments).map(serve) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => fail(&format!("dhcp daemon: {error}")),
        Err(error) => fail(&format!("{error}; see: dhcp daemon -help")),
    }
}

fn serve(settings: DaemonSettings) -> io::Result<()> {
    if let Some(file) = &settings.pid_file {
        fs::write(file, std::process::id().to_string())?;
    }
    let listener = match systemd_listener() {
        Some(descriptor) => UnixListener::from(inherited_descriptor(descriptor)?),
        None => match listen(&settings.socket) {
            // A plugin has started this daemon, but another daemon already listens on the socket. So this one is not
            // needed, and exits without an error. This can happen after a crash: systemd restarts the crashed daemon,
            // but a plugin has started a new one in the meantime.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && settings.started_by_plugin => return Ok(()),
            listener => listener?,
        },
    };
    Daemon::open(settings).serve(&listener)
}

/// Returns the listening socket's descriptor under systemd's socket activation (`sd_listen_fds(3)`).
fn systemd_listener() -> Option<i32> {
    const SD_LISTEN_FDS_START: i32 = 3;
    let number = |name| std::env::var(name).ok()?.parse::<u32>().ok();
    let has_socket = number("LISTEN_PID")? == std::process::id() && number("LISTEN_FDS")? > 0;
    has_socket.then_some(SD_LISTEN_FDS_START)
}

/// Parses the arguments like Go's package `flag`: `-name value` or `-name=value`, with one or two dashes.
fn parse(arguments: &[String]) -> Result<DaemonSettings, String> {
    let timeouts =
        Timeouts { reply: Duration::from_secs(10), max_pause: Duration::from_secs(62), total: Duration::from_secs(60) };
    let started_by_plugin = system::daemon::is_started_on_demand();
    let socket = default_socket();
    let mut settings =
        DaemonSettings { socket, host_prefix: String::new(), timeouts, pid_file: None, started_by_plugin };

    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let name = argument.strip_prefix('-').ok_or_else(|| format!("unexpected argument {argument}"))?;
        let name = name.trim_prefix('-');
        let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value.to_owned())));
        // The reference plugin's `-broadcast` is accepted, but has no effect and needs no value.
        if name == "broadcast" {
            continue;
        }
        let value = value.or_else(|| rest.next().cloned()).ok_or_else(|| format!("{argument} needs a value"))?;
        let time = || duration(&value).ok_or_else(|| format!("{argument}: expected a time like 10s, got {value:?}"));
        match name {
            "socketpath" => settings.socket = value.into(),
            "hostprefix" => settings.host_prefix = value,
            "pidfile" => settings.pid_file = Some(value.into()),
            "timeout" => settings.timeouts.reply = time()?,
            "resendmax" => settings.timeouts.max_pause = time()?,
            "resendtimeout" => settings.timeouts.total = time()?,
            _ => return Err(format!("unknown argument {argument}")),
        }
    }
    // The socket's path refers to the host's file system, so prepend `-hostprefix`.
    settings.socket = format!("{}{}", settings.host_prefix, settings.socket.display()).into();
    Ok(settings)
}

/// Parses a duration in Go's format, for example `1m30s`.
fn duration(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let number_length = rest.find(|character: char| !character.is_ascii_digit() && character != '.')?;
        let (number, tail) = rest.split_at(number_length);
        let unit_length = tail.find(|character: char| character.is_ascii_digit()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_length);
        let seconds = match unit {
            "ms" => 0.001,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        total = total.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)?;
        rest = tail;
    }
    // Go counts nanoseconds in 64 bits. A longer time would overflow an `Instant`.
    (!text.is_empty() && i64::try_from(total.as_nanos()).is_ok()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<DaemonSettings, String> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_arguments_of_the_reference_plugin_are_accepted() {
        let line = "-pidfile /run/d.pid --hostprefix=/host -socketpath /run/x.sock -broadcast -timeout 500ms -resendmax=1m30s -resendtimeout 0.5h";
        let DaemonSettings { socket, host_prefix, timeouts, pid_file, started_by_plugin } = parse_line(line).unwrap();
        assert_eq!(
            (socket.to_str(), host_prefix.as_str(), started_by_plugin),
            (Some("/host/run/x.sock"), "/host", false)
        );
        assert_eq!(
            [timeouts.reply, timeouts.max_pause, timeouts.total].map(|time| time.as_millis()),
            [500, 90_000, 1_800_000]
        );
        assert_eq!(pid_file, Some("/run/d.pid".into()));
    }

    #[test]
    fn invalid_arguments_are_errors() {
        for (line, text) in [
            ("-pidfile", "-pidfile needs a value"),
            ("-timeout 10", "-timeout: expected a time like 10s, got \"10\""),
            ("-timeout 9999999h", "-timeout: expected a time like 10s, got \"9999999h\""),
            ("-nonsense 1", "unknown argument -nonsense"),
            ("x", "unexpected argument x"),
        ] {
            assert_eq!(parse_line(line).unwrap_err(), text);
        }
    }
}
