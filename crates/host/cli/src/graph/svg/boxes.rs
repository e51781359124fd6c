//! The text and the size of the boxes for hosts, containers and networks.

use std::collections::BTreeMap;

use crate::graph::content::{GraphHost, GraphNetwork, HostPath, wrap};
use crate::output::{Length, fit};

/// The height of a line of text, in pixels.
pub(super) const LINE_HEIGHT: usize = 17;
/// The space between a box's border and its content, in pixels.
pub(super) const PADDING: usize = 10;
/// The maximum number of characters in a line, which is enough for an IPv6 address.
const MAX_LINE_LENGTH: usize = 39;

/// A box with lines of text.
pub(super) struct TextBox<'a> {
    /// The box's CSS class.
    pub(super) class: &'static str,
    /// Each line with its CSS class, which is empty for plain text.
    pub(super) lines: Vec<(&'static str, String)>,
    /// The networks to which a line leads from this box, each with the line's distance from the top of the box.
    pub(super) networks: Vec<(&'a str, usize)>,
}

/// A host's box, which contains the boxes of its containers.
pub(super) struct HostBox<'a> {
    /// The text above the containers.
    pub(super) title: TextBox<'a>,
    pub(super) containers: Vec<TextBox<'a>>,
}

impl<'a> HostBox<'a> {
    pub(super) fn new(host: &'a GraphHost) -> Self {
        let class = if host.path == HostPath::Local { "host local" } else { "host" };
        let mut title = TextBox::new(class, &host.name);
        title.add_details(&host.details);
        title.add_problems(&host.problems);

        // A container has one box for all its networks.
        let mut containers = BTreeMap::new();
        let mut omitted = Vec::new();
        for network in &host.networks {
            for container in &network.containers {
                let name = &container.name;
                let text_box = containers.entry(name).or_insert_with(|| TextBox::new("container", name));
                let details = std::iter::once(&container.ifname).chain(&container.addresses).chain(&container.ports);
                let first_line = text_box.lines.len();
                text_box.add_details(details);
                text_box.add_network(network, first_line);
                text_box.add_problems(&container.problems);
            }
            if let Some(more) = network.more_text() {
                let mut text_box = TextBox { class: "container", lines: vec![("", more)], networks: Vec::new() };
                text_box.add_network(network, 0);
                omitted.push(text_box);
            } else if network.containers.is_empty() {
                title.add_network(network, 0);
            }
        }
        Self { title, containers: containers.into_values().chain(omitted).collect() }
    }

    pub(super) fn width(&self) -> usize {
        self.containers.iter().map(|container| container.width() + 2 * PADDING).fold(self.title.width(), usize::max)
    }

    pub(super) fn height(&self) -> usize {
        self.title.height() + self.containers.iter().map(|container| container.height() + PADDING).sum::<usize>()
    }
}

impl<'a> TextBox<'a> {
    fn new(class: &'static str, name: &str) -> Self {
        Self { class, lines: vec![("name", fit(name, MAX_LINE_LENGTH))], networks: Vec::new() }
    }

    pub(super) fn of_network(network: &GraphNetwork, length: Length) -> Self {
        let mut text_box = Self::new("network", &network.name);
        text_box.add_details(std::iter::once(&network.driver).chain(&network.subnets));
        for port in &network.ports {
            text_box.add_lines("", wrap(port.split_whitespace(), " ", MAX_LINE_LENGTH));
        }
        text_box.add_lines("", network.service_lines(length, MAX_LINE_LENGTH));
        text_box.add_problems(&network.problems);
        text_box
    }

    pub(super) fn width(&self) -> usize {
        self.lines.iter().map(|(_, line)| text_width(line)).max().unwrap_or_default() + 2 * PADDING
    }

    pub(super) fn height(&self) -> usize {
        self.lines.len() * LINE_HEIGHT + PADDING
    }

    pub(super) fn has_problem(&self) -> bool {
        self.lines.iter().any(|(class, _)| *class == "problem")
    }

    fn add_details<'d>(&mut self, details: impl IntoIterator<Item = &'d String>) {
        let details = details.into_iter().map(String::as_str).filter(|detail| !detail.is_empty());
        self.add_lines("", wrap(details, "  ", MAX_LINE_LENGTH));
    }

    fn add_problems(&mut self, problems: &[String]) {
        for problem in problems {
            self.add_lines("problem", wrap(problem.split_whitespace(), " ", MAX_LINE_LENGTH));
        }
    }

    fn add_lines(&mut self, class: &'static str, lines: Vec<String>) {
        self.lines.extend(lines.into_iter().map(|line| (class, line)));
    }

    /// Connects the box to a network, at the height of the text line with the index `line`.
    fn add_network(&mut self, network: &'a GraphNetwork, line: usize) {
        // Another host's container may have no details, and therefore no such line.
        let line = line.min(self.lines.len() - 1);
        self.networks.push((&network.name, usize::midpoint(PADDING, LINE_HEIGHT) + line * LINE_HEIGHT));
    }
}

/// Returns the width of a line of text, in pixels. A character of the monospace font is about 7.3 pixels wide.
pub(super) fn text_width(text: &str) -> usize {
    text.chars().count() * 73 / 10
}
