//! Publishes ports that only certain packets may reach. The keys `conditionsV4` and `conditionsV6` of the plugin
//! `portmap` select these packets with nft matches, such as `["ip", "saddr", "192.0.2.0/24"]`.
//!
//! Each attachment gets its own chain `published-TAG` with the DNAT rules. `TAG` is the attachment's tag. A rule in the
//! shared chain `publish-conditional` tests the conditions, and jumps to the attachment's chain. The comment of that
//! jump rule begins with `TAG`, too.
//!
//! The conditions are written in the syntax of nft(8), so ADD runs that binary to add the rules. DEL needs only
//! netlink: it finds the chain by its name, and the jump rules by their comment.

use model::{AttachmentId, Family, KernelError, KernelNames, OwnerTag, Publication};
use nf_tables::definition::INET;
use nf_tables::wire::{ListedRule, Nft, Request, Step};
use system::programs;

use crate::nftables::port_maps::CONDITIONAL_CHAIN;
use crate::redirection::Redirection;

/// The comment of the rule in [`CONDITIONAL_CHAIN`] that looks up the ingress ports. The rule is recognised by it.
pub(crate) const INGRESS_LOOKUP_COMMENT: &str = "ports that all hosts of an overlay publish";

const DNAT_COMMENT: &str = "redirect a port with conditions";

pub(super) fn chain_name(tag: &OwnerTag) -> String {
    format!("published-{tag}")
}

fn with_conditions<'a>(publications: &[&'a Publication]) -> Vec<&'a Publication> {
    publications.iter().copied().filter(|publication| !publication.conditions.is_empty()).collect()
}

/// Adds the rules for an attachment's ports that are published with portmap's `conditionsV4` or `conditionsV6`. The
/// chain [`CONDITIONAL_CHAIN`] must exist.
///
/// Publications without conditions are ignored.
pub(crate) fn install(
    nft: &mut Nft,
    attachment: &AttachmentId,
    publications: &[&Publication],
) -> Result<(), KernelError> {
    let publications = with_conditions(publications);
    if publications.is_empty() {
        return Ok(());
    }

    let tag = attachment.tag();
    let chain = chain_name(&tag);
    let mut script = format!("add chain inet cnm {chain}\nflush chain inet cnm {chain}\n");
    // Insert the jumps in place of an earlier ADD's jumps, so that the attachment keeps its precedence over other
    // containers. They must also precede the look-up of the ingress ports, which matches all clients.
    let rules = nft.rules(INET, CONDITIONAL_CHAIN)?;
    let next_rule = rules.iter().find(|rule| is_jump_of(rule, &tag) || rule.comment == INGRESS_LOOKUP_COMMENT);
    let add_jump = match next_rule {
        Some(rule) => format!("insert rule inet cnm {CONDITIONAL_CHAIN} position {}", rule.handle),
        None => format!("add rule inet cnm {CONDITIONAL_CHAIN}"),
    };
    for publication in publications {
        script.push_str(&dnat_script(&chain, publication));
        let comment = attachment.comment();
        script.push_str(&format!("{add_jump} {} jump {chain} comment \"{comment}\"\n", matches(publication)));
    }
    for rule in rules.iter().filter(|rule| is_jump_of(rule, &tag)) {
        script.push_str(&format!("delete rule inet cnm {CONDITIONAL_CHAIN} handle {}\n", rule.handle));
    }
    run_nft(&script)
}

/// Runs nft(8) with a script that contains the user's conditions.
pub(super) fn run_nft(script: &str) -> Result<(), KernelError> {
    let result = programs::find("nft", "nftables").and_then(|binary| programs::run(&binary, &["-f", "-"], script));
    result.map(|_| ()).map_err(|error| KernelError {
        message: format!(
            "{}; conditionsV4 and conditionsV6 must use nft syntax, with one word in each string, like \
             [\"ip\", \"saddr\", \"10.0.0.0/8\"]",
            error.message
        ),
        what: "publish ports with conditions".into(),
        ..error
    })
}

/// Returns the nft commands that add the DNAT rules for one container address to `chain`.
fn dnat_script(chain: &str, publication: &Publication) -> String {
    // Without a `hostIP`, leave loopback addresses like 127.0.0.53 to programs of the host, as for all other ports.
    let (ip, all_addresses) = match Family::of(publication.target.addr()) {
        Family::V4 => ("ip", "!= 127.0.0.2-127.255.255.255"),
        Family::V6 => ("ip6", "!= ::1"),
    };

    let mut text = String::new();
    for Redirection { protocol, port, host, target } in Redirection::of(publication) {
        let host = host.map_or_else(|| all_addresses.to_owned(), |host| host.to_string());
        text.push_str(&format!(
            "add rule inet cnm {chain} {ip} daddr {host} {protocol} dport {port} dnat {ip} to {target} \
             comment \"{DNAT_COMMENT}\"\n"
        ));
    }
    text
}

/// Returns the nft matches for the packets that meet a publication's conditions.
pub(super) fn matches(publication: &Publication) -> String {
    let nfproto = if publication.target.addr().is_ipv6() { "ipv6" } else { "ipv4" };
    // Replace line breaks and semicolons, so that a condition cannot inject another command into the nft script.
    let conditions = publication.conditions.join(" ").replace(['\n', '\r', ';'], " ");
    format!("meta nfproto {nfproto} {conditions}")
}

/// Whether a rule of [`CONDITIONAL_CHAIN`] jumps to the chain with an attachment's DNAT rules.
fn is_jump_of(rule: &ListedRule, tag: &OwnerTag) -> bool {
    OwnerTag::read(&rule.comment).as_ref() == Some(tag)
}

/// Returns the handles of the rules that jump to the chain with an attachment's DNAT rules.
fn jump_handles(nft: &mut Nft, tag: &OwnerTag) -> Result<Vec<u64>, KernelError> {
    let rules = nft.rules(INET, CONDITIONAL_CHAIN)?.into_iter();
    Ok(rules.filter(|rule| is_jump_of(rule, tag)).map(|rule| rule.handle).collect())
}

/// Deletes the chain of an attachment and the rules that jump to it.
pub(super) fn delete(nft: &mut Nft, tag: &OwnerTag) -> Result<(), KernelError> {
    let chain = chain_name(tag);
    nft.transact(|nft| {
        let view = nft.ask(&[Request::Chain(INET, &chain)])?;
        if !view.replies[0].exists() {
            return Ok((None, Vec::new()));
        }
        let handles = jump_handles(nft, tag)?.into_iter();
        let mut steps: Vec<Step> =
            handles.map(|handle| Step::DeleteRule(INET, CONDITIONAL_CHAIN.into(), handle)).collect();
        steps.push(Step::DeleteChain(INET, chain.clone()));
        Ok((Some(view.generation), steps))
    })
}

/// Checks the rules of an attachment's ports that are published with `conditionsV4` or `conditionsV6`. Returns a
/// message if a DNAT rule, or a jump to the DNAT rules, is missing.
pub(crate) fn compare(
    nft: &mut Nft,
    attachment: &AttachmentId,
    publications: &[&Publication],
) -> Result<Vec<String>, KernelError> {
    let publications = with_conditions(publications);
    let chain = chain_name(&attachment.tag());
    if publications.is_empty() {
        return Ok(Vec::new());
    }
    if publications.len() > jump_handles(nft, &attachment.tag())?.len() {
        return Ok(vec![format!("a rule of chain {CONDITIONAL_CHAIN} of {INET} that jumps to {chain} is missing")]);
    }
    let ports = publications.into_iter().flat_map(Redirection::of);
    if ports.count() > nft.rules(INET, &chain)?.len() {
        return Ok(vec![format!("chain {chain} of {INET} has lost rules")]);
    }
    Ok(Vec::new())
}
