//! Draws hosts, their containers and their networks as an SVG image. `layout-rs` places the boxes and routes the edges.
//! The image has its own background, so that it can be read on light and dark pages.

use std::collections::BTreeMap;

use layout::adt::dag::NodeHandle;
use layout::core::base::Orientation;
use layout::core::format::{ClipHandle, RenderBackend};
use layout::core::geometry::{Point, Position};
use layout::core::style::StyleAttr;
use layout::std_shapes::shapes::{Arrow, Element, ShapeKind};
use layout::topo::layout::VisualGraph;

use super::content::{Container, GraphHost, GraphNetwork, wrap};
use crate::output::{Length, fit};

/// The width of a character. This and the following sizes are in pixels.
const CHARACTER_WIDTH: f64 = 7.3;
const LINE_HEIGHT: f64 = 17.0;
const PADDING: f64 = 9.0;
const MARGIN: f64 = 16.0;
/// The horizontal and the vertical free space around a box.
const SPACE: [f64; 2] = [90.0, 16.0];
/// The maximum number of characters in a line, which is enough for an IPv6 address.
const MAX_LINE_LENGTH: usize = 39;
/// Above this number of boxes, `layout-rs` is told not to minimise edge crossings, because that takes too long.
const MAX_SORTED_BOXES: usize = 150;

/// The image's CSS. The classes `host`, `container` and `network` are for boxes, and `name` and `problem` are for lines
/// of text. `member` is for an edge to a network. `broken` marks a box or an edge that has a problem.
const STYLE: &str = "text{font:12px monospace;fill:#1f2328}.name{font-weight:bold}.problem{fill:#b42318}\
    .host{fill:#f6f8fa;stroke:#59636e}.network{fill:#ddf4ff;stroke:#54aeff}.container{fill:#fff;stroke:#818b98}\
    path{fill:none;stroke:#818b98}.member{stroke:#0969da}.broken{stroke:#b42318;stroke-width:2}\
    path.broken{stroke-dasharray:6 4}";

/// A CSS class from [`STYLE`] (`""` for plain text), and a line of text.
type Line = (&'static str, String);

/// The picture before its layout.
struct Picture {
    graph: VisualGraph,
    /// Each box with its CSS class and its text.
    boxes: Vec<(NodeHandle, &'static str, Vec<Line>)>,
}

/// Draws three columns: the hosts, their containers, and the networks.
pub(crate) fn draw(hosts: &[GraphHost], networks: &[GraphNetwork], length: Length) -> String {
    let mut picture = Picture { graph: VisualGraph::new(Orientation::LeftToRight), boxes: Vec::new() };
    let mut nodes = BTreeMap::new();
    for network in networks {
        nodes.insert(network.name.as_str(), picture.add_box("network", network_lines(network, length)));
    }
    hosts.iter().for_each(|host| picture.add_host(host, &nodes));
    picture.render()
}

impl Picture {
    /// Adds the boxes of a host and its containers, and their edges. `networks` has the networks' boxes, by name.
    fn add_host(&mut self, host: &GraphHost, networks: &BTreeMap<&str, NodeHandle>) {
        let mut lines = box_lines(&host.name, &host.details, &host.problems);
        lines.extend(problem_lines(host.broken_paths.iter().map(|path| &path.problem)));
        let host_node = self.add_box("host", lines);

        // A container has one box for all its networks.
        let mut containers: BTreeMap<String, Vec<(&GraphNetwork, &Container)>> = BTreeMap::new();
        for network in &host.networks {
            for container in &network.containers {
                containers.entry(container.name.clone()).or_default().push((network, container));
            }
        }
        // A network is cut off if the host that runs `cnm graph` cannot reach `host` through that network.
        let is_cut_off = |network: &GraphNetwork| host.broken_paths.iter().any(|path| path.network == network.name);
        for (name, interfaces) in containers {
            let mut lines = vec![("name", fit(&name, MAX_LINE_LENGTH))];
            interfaces.iter().for_each(|(_, container)| lines.extend(interface_lines(container)));
            let node = self.add_box("container", lines);
            self.add_edge("", host_node, node);
            for (network, container) in interfaces {
                let class = if is_cut_off(network) || !container.problems.is_empty() { "broken" } else { "member" };
                networks.get(network.name.as_str()).into_iter().for_each(|to| self.add_edge(class, node, *to));
            }
        }

        for network in &host.networks {
            let Some(&to) = networks.get(network.name.as_str()) else { continue };
            let class = if is_cut_off(network) { "broken" } else { "member" };
            if let Some(more) = network.more_text() {
                let node = self.add_box("container", vec![("", more)]);
                self.add_edge("", host_node, node);
                self.add_edge(class, node, to);
            } else if network.containers.is_empty() {
                self.add_edge(class, host_node, to);
            }
        }
    }

    /// Adds a box that is large enough for the text `lines`.
    fn add_box(&mut self, class: &'static str, lines: Vec<Line>) -> NodeHandle {
        let characters = lines.iter().map(|(_, line)| line.chars().count()).max().unwrap_or_default();
        let size =
            Point::new(characters as f64 * CHARACTER_WIDTH + 2.0 * PADDING, lines.len() as f64 * LINE_HEIGHT + PADDING);
        let mut element = Element::create(ShapeKind::new_box(""), StyleAttr::simple(), Orientation::LeftToRight, size);
        element.pos = Position::new(Point::zero(), size, Point::zero(), Point::new(SPACE[0], SPACE[1]));

        let node = self.graph.add_node(element);
        self.boxes.push((node, class, lines));
        node
    }

    fn add_edge(&mut self, class: &str, from: NodeHandle, to: NodeHandle) {
        self.graph.add_edge(Arrow::simple_with_properties("", class), from, to);
    }

    /// Lays out the picture, and returns the SVG document.
    fn render(mut self) -> String {
        let mut paths = Paths::default();
        // The three flags are `debug_mode`, `disable_opt` and `disable_layout`.
        self.graph.do_it(false, self.boxes.len() > MAX_SORTED_BOXES, false, &mut paths);

        let mut body = paths.0;
        for (node, class, lines) in &self.boxes {
            // `false` leaves out the free space around the box.
            let corner = self.graph.pos(*node).bbox(false).0;
            let size = self.graph.pos(*node).size(false);
            let broken = if lines.iter().any(|(class, _)| *class == "problem") { " broken" } else { "" };
            body.push_str(&format!(
                "<rect class=\"{class}{broken}\" x=\"{:.0}\" y=\"{:.0}\" width=\"{:.0}\" height=\"{:.0}\" rx=\"5\"/>\n",
                corner.x, corner.y, size.x, size.y
            ));
            for ((class, line), number) in lines.iter().zip(1..) {
                let x = corner.x + PADDING;
                let y = corner.y + f64::from(number) * LINE_HEIGHT;
                let line = escape(line);
                body.push_str(&format!(
                    "<text class=\"{class}\" x=\"{x:.0}\" y=\"{y:.0}\" xml:space=\"preserve\">{line}</text>\n"
                ));
            }
        }

        let mut start = Point::splat(f64::MAX);
        let mut end = Point::splat(f64::MIN);
        for (low, high) in self.graph.iter_nodes().map(|node| self.graph.pos(node).bbox(false)) {
            start = Point::new(start.x.min(low.x - MARGIN), start.y.min(low.y - MARGIN));
            end = Point::new(end.x.max(high.x + MARGIN), end.y.max(high.y + MARGIN));
        }
        let Point { x, y } = start;
        let Point { x: width, y: height } = end.sub(start);
        let size = format!("width=\"{width:.0}\" height=\"{height:.0}\"");
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" {size} viewBox=\"{x:.0} {y:.0} {width:.0} {height:.0}\">\n\
             <title>Container networks</title>\n<style>{STYLE}</style>\n\
             <rect x=\"{x:.0}\" y=\"{y:.0}\" {size} fill=\"#ffffff\"/>\n{body}</svg>\n"
        )
    }
}

/// A render backend that collects only the edges, as SVG paths. cnm draws boxes and text itself, because
/// `layout-rs` cannot give them CSS classes.
#[derive(Default)]
struct Paths(String);

impl RenderBackend for Paths {
    /// Appends a Bézier curve. The first pair in `path` is (start, control point), and each further pair is (control
    /// point, point).
    fn draw_arrow(
        &mut self,
        path: &[(Point, Point)],
        _: bool,
        _: (bool, bool),
        _: &StyleAttr,
        class: Option<String>,
        _: &str,
    ) {
        let point = |point: &Point| format!("{:.0},{:.0}", point.x, point.y);
        let mut steps = String::new();
        for (index, (first, second)) in path.iter().enumerate() {
            let [first, second] = [first, second].map(point);
            // In an SVG path, `M` moves to the start, `C` draws the first curve segment, and `S` draws each further
            // segment.
            steps.push_str(&match index {
                0 => format!("M{first} C{second}"),
                1 => format!(" {first} {second}"),
                _ => format!(" S{first} {second}"),
            });
        }
        self.0.push_str(&format!("<path class=\"{}\" d=\"{steps}\"/>\n", class.unwrap_or_default()));
    }

    fn draw_rect(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>, _: Option<ClipHandle>) {}

    fn draw_line(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn draw_circle(&mut self, _: Point, _: Point, _: &StyleAttr, _: Option<String>) {}

    fn draw_text(&mut self, _: Point, _: &str, _: &StyleAttr) {}

    fn create_clip(&mut self, _: Point, _: Point, _: usize) -> ClipHandle {
        0
    }
}

fn network_lines(network: &GraphNetwork, length: Length) -> Vec<Line> {
    let mut lines = box_lines(&network.name, std::iter::once(&network.driver).chain(&network.subnets), &[]);
    let ports = network.ports.iter().flat_map(|port| wrap(port.split_whitespace(), " ", MAX_LINE_LENGTH));
    lines.extend(ports.chain(network.service_lines(length, MAX_LINE_LENGTH)).map(|line| ("", line)));
    lines.extend(problem_lines(&network.problems));
    lines
}

fn interface_lines(container: &Container) -> impl Iterator<Item = Line> {
    let details = std::iter::once(&container.ifname).chain(&container.addresses).chain(&container.ports);
    // Pass an empty name and skip its line: the container's box already has a title.
    box_lines("", details, &container.problems).into_iter().skip(1)
}

fn box_lines<'a>(name: &str, details: impl IntoIterator<Item = &'a String>, problems: &[String]) -> Vec<Line> {
    let details = details.into_iter().map(String::as_str).filter(|word| !word.is_empty());
    let mut lines = vec![("name", fit(name, MAX_LINE_LENGTH))];
    lines.extend(wrap(details, "  ", MAX_LINE_LENGTH).into_iter().map(|line| ("", line)));
    lines.extend(problem_lines(problems));
    lines
}

fn problem_lines<'a>(problems: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = Line> {
    let lines = problems.into_iter().flat_map(|problem| wrap(problem.split_whitespace(), " ", MAX_LINE_LENGTH));
    lines.map(|line| ("problem", line))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
