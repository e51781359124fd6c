//! Draws hosts, their containers and their networks as an SVG image.
//!
//! The hosts are in one column, with their containers inside. The paths between hosts are left of that column, and the
//! networks are right of it.

mod boxes;
mod canvas;

use std::collections::BTreeMap;

use boxes::{HostBox, LINE_HEIGHT, PADDING, TextBox, text_width};
use canvas::{Canvas, Point, Sample};

use super::content::{GraphHost, GraphNetwork, HostPath};
use crate::output::Length;

/// The free space around the picture. This and the following sizes are in pixels.
const MARGIN: usize = 16;
/// The vertical space between two hosts, or two networks.
const ROW_GAP: usize = 20;
/// The horizontal space between the hosts and the networks.
const COLUMN_GAP: usize = 100;
/// The left edge of the hosts.
const HOSTS_LEFT: usize = MARGIN + 40;

/// The legend's rows. Each entry has a sample and a label.
const LEGEND: [&[(Sample, &str)]; 2] = [
    &[
        (Sample::Box("host local"), "this host"),
        (Sample::Box("host"), "other host"),
        (Sample::Box("container"), "container"),
        (Sample::Box("network"), "network"),
        (Sample::Box("container broken"), "problem"),
    ],
    &[
        (Sample::Line("member"), "member of a network"),
        (Sample::Line("working"), "path between hosts"),
        (Sample::Line("broken"), "broken path"),
    ],
];

/// The start of each line that leads to a network, by the network's name.
type Members<'a> = BTreeMap<&'a str, Vec<Point>>;

/// Returns the SVG document. The first of the `hosts` is this host.
pub(crate) fn draw(hosts: &[GraphHost], networks: &[GraphNetwork], length: Length) -> String {
    let mut canvas = Canvas::default();
    let host_boxes = Vec::from_iter(hosts.iter().map(HostBox::new));
    let host_width = host_boxes.iter().map(HostBox::width).max().unwrap_or_default();

    let mut members = Members::new();
    let mut top = MARGIN;
    for (host, host_box) in hosts.iter().zip(&host_boxes) {
        draw_host(&mut canvas, host_box, top, host_width, &mut members);
        draw_host_path(&mut canvas, host.path, top);
        top += host_box.height() + ROW_GAP;
    }

    draw_networks(&mut canvas, networks, length, &members, HOSTS_LEFT + host_width);
    draw_legend(&mut canvas);
    canvas.into_document(MARGIN)
}

/// Draws a host with its containers, and adds its networks' `members`.
fn draw_host<'a>(canvas: &mut Canvas, host: &HostBox<'a>, top: usize, width: usize, members: &mut Members<'a>) {
    let mut draw_box = |text_box: &TextBox<'a>, corner: Point, width: usize, height: usize| {
        canvas.text_box(text_box, corner, width, height);
        for (network, offset) in &text_box.networks {
            members.entry(network).or_default().push(Point { x: corner.x + width, y: corner.y + offset });
        }
    };
    draw_box(&host.title, Point { x: HOSTS_LEFT, y: top }, width, host.height());

    let mut y = top + host.title.height();
    for container in &host.containers {
        draw_box(container, Point { x: HOSTS_LEFT + PADDING, y }, width - 2 * PADDING, container.height());
        y += container.height() + PADDING;
    }
}

/// Draws the path from this host to the host whose box begins at `top`. Broken paths have their own lane, so that
/// working paths do not cover them.
fn draw_host_path(canvas: &mut Canvas, path: HostPath, top: usize) {
    let (class, lane, offset) = match path {
        HostPath::Local | HostPath::Unknown => return,
        HostPath::Working => ("working", MARGIN + 18, 24),
        HostPath::Broken => ("broken", MARGIN, 12),
    };
    canvas.path(class, &format!("M{HOSTS_LEFT},{} H{lane} V{} H{HOSTS_LEFT}", MARGIN + offset, top + offset));
}

/// Draws each network as near to its members as possible, and a line from each member.
fn draw_networks(
    canvas: &mut Canvas,
    networks: &[GraphNetwork],
    length: Length,
    members: &Members<'_>,
    hosts_right: usize,
) {
    let mut rows = Vec::new();
    for network in networks {
        let starts = members.get(network.name.as_str()).map_or(&[][..], Vec::as_slice);
        let mean_y = starts.iter().map(|start| start.y).sum::<usize>() / starts.len().max(1);
        rows.push((mean_y, TextBox::of_network(network, length), starts));
    }
    rows.sort_by_key(|(mean_y, ..)| *mean_y);

    let width = rows.iter().map(|(_, text_box, _)| text_box.width()).max().unwrap_or_default();
    let left = hosts_right + COLUMN_GAP;
    let bend = hosts_right + COLUMN_GAP / 2;
    let mut first_free_y = MARGIN;
    for (mean_y, text_box, starts) in rows {
        let height = text_box.height();
        let top = mean_y.saturating_sub(height / 2).max(first_free_y);
        canvas.text_box(&text_box, Point { x: left, y: top }, width, height);
        first_free_y = top + height + ROW_GAP;

        let end = top + height / 2;
        for Point { x, y } in starts {
            canvas.path("member", &format!("M{x},{y} H{hosts_right} C{bend},{y} {bend},{end} {left},{end}"));
        }
    }
}

/// Draws the legend below everything else.
fn draw_legend(canvas: &mut Canvas) {
    let mut y = canvas.bottom() + ROW_GAP;
    for row in LEGEND {
        let mut x = HOSTS_LEFT;
        for (sample, label) in row {
            canvas.sample(sample, Point { x, y });
            x += Sample::WIDTH + PADDING;
            canvas.text("", Point { x, y }, label);
            x += text_width(label) + 2 * PADDING;
        }
        y += LINE_HEIGHT + PADDING / 2;
    }
}
