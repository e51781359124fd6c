//! Writes the elements of an SVG document, and tracks how large the document must be.

use super::boxes::{LINE_HEIGHT, PADDING, TextBox, text_width};

/// The image's CSS. The classes `host`, `local`, `container` and `network` are for boxes, `name` and `problem` for
/// text, and `member` and `working` for lines. `broken` marks a box or a line that has a problem.
const STYLE: &str = "text{font:12px monospace;fill:#1f2328}.name{font-weight:bold}.problem{fill:#b42318}\
    .host{fill:#f6f8fa;stroke:#59636e}.local{fill:#fff8c5;stroke-width:2}\
    .network{fill:#ddf4ff;stroke:#54aeff}.container{fill:#fff;stroke:#818b98}\
    path{fill:none}.member{stroke:#0969da}.working{stroke:#1a7f37;stroke-width:2}\
    .broken{stroke:#b42318;stroke-width:2}path.broken,line.broken{stroke-dasharray:6 4}";

/// A position in pixels, from the top left corner.
#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) x: usize,
    pub(super) y: usize,
}

/// A small box or line in the legend, with its CSS class.
pub(super) enum Sample {
    Box(&'static str),
    Line(&'static str),
}

impl Sample {
    /// The width of every sample, in pixels.
    pub(super) const WIDTH: usize = 26;
}

/// An SVG document that is being drawn. Later elements cover earlier ones.
#[derive(Default)]
pub(super) struct Canvas {
    elements: Vec<String>,
    /// The bottom right corner of all boxes and text.
    end: Point,
}

impl Canvas {
    /// Draws a box with its text. The box may be larger than the text needs.
    pub(super) fn text_box(&mut self, text_box: &TextBox<'_>, corner: Point, width: usize, height: usize) {
        let broken = if text_box.has_problem() { " broken" } else { "" };
        self.rectangle(&format!("{}{broken}", text_box.class), corner, width, height);
        for (index, (class, line)) in text_box.lines.iter().enumerate() {
            self.text(class, Point { x: corner.x + PADDING, y: corner.y + PADDING / 2 + index * LINE_HEIGHT }, line);
        }
    }

    /// Draws a line of text whose top left corner is at the point.
    pub(super) fn text(&mut self, class: &str, Point { x, y }: Point, text: &str) {
        let baseline = y + 12;
        let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        self.elements
            .push(format!(r#"<text class="{class}" x="{x}" y="{baseline}" xml:space="preserve">{escaped}</text>"#));
        self.grow_to(x + text_width(text), y + LINE_HEIGHT);
    }

    /// Draws a line. `commands` has the syntax of SVG's attribute `d`.
    pub(super) fn path(&mut self, class: &str, commands: &str) {
        self.elements.push(format!(r#"<path class="{class}" d="{commands}"/>"#));
    }

    /// Draws a sample that is as high as a line of text.
    pub(super) fn sample(&mut self, sample: &Sample, corner: Point) {
        match sample {
            Sample::Box(class) => self.rectangle(&format!("sample {class}"), corner, Sample::WIDTH, LINE_HEIGHT - 2),
            Sample::Line(class) => {
                let left = corner.x;
                let right = left + Sample::WIDTH;
                let y = corner.y + LINE_HEIGHT / 2;
                self.elements.push(format!(r#"<line class="{class}" x1="{left}" y1="{y}" x2="{right}" y2="{y}"/>"#));
            }
        }
    }

    /// Returns the lower edge of what has been drawn.
    pub(super) fn bottom(&self) -> usize {
        self.end.y
    }

    /// Returns the document. It has its own background, so that it can be read on light and dark pages.
    pub(super) fn into_document(self, margin: usize) -> String {
        let width = self.end.x + margin;
        let height = self.end.y + margin;
        let size = format!(r#"width="{width}" height="{height}""#);
        let body = self.elements.join("\n");
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" {size} viewBox=\"0 0 {width} {height}\">\n\
             <title>Container networks</title>\n<style>{STYLE}</style>\n\
             <rect {size} fill=\"#ffffff\"/>\n{body}\n</svg>\n"
        )
    }

    fn rectangle(&mut self, class: &str, Point { x, y }: Point, width: usize, height: usize) {
        self.elements
            .push(format!(r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}" rx="5"/>"#));
        self.grow_to(x + width, y + height);
    }

    fn grow_to(&mut self, x: usize, y: usize) {
        self.end = Point { x: self.end.x.max(x), y: self.end.y.max(y) };
    }
}
