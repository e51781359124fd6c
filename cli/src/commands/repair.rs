//! `cnm repair`: restores what other programs have changed since containers were connected.

use cni::{Code, Error};
use docker_driver::Containers;
use libcni::cache::Attachment;
use libcni::container;
use libcni::runtime::Runtime;
use networks::repair::{self, Outcome, advice};
use networks::store;
use serde_json::{Value, json};

use crate::arguments::RepairArguments;
use crate::inspect::endpoint_json;
use crate::output::{Output, Style, escape_control_characters};

/// `cnm repair [NETWORK]`.
///
/// # Errors
/// If an attachment cannot be repaired. The others are repaired nevertheless, and the text lists all of them.
pub(crate) fn repair(runtime: &Runtime, arguments: &RepairArguments, style: Style) -> Result<Output, Error> {
    let RepairArguments { ref network, dry_run, ingress } = *arguments;
    let network = match network {
        Some(argument) => Some(store::used_network_name(runtime, argument, &runtime.attachments()?)?),
        None => None,
    };
    if ingress {
        repair::join_ingress_networks(runtime, network.as_deref())?;
        return Ok(Output::new(String::new(), json!([])));
    }

    docker_driver::catch_up(runtime, if dry_run { Containers::New } else { Containers::All });
    let outcomes = repair::repair(runtime, network.as_deref(), dry_run)?;

    let failed = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_))).count();
    if failed > 0 {
        // Errors are printed without colours.
        let text = text(&outcomes, dry_run, Style::PLAIN);
        let msg = format!("{failed} of {} connections cannot be repaired\n{text}", outcomes.len());
        return Err(Error::new(Code::Internal, msg.trim_end()));
    }
    let json = outcomes.iter().map(|(attachment, outcome)| to_json(attachment, outcome, dry_run)).collect();
    Ok(Output::new(text(&outcomes, dry_run, style), json))
}

/// One line for each attachment that is not intact, followed by the reasons, and a summary.
fn text(outcomes: &[(Attachment, Outcome)], dry_run: bool, style: Style) -> String {
    let mut text = String::new();
    let mut intact = 0;
    for (attachment, outcome) in outcomes {
        let (state, reasons) = match outcome {
            Outcome::Intact => {
                intact += 1;
                continue;
            }
            Outcome::NotChecked => ("not checked", vec!["the network has disableCheck".to_owned()]),
            Outcome::Disconnected => ("disconnected meanwhile", Vec::new()),
            Outcome::Repaired(differences) => {
                let state = if dry_run { "would be repaired" } else { "repaired" };
                (state, differences.iter().map(ToString::to_string).collect())
            }
            Outcome::Failed(error) => ("cannot be repaired", vec![error.to_string(), advice(attachment)]),
        };
        let Attachment { network, ifname, .. } = attachment;
        let name = escape_control_characters(container::name_or_sandbox(attachment));
        text.push_str(&format!("{}: {ifname} of {name} {state}\n", style.bold(network)));
        reasons.iter().for_each(|reason| text.push_str(&format!("  {}\n", escape_control_characters(reason))));
    }

    if intact > 0 || outcomes.is_empty() {
        let connections = if intact == 1 { "connection is" } else { "connections are" };
        text.push_str(&format!("{intact} {connections} intact\n"));
    }
    text
}

fn to_json(attachment: &Attachment, outcome: &Outcome, dry_run: bool) -> Value {
    let (state, differences) = match outcome {
        Outcome::Intact => ("intact", [].as_slice()),
        Outcome::NotChecked => ("notChecked", [].as_slice()),
        Outcome::Disconnected => ("disconnected", [].as_slice()),
        Outcome::Repaired(differences) => (if dry_run { "different" } else { "repaired" }, differences.as_slice()),
        Outcome::Failed(error) => ("failed", std::slice::from_ref(error)),
    };
    let mut json = endpoint_json(attachment);
    json["state"] = state.into();
    json["differences"] = differences.iter().map(ToString::to_string).collect();
    json
}
