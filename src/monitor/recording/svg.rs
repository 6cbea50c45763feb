//! A timeline as a picture.

use core::fmt::Write;
use core::mem;
use core::time::Duration;
use std::collections::HashMap;

use crate::monitor::recording::log::{EXPIRED, RELEASED};
use crate::monitor::recording::timeline::{Lane, Span, Timeline, passed};

/// The width of the picture. It scales.
const WIDTH: f64 = 860.0;
/// The space at the right, for the label of something that happened at the end.
const MARGIN: f64 = 16.0;
/// The width of a character: most text is a little narrower.
const CHARACTER: f64 = 6.6;
/// Of the name of a resource, so many characters are shown.
const NAME: usize = 24;
/// Where the first lane begins.
const TOP: f64 = 34.0;
const LEASE: f64 = 26.0;
const WAIT: f64 = 16.0;
/// The height of a line of labels below the leases.
const LABELS: f64 = 18.0;

/// Each colour stands for a holder: that of a lease in light, and in dark. The text on it is black or white.
const HOLDERS: [(&str, &str); 8] = [
    ("#9ec5fe", "#1f5fa8"),
    ("#ffd479", "#8a5a00"),
    ("#a6e3a1", "#2b6e35"),
    ("#e0b3f5", "#7a3b99"),
    ("#8fe0dc", "#14706c"),
    ("#f9b8a4", "#9a452b"),
    ("#c9cdf7", "#4c55a8"),
    ("#d9d2b0", "#6b6233"),
];

const LIGHT: &str = "
.lh{font:12px system-ui,-apple-system,'Segoe UI',Helvetica,Arial,sans-serif}
.lh-back{fill:#ffffff}.lh-ink{fill:#1f2328}.lh-faint{fill:#59636e}.lh-bad{fill:#c21d2a}
.lh-line{stroke:#d8dee4}.lh-wait{stroke:#59636e;stroke-dasharray:3 3}.lh-cross{stroke:#c21d2a;stroke-width:2.5}
.lh-hatch{stroke:#1f2328;stroke-opacity:.45}.lh-over{paint-order:stroke;stroke:#ffffff;stroke-width:5px}
";
const DARK: &str = "
.lh-back{fill:#0d1117}.lh-ink{fill:#f0f6fc}.lh-faint{fill:#9198a1}.lh-bad{fill:#ff8078}
.lh-line{stroke:#30363d}.lh-wait{stroke:#9198a1}.lh-cross{stroke:#ff8078}
.lh-hatch{stroke:#f0f6fc}.lh-over{stroke:#0d1117}
";
const HATCH: &str = "<defs><pattern id=\"lh-hatch\" width=\"6\" height=\"6\" patternUnits=\"userSpaceOnUse\" \
    patternTransform=\"rotate(45)\"><line class=\"lh-hatch\" y2=\"6\" stroke-width=\"3\"/></pattern></defs>";

/// Writes a timeline as a picture, with colours for light and dark pages.
#[inline]
pub(crate) fn write(timeline: &Timeline) -> String {
    let names = timeline.lanes.iter().map(|lane| lane.name.chars().count());
    let left = 26.0 + CHARACTER * names.max().unwrap_or(0).min(NAME) as f64;
    let scale = (WIDTH - MARGIN - left) / timeline.length.as_secs_f64().max(1e-6);
    let mut picture = Picture { svg: String::new(), left, scale, colours: HashMap::new(), y: TOP };
    timeline.lanes.iter().for_each(|lane| picture.lane(lane));
    // The lines of the times are behind the leases, but how long they are is known only now.
    let lanes = mem::take(&mut picture.svg);
    picture.axis(timeline, picture.y - 6.0);
    picture.svg.push_str(&lanes);
    picture.legend(timeline);
    let (height, began) = (picture.y, timeline.clock(Duration::ZERO));
    let colours = |of: fn(&(&'static str, &'static str)) -> &'static str| -> String {
        let colours = HOLDERS.iter().map(of).enumerate();
        colours.map(|(at, colour)| format!(".lh-{at}{{fill:{colour}}}")).collect()
    };
    let (light, dark) = (colours(|it| it.0), colours(|it| it.1));
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" class=\"lh\" role=\"img\">\n\
         <title>Leases from {began}</title>\n\
         <style>{LIGHT}{light}\n@media(prefers-color-scheme:dark){{{DARK}{dark}}}</style>\n\
         {HATCH}\n<rect class=\"lh-back\" width=\"{WIDTH}\" height=\"{height}\" rx=\"6\"/>\n{}</svg>\n",
        picture.svg,
    )
}

/// Where a text begins, is centred, or ends.
#[derive(Clone, Copy)]
enum Anchor {
    Start,
    Middle,
}

struct Picture {
    svg: String,
    /// Where the time begins.
    left: f64,
    /// The width of a second.
    scale: f64,
    /// By holder.
    colours: HashMap<String, usize>,
    /// Where the next lane begins.
    y: f64,
}

impl Picture {
    fn x(&self, at: Duration) -> f64 {
        self.left + at.as_secs_f64() * self.scale
    }

    fn add(&mut self, element: core::fmt::Arguments<'_>) {
        self.svg.write_fmt(element).expect("writing to a string does not fail");
        self.svg.push('\n');
    }

    /// Writes a text, which stays within the picture.
    #[inline]
    fn text(&mut self, class: &str, anchor: Anchor, (x, y): (f64, f64), text: &str) {
        let half = text_width(text) / 2.0;
        let (x, anchor) = match anchor {
            Anchor::Start => (x, "start"),
            Anchor::Middle => (x.min(WIDTH - 6.0 - half).max(6.0 + half), "middle"),
        };
        let text = escaped(text);
        self.add(format_args!(
            "<text class=\"{class}\" text-anchor=\"{anchor}\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>"
        ));
    }

    /// Returns the colour of a holder. The first eight differ.
    #[inline]
    fn colour(&mut self, holder: &str) -> usize {
        let next = self.colours.len() % HOLDERS.len();
        *self.colours.entry(holder.to_owned()).or_insert(next)
    }

    /// Draws what happened to a resource: its leases with their labels, and the requests that waited.
    #[inline]
    fn lane(&mut self, lane: &Lane) {
        let y = self.y;
        self.text("lh-ink", Anchor::Start, (12.0, y + 17.0), &shortened(&lane.name, NAME));
        for row in &lane.leases {
            row.iter().for_each(|lease| self.lease(lease, self.y));
            self.y += LEASE;
        }
        lane.refusals.iter().for_each(|refusal| self.cross(self.x(refusal.at), y + LEASE / 2.0));
        self.labels(lane);
        for row in &lane.waits {
            row.iter().for_each(|wait| self.wait(wait));
            self.y += WAIT;
        }
        self.y += 12.0;
    }

    #[inline]
    fn lease(&mut self, lease: &Span, y: f64) {
        let (from, until) = (self.x(lease.from), self.x(lease.until));
        let (width, colour) = ((until - from).max(1.0), self.colour(&lease.holder));
        let (length, end) = (passed(lease.until - lease.from), lease.end.unwrap_or("goes on"));
        let title = escaped(&format!("{}: {length}, {end}", lease.holder));
        self.add(format_args!(
            "<g><title>{title}</title><rect class=\"lh-{colour}\" x=\"{from:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" \
             height=\"{LEASE}\" rx=\"3\"/>"
        ));
        let mut room = width;
        if lease.end == Some(EXPIRED) {
            // From the last renewal on the work was late.
            let quiet = self.x(lease.renewed.clamp(lease.from, lease.until));
            self.add(format_args!(
                "<rect fill=\"url(#lh-hatch)\" x=\"{quiet:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{LEASE}\"/>",
                until - quiet
            ));
            room = (quiet - from).max(width / 2.0);
        }
        if text_width(&lease.holder) + 8.0 <= room {
            self.text("lh-ink", Anchor::Start, (from + 6.0, y + 17.0), &lease.holder);
        }
        self.svg.push_str("</g>\n");
    }

    /// Draws the sign of a refused write.
    fn cross(&mut self, x: f64, y: f64) {
        self.add(format_args!(
            "<g transform=\"translate({x:.1} {y:.1})\"><circle class=\"lh-back\" r=\"10\"/>\
             <path class=\"lh-cross\" d=\"M-5-5L5 5M-5 5L5-5\"/></g>"
        ));
    }

    /// Says which leases were lost, and which writes were refused. A label for which there is no room is left out.
    #[inline]
    fn labels(&mut self, lane: &Lane) {
        let lost = lane
            .leases
            .iter()
            .flatten()
            .filter(|lease| lease.end.is_some_and(|end| end != RELEASED));
        let lost = lost.map(|lease| (lease.until, lease.end.unwrap_or_default().to_owned()));
        let refusals = lane.refusals.iter();
        let refused = refusals.map(|it| (it.at, format!("write refused: {}", it.holder)));
        let mut labels: Vec<_> = lost.chain(refused).collect();
        labels.sort();
        let mut free = 0.0;
        for (at, label) in &labels {
            let (x, half) = (self.x(*at), text_width(label) / 2.0);
            if x - half >= free {
                self.text("lh-bad lh-over", Anchor::Middle, (x, self.y + 14.0), label);
                free = x + half + 6.0;
            }
        }
        if !labels.is_empty() {
            self.y += LABELS;
        }
    }

    #[inline]
    fn wait(&mut self, wait: &Span) {
        let (from, until, y) = (self.x(wait.from), self.x(wait.until), self.y + 8.0);
        self.add(format_args!("<path class=\"lh-wait\" d=\"M{from:.1} {y:.1}H{until:.1}\"/>"));
        let label = format!("{} waits", wait.holder);
        if text_width(&label) + 12.0 <= until - from {
            let at = ((from + until) / 2.0, y + 4.0);
            self.text("lh-faint lh-over", Anchor::Middle, at, &label);
        }
    }

    /// Explains the signs that are in the picture.
    #[inline]
    fn legend(&mut self, timeline: &Timeline) {
        let mut leases = timeline.lanes.iter().flat_map(|lane| &lane.leases).flatten();
        let mut notes = vec![format!("from {}", timeline.clock(Duration::ZERO))];
        if leases.any(|lease| lease.end == Some(EXPIRED)) {
            notes.push("hatched: the holder did not renew its lease".to_owned());
        }
        if timeline.dropped > 0 {
            notes.push(format!("{} older entries were dropped", timeline.dropped));
        }
        self.text("lh-faint", Anchor::Start, (self.left, self.y + 8.0), &notes.join("  ·  "));
        self.y += 20.0;
    }

    /// Draws the times, with lines down to `bottom`.
    #[inline]
    fn axis(&mut self, timeline: &Timeline, bottom: f64) {
        for (at, label) in timeline.ticks() {
            let x = self.x(at);
            self.add(format_args!("<path class=\"lh-line\" d=\"M{x:.1} 26V{bottom:.1}\"/>"));
            self.text("lh-faint", Anchor::Middle, (x, 18.0), &label);
        }
    }
}

fn text_width(text: &str) -> f64 {
    text.chars().count() as f64 * CHARACTER
}

#[inline]
fn shortened(text: &str, most: usize) -> String {
    if text.chars().count() <= most {
        return text.to_owned();
    }
    text.chars().take(most - 1).chain(['…']).collect()
}

/// Returns a text for XML, which allows neither control characters nor these two others.
#[inline]
fn escaped(text: &str) -> String {
    let clean = text.replace(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'), " ");
    clean.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
