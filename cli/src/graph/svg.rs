//! Draws networks as an SVG image. It has its own background, so that it can be read on light and dark pages.

use super::content::{Container, Network, fit, wrap};

/// How many boxes for containers are in one row.
const COLUMNS: usize = 3;
/// Sizes in pixels.
const BOX_WIDTH: usize = 300;
const GAP: usize = 16;
const LINE_HEIGHT: usize = 17;
/// The networks and the image have a margin of one gap each.
const WIDTH: usize = COLUMNS * (BOX_WIDTH + GAP) + 3 * GAP;
/// How many characters fit into a box (an IPv6 address), and into a line of the whole width.
const BOX_CHARACTERS: usize = 39;
const LINE_CHARACTERS: usize = 125;

const STYLE: &str = "text{font:12px monospace;fill:#1f2328}.name{font-weight:bold}.problem{fill:#b42318}\
    .heading{font:bold 15px sans-serif}.network{fill:#ddf4ff;stroke:#54aeff}.container{fill:#fff;stroke:#818b98}\
    .broken{stroke:#b42318;stroke-width:2}";

/// A line of text, and its class in [`STYLE`].
type Line = (&'static str, String);

/// Draws each network as a box with the boxes of its containers.
pub(crate) fn draw(networks: &[Network]) -> String {
    let mut body = String::new();
    let mut y = GAP;
    for network in networks {
        y = draw_network(&mut body, network, y) + GAP;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{y}\" viewBox=\"0 0 {WIDTH} {y}\">\n\
         <title>Container networks</title>\n<style>{STYLE}</style>\n\
         <rect width=\"{WIDTH}\" height=\"{y}\" fill=\"#ffffff\"/>\n{body}</svg>\n"
    )
}

/// Draws a network below `top`, and returns where it ends.
fn draw_network(body: &mut String, network: &Network, top: usize) -> usize {
    let details = std::iter::once(&network.driver).chain(&network.subnets).filter(|word| !word.is_empty());
    let mut lines: Vec<Line> = vec![("heading", fit(&network.name, LINE_CHARACTERS / 2))];
    lines.extend(wrap(details.map(String::as_str), "  ", LINE_CHARACTERS).into_iter().map(|line| ("", line)));
    let ports = network.ports.iter().flat_map(|port| wrap(port.split_whitespace(), " ", LINE_CHARACTERS));
    lines.extend(ports.map(|line| ("", line)));
    lines.extend(problem_lines(&network.problems, LINE_CHARACTERS));

    let mut content = String::new();
    let mut y = draw_lines(&mut content, &lines, 2 * GAP, top + 4) + GAP;
    for row in network.containers.chunks(COLUMNS) {
        let boxes: Vec<Vec<Line>> = row.iter().map(container_lines).collect();
        let height = boxes.iter().map(Vec::len).max().unwrap_or_default() * LINE_HEIGHT + 10;
        for (column, (container, lines)) in row.iter().zip(&boxes).enumerate() {
            let x = 2 * GAP + column * (BOX_WIDTH + GAP);
            draw_box(&mut content, "container", &container.problems, [x, y, BOX_WIDTH, height]);
            draw_lines(&mut content, lines, x + 8, y);
        }
        y += height + GAP;
    }
    if let Some(more) = network.more_text() {
        y = draw_lines(&mut content, &[("", more)], 2 * GAP, y - GAP / 2) + GAP;
    }

    draw_box(body, "network", &network.problems, [GAP, top, WIDTH - 2 * GAP, y - top]);
    body.push_str(&content);
    y
}

/// Draws a box with a red border if there are problems.
fn draw_box(body: &mut String, class: &str, problems: &[String], [x, y, width, height]: [usize; 4]) {
    let broken = if problems.is_empty() { "" } else { " broken" };
    body.push_str(&format!(
        "<rect class=\"{class}{broken}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" rx=\"5\"/>\n"
    ));
}

fn container_lines(container: &Container) -> Vec<Line> {
    let mut lines = vec![("name", fit(&container.name, BOX_CHARACTERS))];
    let details = std::iter::once(&container.ifname).chain(&container.addresses).chain(&container.ports);
    lines.extend(wrap(details.map(String::as_str), "  ", BOX_CHARACTERS).into_iter().map(|line| ("", line)));
    lines.extend(problem_lines(&container.problems, BOX_CHARACTERS));
    lines
}

fn problem_lines(problems: &[String], width: usize) -> impl Iterator<Item = Line> {
    problems.iter().flat_map(move |problem| wrap(problem.split_whitespace(), " ", width)).map(|line| ("problem", line))
}

/// Draws lines of text below `y`, and returns where they end.
fn draw_lines(body: &mut String, lines: &[Line], x: usize, mut y: usize) -> usize {
    for (class, line) in lines {
        y += LINE_HEIGHT;
        let class = if class.is_empty() { String::new() } else { format!(" class=\"{class}\"") };
        let line = escape(line);
        body.push_str(&format!("<text{class} x=\"{x}\" y=\"{y}\" xml:space=\"preserve\">{line}</text>\n"));
    }
    y
}

/// Replaces the characters that have a meaning in XML.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
