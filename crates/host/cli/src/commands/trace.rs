//! `cnm trace`: follows a test packet through the host, and reports what drops it.

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use diagnosis::trace::{self, Continuation, TraceOptions};
use model::Family;
use networks::store::snapshot::HostSnapshot;
use packet_trace::{Cause, Protocol, Report, StepKind, Verdict};
use serde_json::json;

use crate::arguments::TraceArguments;
use crate::container_names::insert_names;
use crate::output::{Detail, Output, Style, escape_control_characters};

pub(crate) fn trace(runtime: &Runtime, arguments: TraceArguments, style: Style) -> Result<Output, Error> {
    let TraceArguments { from, to, ipv4, ipv6, interface, via, size, verbose } = arguments;
    if size.is_some() && to.protocol == Protocol::Tcp {
        return Err(Error::config("--size does not apply to TCP, whose first packet has no data")
            .with_details("leave out the port to send a ping, or append /udp"));
    }
    let family = if ipv6 { Some(Family::V6) } else { ipv4.then_some(Family::V4) };
    let options = TraceOptions { from, to, family, interface, forwarder: via, size, lists_rules: verbose };

    let snapshot = &HostSnapshot::new(runtime);
    let (report, continuation) = trace::trace(snapshot, &options)?;

    let mut text = insert_names(snapshot, &format_report(&report, Detail::from_flag(verbose), style));
    if let Some(Continuation { host, command }) = &continuation {
        text += &format!("continue on {}: {command}\n", escape_control_characters(host));
    }
    let mut json = json!(report);
    json["verdict"] = json!(report.verdict());
    json["continue"] = json!(continuation);
    Ok(Output::new(text, json).with_problems(report.cause.as_slice()))
}

/// Formats a report. It ends with the verdict, and what the user should do about it.
fn format_report(report: &Report, detail: Detail, style: Style) -> String {
    let mut text = String::new();
    for step in &report.steps {
        let line = if detail == Detail::Verbose { Some(&step.text) } else { step.summary.as_ref() };
        let Some(line) = line.map(|line| escape_control_characters(line)) else { continue };
        text += &match step.kind {
            StepKind::Name | StepKind::Start => format!("{line}\n"),
            StepKind::Rule => format!("    {}\n", style.dim(&line)),
            _ => format!("  {line}\n"),
        };
    }

    let kernel_cause = report.cause.as_ref().and_then(|cause| cause.detail.as_ref());
    if detail == Detail::Verbose
        && let Some(kernel_cause) = kernel_cause
    {
        text += &format!("{} {}\n", style.dim("observed:"), escape_control_characters(kernel_cause));
    }
    for spot in &report.blind {
        text += &format!("{} {}\n", style.dim("not traced:"), escape_control_characters(spot));
    }
    for hint in &report.hints {
        text += &format!("hint: {}\n", escape_control_characters(hint));
    }
    text += &report.cause.as_ref().map_or_else(|| style.green("REACHED") + "\n", |cause| format_cause(cause, style));
    for caveat in &report.caveats {
        text += &format!("but: {}\n", escape_control_characters(caveat));
    }
    text
}

/// Formats the verdict of a failed trace, such as `DROPPED by RULE`, and the remedy if one is known.
fn format_cause(cause: &Cause, style: Style) -> String {
    let packet = if cause.is_for_reply { "REPLY " } else { "" };
    let verdict = if cause.verdict() == Verdict::Unknown { "UNKNOWN" } else { "DROPPED" };
    let separator = if cause.names_rule() { " by" } else { ":" };
    let label = style.bold_red(&format!("{packet}{verdict}"));

    let mut text = format!("{label}{separator} {}\n", escape_control_characters(&cause.text));
    if let Some(advice) = &cause.advice {
        text += &format!("remedy: {}\n", escape_control_characters(advice));
    }
    text
}
