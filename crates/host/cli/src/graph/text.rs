//! Draws the output of `cnm graph` as text for terminals: each network is a tree, and its containers are the branches.

use super::content::{Container, GraphNetwork, wrap};
use crate::output::{Length, Style, fit};

/// The width of the output, in characters.
const WIDTH: usize = 80;
/// The maximum width of a network's or container's name.
const NAME_WIDTH: usize = 24;
/// The width of a branch of the tree, like `├─ `.
const BRANCH_WIDTH: usize = 3;
/// The width of the gap between a network's or container's name and the details that follow it. The same width is
/// reserved for the `! ` in front of a problem's text.
const GAP_WIDTH: usize = 2;

/// How a container's first line and its further lines begin.
const MIDDLE_BRANCH: [&str; 2] = ["├─ ", "│  "];
const LAST_BRANCH: [&str; 2] = ["└─ ", "   "];

/// Draws each network as a tree with its containers. A tree that has more than one line is set off by empty lines.
pub(crate) fn draw(networks: &[GraphNetwork], length: Length, style: Style) -> String {
    let mut text = String::new();
    let mut after_long_tree = false;
    for tree in networks.iter().map(|network| draw_network(network, length, style)) {
        let is_long = tree.lines().count() > 1;
        if !text.is_empty() && (is_long || after_long_tree) {
            text.push('\n');
        }
        text.push_str(&tree);
        after_long_tree = is_long;
    }
    text
}

/// Draws one network's tree.
fn draw_network(network: &GraphNetwork, length: Length, style: Style) -> String {
    let name = fit(&network.name, NAME_WIDTH);
    let details = std::iter::once(&network.driver).chain(&network.subnets).map(String::as_str);
    let mut details = wrap(details.filter(|word| !word.is_empty()), "  ", WIDTH - name.chars().count() - GAP_WIDTH);
    if details.is_empty() {
        // The loop below prints the network's name on the first line of `details`, so there must be at least one line.
        details.push(String::new());
    }

    let indent = " ".repeat(name.chars().count());
    let mut text = String::new();
    for (number, line) in details.iter().enumerate() {
        let name = if number == 0 { style.bold(&name) } else { indent.clone() };
        text.push_str(format!("{name}  {line}").trim_end());
        text.push('\n');
    }

    let more = network.more_text();
    let bar = if network.containers.is_empty() && more.is_none() { "   " } else { "│  " };
    let ports = network.ports.iter().flat_map(|port| wrap(port.split_whitespace(), " ", WIDTH - BRANCH_WIDTH));
    for line in ports.chain(network.service_lines(length, WIDTH - BRANCH_WIDTH)) {
        text.push_str(&format!("{bar}{line}\n"));
    }
    text.push_str(&draw_problems(&network.problems, bar, style));

    let width = network.containers.iter().map(|container| fit(&container.name, NAME_WIDTH).chars().count()).max();
    for (number, container) in network.containers.iter().enumerate() {
        let is_last = number + 1 == network.containers.len() && more.is_none();
        let branch = if is_last { LAST_BRANCH } else { MIDDLE_BRANCH };
        text.push_str(&draw_container(container, width.unwrap_or_default(), branch, style));
    }
    if let Some(more) = more {
        text.push_str(&format!("└─ {more}\n"));
    }
    text
}

fn draw_container(container: &Container, name_width: usize, [branch, bar]: [&str; 2], style: Style) -> String {
    let words = std::iter::once(&container.ifname).chain(&container.addresses).chain(&container.ports);
    let mut text = String::new();
    let lines = wrap(words.map(String::as_str), "  ", WIDTH - name_width - BRANCH_WIDTH - GAP_WIDTH);
    for (number, line) in lines.iter().enumerate() {
        let (start, name) = if number == 0 { (branch, fit(&container.name, NAME_WIDTH)) } else { (bar, String::new()) };
        let padding = " ".repeat(name_width - name.chars().count());
        text.push_str(&format!("{start}{}{padding}  {line}\n", style.bold(&name)));
    }
    text + &draw_problems(&container.problems, bar, style)
}

fn draw_problems(problems: &[String], bar: &str, style: Style) -> String {
    let mut text = String::new();
    for problem in problems {
        for (number, line) in wrap(problem.split_whitespace(), " ", WIDTH - BRANCH_WIDTH - GAP_WIDTH).iter().enumerate()
        {
            let mark = if number == 0 { "! " } else { "  " };
            text.push_str(&format!("{bar}{}\n", style.bold_red(&format!("{mark}{line}"))));
        }
    }
    text
}
