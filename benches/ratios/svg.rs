//! Writes the SVG of a chart. A chart has its own white background, so that it reads on light and dark pages alike.

use std::fmt::{self, Display, Formatter};

pub(crate) const INK: &str = "#222";
pub(crate) const FAINT: &str = "#e6e6e6";
pub(crate) const BLUE: &str = "#1f6fb2";
pub(crate) const ORANGE: &str = "#e08a2e";

/// Pixels from the left and from the top.
pub(crate) type Point = (f64, f64);

/// The style of a text. Its position is the left end of its baseline, unless the style says otherwise.
#[derive(Clone, Copy)]
pub(crate) enum Text {
    Title,
    Bold,
    Plain,
    Note,
    Centred,
    RightAligned,
}

#[derive(Clone, Copy)]
pub(crate) enum Stroke {
    Thin,
    Thick,
    Dashed,
}

pub(crate) struct Svg {
    title: &'static str,
    size: Point,
    elements: Vec<String>,
}

impl Svg {
    /// `title` is for screen readers, and is not drawn.
    pub(crate) fn new(title: &'static str, size: Point) -> Self {
        Self { title, size, elements: Vec::new() }
    }

    pub(crate) fn text(&mut self, (x, y): Point, style: Text, text: &str) {
        let style = match style {
            Text::Title => r#" font-size="15" font-weight="bold""#,
            Text::Bold => r#" font-weight="bold""#,
            Text::Plain => "",
            Text::Note => r##" fill="#595959""##,
            Text::Centred => r#" text-anchor="middle""#,
            Text::RightAligned => r#" text-anchor="end""#,
        };
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        self.elements.push(format!(r#"<text x="{x:.1}" y="{y:.1}"{style}>{text}</text>"#));
    }

    pub(crate) fn line(&mut self, points: &[Point], colour: &str, stroke: Stroke) {
        let stroke = match stroke {
            Stroke::Thin => "",
            Stroke::Thick => r#" stroke-width="2.5""#,
            Stroke::Dashed => r#" stroke-width="1.5" stroke-dasharray="5 3""#,
        };
        let points = list(points);
        self.elements.push(format!(
            r#"<polyline points="{points}" fill="none" stroke="{colour}"{stroke}/>"#
        ));
    }

    pub(crate) fn polygon(&mut self, points: &[Point], colour: &str) {
        self.elements.push(format!(r#"<polygon points="{}" fill="{colour}"/>"#, list(points)));
    }

    pub(crate) fn dot(&mut self, (x, y): Point, colour: &str) {
        self.elements.push(format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{colour}"/>"#));
    }
}

fn list(points: &[Point]) -> String {
    Vec::from_iter(points.iter().map(|(x, y)| format!("{x:.1},{y:.1}"))).join(" ")
}

impl Display for Svg {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (width, height) = self.size;
        write!(f, r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" "#)?;
        writeln!(f, r#"font-family="sans-serif" font-size="12" fill="{INK}" role="img">"#)?;
        writeln!(f, "<title>{}</title>", self.title)?;
        writeln!(f, r#"<rect width="{width}" height="{height}" rx="8" fill="white"/>"#)?;
        for element in &self.elements {
            writeln!(f, "{element}")?;
        }
        writeln!(f, "</svg>")
    }
}
