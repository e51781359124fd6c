//! The chart of docs/performance.md: the times of ADD and DEL as bars, in SVG.

use std::fmt::Write;

use anyhow::{Context, Result};

use crate::cases::{self, Row};
use crate::network::Implementation;

/// The groups of the chart, each with its title and its cases. A case has a name in the results, and a label.
const GROUPS: [(&str, &[(&str, &str)]); 2] = [
    ("empty host", &[(cases::PLAIN, "bridge"), ("podman's chain", "bridge with a TCP port")]),
    (
        "busy host",
        &[
            ("busy host: bridge", "bridge"),
            ("busy host: podman's chain", "bridge with a TCP port"),
            ("busy host: podman's chain, UDP", "bridge with a UDP port"),
        ],
    ),
];
/// The verbs, each with the title of its column.
const COLUMNS: [(&str, &str); 2] = [("ADD", "connect (ADD)"), ("DEL", "disconnect (DEL)")];

const CNM_COLOUR: &str = "#0969da";
const REFERENCE_COLOUR: &str = "#afb8c1";

// The layout, in pixels.
const MARGIN: usize = 16;
const HEADER_HEIGHT: usize = 44;
const TITLE_HEIGHT: usize = 34;
const LABEL_WIDTH: usize = 190;
const COLUMN_WIDTH: usize = 290;
const CASE_HEIGHT: usize = 44;
const BAR_HEIGHT: usize = 16;
const LONGEST_BAR: f64 = 220.0;

/// The median times of one verb in one case, in milliseconds.
struct Medians {
    cnm: f64,
    reference: f64,
}

/// Returns the chart as an SVG document. All bars have the same linear scale.
///
/// # Errors
/// If `rows` lacks one of the chart's cases.
pub fn draw(rows: &[Row]) -> Result<String> {
    let mut longest_time: f64 = 0.0;
    for (case, _) in all_cases() {
        for (verb, _) in COLUMNS {
            let medians = find_medians(rows, case, verb)?;
            longest_time = longest_time.max(medians.cnm).max(medians.reference);
        }
    }
    let scale = LONGEST_BAR / longest_time;

    let mut svg = draw_header()?;
    let mut top = HEADER_HEIGHT;
    for (title, cases) in GROUPS {
        svg += &draw_titles(top, title);
        top += TITLE_HEIGHT;
        for (case, label) in cases {
            // The label is centred between the two bars, because it describes both.
            svg += &text(MARGIN, top + BAR_HEIGHT / 2, label);
            for (column, (verb, _)) in COLUMNS.into_iter().enumerate() {
                let Medians { cnm, reference } = find_medians(rows, case, verb)?;
                let left = LABEL_WIDTH + column * COLUMN_WIDTH;
                let comparison = format!("{cnm:.1} ms, {:.0} times as fast", reference / cnm);
                let reference_time = format!("{reference:.0} ms");
                svg += &bar(left, top, cnm * scale, CNM_COLOUR, &comparison);
                svg += &bar(left, top + BAR_HEIGHT, reference * scale, REFERENCE_COLOUR, &reference_time);
            }
            top += CASE_HEIGHT;
        }
    }
    Ok(svg + "</svg>\n")
}

fn all_cases() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    GROUPS.into_iter().flat_map(|(_, cases)| cases)
}

fn find_medians(rows: &[Row], case: &str, verb: &str) -> Result<Medians> {
    let median = |implementation: Implementation| {
        rows.iter()
            .find(|row| row.case == case && row.what == verb && row.implementation == implementation)
            .map(|row| row.sample.percentile(50))
            .with_context(|| format!("the chart needs {verb} of the case '{case}' for {}", implementation.as_str()))
    };
    Ok(Medians { cnm: median(Implementation::Ours)?, reference: median(Implementation::Reference)? })
}

/// Returns the start of the document, with the background and the legend.
fn draw_header() -> Result<String> {
    let width = LABEL_WIDTH + COLUMNS.len() * COLUMN_WIDTH;
    let height = HEADER_HEIGHT + GROUPS.len() * TITLE_HEIGHT + all_cases().count() * CASE_HEIGHT;
    let mut svg = format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}""#);
    writeln!(svg, r#" font-family="sans-serif" font-size="13">"#)?;
    // Without a background, the text would be invisible on a dark page.
    writeln!(svg, r#"<rect width="100%" height="100%" fill="white"/>"#)?;

    svg += &bar(LABEL_WIDTH, MARGIN, 16.0, CNM_COLOUR, "cnm");
    svg += &bar(LABEL_WIDTH + 80, MARGIN, 16.0, REFERENCE_COLOUR, "reference plugins");
    svg += &text(LABEL_WIDTH + COLUMN_WIDTH, MARGIN, "median time; shorter is better");
    Ok(svg)
}

/// Returns the line above a group, with the titles of the group and of the columns.
fn draw_titles(top: usize, group: &str) -> String {
    let length = LABEL_WIDTH + COLUMNS.len() * COLUMN_WIDTH - 2 * MARGIN;
    let mut svg = format!("<path d=\"M{MARGIN},{top} h{length}\" stroke=\"#d1d9e0\"/>\n");
    let title = |left, title| text(left, top + 10, &format!(r#"<tspan font-weight="bold">{title}</tspan>"#));
    svg += &title(MARGIN, group);
    for (column, (_, column_title)) in COLUMNS.into_iter().enumerate() {
        svg += &title(LABEL_WIDTH + column * COLUMN_WIDTH, column_title);
    }
    svg
}

/// Returns a bar with a label after its end.
fn bar(left: usize, top: usize, length: f64, colour: &str, label: &str) -> String {
    let height = BAR_HEIGHT - 2;
    let rectangle = format!(r#"<rect x="{left}" y="{top}" width="{length:.1}" height="{height}" fill="{colour}"/>"#);
    let label = format!(r#"<tspan dx="{:.1}">{label}</tspan>"#, length + 6.0);
    rectangle + &text(left, top, &label)
}

/// Returns a line of text that is as high as a bar.
fn text(left: usize, top: usize, content: &str) -> String {
    let baseline = top + 12;
    format!("<text x=\"{left}\" y=\"{baseline}\">{content}</text>\n")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::statistics::Sample;

    /// Returns rows for all cases of the benchmark, in which cnm takes 5 ms and the reference plugins 100 ms.
    fn rows() -> Vec<Row> {
        let mut rows = Vec::new();
        for case in cases::all(1) {
            for (what, _) in COLUMNS {
                for (implementation, time) in [(Implementation::Ours, 5), (Implementation::Reference, 100)] {
                    let sample = Sample::sequential(vec![Duration::from_millis(time)]);
                    rows.push(Row { case: case.name.clone(), what, implementation, sample });
                }
            }
        }
        rows
    }

    #[test]
    fn the_bars_are_as_long_as_the_times() {
        let svg = draw(&rows()).expect("the benchmark has the chart's cases");
        let pairs = all_cases().count() * COLUMNS.len();
        assert_eq!(svg.matches(r#"width="220.0""#).count(), pairs);
        assert_eq!(svg.matches(r#"width="11.0""#).count(), pairs);
        assert_eq!(svg.matches("5.0 ms, 20 times as fast").count(), pairs);
    }

    #[test]
    fn no_chart_is_drawn_without_the_reference_plugins() {
        let mut rows = rows();
        rows.retain(|row| row.implementation == Implementation::Ours);
        assert!(draw(&rows).unwrap_err().to_string().ends_with("for reference"));
    }
}
