//! An SVG figure of panels over one time axis. Faults are named at the top, and their bands run through all panels.

use super::escape;

/// Width in pixels, unless there are too many faults for it.
const WIDTH: f64 = 1000.0;
/// Pixels that the name of a fault needs.
const NAME_WIDTH: f64 = 18.0;
/// Pixels by which each character of a slanted name reaches up, and at most to the right.
const CHARACTER_RISE: f64 = 5.0;
/// Margins for the scales on the left, and for slanted names on the right and at the top.
const LEFT: f64 = 120.0;
const RIGHT: f64 = 70.0;
const TOP: f64 = 120.0;
/// Heights of a panel's title and of its time axis.
const TITLE: f64 = 24.0;
const AXIS: f64 = 30.0;
/// Least distance between two labels of the time axis.
const TICK_WIDTH: f64 = 60.0;
/// Height of a lane, and of the bars in it.
pub const LANE: f64 = 20.0;
const BAR: f64 = 16.0;

/// A fault. Times are microseconds since the run began.
pub struct Band {
    pub name: String,
    pub from: u64,
    pub to: u64,
}

pub struct Chart {
    svg: String,
    bands: Vec<Band>,
    /// Times of violations, with their rules.
    marks: Vec<(u64, &'static str)>,
    end: u64,
    width: f64,
    /// Top and height of the current panel.
    top: f64,
    height: f64,
}

impl Chart {
    pub fn new(end: u64, bands: Vec<Band>, marks: Vec<(u64, &'static str)>) -> Self {
        let width = WIDTH.max(LEFT + RIGHT + NAME_WIDTH * 1.5 * bands.len() as f64);
        let top = if bands.is_empty() && marks.is_empty() { 0.0 } else { TOP } - AXIS;
        let mut chart = Self { svg: String::new(), bands, marks, end: end.max(1), width, top, height: 0.0 };
        let names = chart.bands.iter().map(|band| (band.from.midpoint(band.to), "name", band.name.as_str()));
        let mut names: Vec<_> = names.chain(chart.marks.iter().map(|(at, rule)| (*at, "rule", *rule))).collect();
        names.sort_unstable();
        let (mut svg, mut x) = (String::new(), 0.0_f64);
        for (at, class, name) in names {
            x = chart.x(at).max(x + NAME_WIDTH);
            let place = format!("translate({x:.1} {:.0}) rotate(-50)", TOP - 4.0);
            svg.push_str(&format!("<text class=\"{class}\" transform=\"{place}\">{}</text>", escape(name)));
        }
        chart.svg = svg;
        chart
    }

    /// Begins a panel below the previous one. `legend` has the colour and the name of each series.
    pub fn panel(&mut self, title: &str, legend: &[(&str, &str)], height: f64) {
        (self.top, self.height) = (self.top + self.height + AXIS + TITLE, height);
        let (top, bottom) = (self.top, self.top + height);
        let mut svg = String::new();
        for Band { name, from, to } in &self.bands {
            let place = self.rectangle(*from, *to, top - TITLE, height + TITLE);
            svg.push_str(&format!("<rect class=\"band\" {place}><title>{}</title></rect>", escape(name)));
        }
        svg.push_str(&format!("<text class=\"title\" x=\"0\" y=\"{:.0}\">{}", top - 9.0, escape(title)));
        for (colour, name) in legend {
            let swatch = format!("<tspan class=\"area {colour}\" dx=\"18\">■</tspan>");
            svg.push_str(&format!("{swatch}<tspan font-weight=\"400\" dx=\"4\">{}</tspan>", escape(name)));
        }
        svg.push_str("</text>");
        svg.push_str(&line("axis", (LEFT, bottom), (self.x(self.end), bottom)));
        let step = tick_seconds(self.end / 1_000_000, (self.width - LEFT - RIGHT) / TICK_WIDTH);
        for second in (0..).map(|tick| tick * step).take_while(|second| second * 1_000_000 <= self.end) {
            let x = self.x(second * 1_000_000);
            svg.push_str(&line("axis", (x, bottom), (x, bottom + 4.0)));
            svg.push_str(&format!(
                "<text x=\"{x:.1}\" y=\"{:.0}\" text-anchor=\"middle\">{second} s</text>",
                bottom + 15.0
            ));
        }
        self.svg.push_str(&svg);
    }

    /// Labels a value of the panel. Values are fractions of its height, from the bottom.
    pub fn scale(&mut self, value: f64, label: &str) {
        let y = self.y(value);
        self.svg.push_str(&line("axis", (LEFT - 4.0, y), (self.x(self.end), y)));
        self.label(y + 4.0, label);
    }

    pub fn curve(&mut self, colour: &str, points: impl Iterator<Item = (u64, f64)>) {
        let points: Vec<_> = points.map(|(at, value)| format!("{:.1},{:.1}", self.x(at), self.y(value))).collect();
        self.svg.push_str(&format!("<polyline class=\"curve {colour}\" points=\"{}\"/>", points.join(" ")));
    }

    /// Fills the area between two times and two values.
    pub fn column(&mut self, colour: &str, (from, to): (u64, u64), (low, high): (f64, f64)) {
        let place = self.rectangle(from, to, self.y(high), self.y(low) - self.y(high));
        self.svg.push_str(&format!("<rect class=\"area {colour}\" {place}/>"));
    }

    /// Names a lane of the panel. Lanes count from the top.
    pub fn lane(&mut self, lane: usize, name: &str) {
        self.label(self.top + LANE * lane as f64 + 12.0, name);
    }

    /// Draws a bar in a lane, with `text` in it if that fits.
    pub fn bar(&mut self, lane: usize, colour: &str, (from, to): (u64, u64), text: &str) {
        let (y, text) = (self.top + LANE * lane as f64, escape(text));
        let place = self.rectangle(from, to, y, BAR);
        self.svg.push_str(&format!("<rect class=\"area {colour}\" {place}><title>{text}</title></rect>"));
        if !text.is_empty() && self.x(to) - self.x(from) >= 6.0 * text.len() as f64 + 4.0 {
            let x = self.x(from) + 3.0;
            self.svg.push_str(&format!("<text class=\"term\" x=\"{x:.1}\" y=\"{:.0}\">{text}</text>", y + 12.0));
        }
    }

    /// Draws a duration as a bar from 0, with `text` after it.
    pub fn span(&mut self, lane: usize, colour: &str, length: u64, text: &str) {
        self.bar(lane, colour, (0, length), "");
        let (x, y) = (self.x(length) + 5.0, self.top + LANE * lane as f64 + 12.0);
        self.svg.push_str(&format!("<text x=\"{x:.1}\" y=\"{y:.0}\">{}</text>", escape(text)));
    }

    /// The figure as HTML. It scrolls if it is wider than the page.
    pub fn finish(self, description: &str) -> String {
        let bottom = self.top + self.height;
        let mark = |(at, _): &(u64, &str)| line("mark", (self.x(*at), TOP), (self.x(*at), bottom));
        // The names of pairs of faults outgrow the margins.
        let longest = self.bands.iter().map(|band| band.name.chars().count()).max().unwrap_or(0);
        let overhang = (longest as f64 * CHARACTER_RISE - TOP).max(0.0);
        let (top, width) = (0.0 - overhang, self.width + overhang);
        format!(
            "<div class=\"wide\"><svg viewBox=\"0 {top:.0} {width:.0} {:.0}\" style=\"min-width: {:.0}px\" role=\"img\" aria-label=\"{}\">{}{}</svg></div>\n",
            bottom + AXIS + overhang,
            width * 0.85,
            escape(description),
            self.svg,
            self.marks.iter().map(mark).collect::<String>(),
        )
    }

    fn label(&mut self, y: f64, text: &str) {
        let (x, text) = (LEFT - 8.0, escape(text));
        self.svg.push_str(&format!("<text x=\"{x}\" y=\"{y:.0}\" text-anchor=\"end\">{text}</text>"));
    }

    fn rectangle(&self, from: u64, to: u64, y: f64, height: f64) -> String {
        let (x, width) = (self.x(from), (self.x(to) - self.x(from)).max(1.5));
        format!("x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"")
    }

    fn x(&self, at: u64) -> f64 {
        LEFT + (self.width - LEFT - RIGHT) * (at as f64 / self.end as f64).min(1.0)
    }

    fn y(&self, value: f64) -> f64 {
        self.top + self.height * (1.0 - value.clamp(0.0, 1.0))
    }
}

fn line(class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) -> String {
    format!("<line class=\"{class}\" x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"/>")
}

/// The smallest of 1, 2, 5, 10, 20 and so on that divides `seconds` into at most `ticks` parts.
fn tick_seconds(seconds: u64, ticks: f64) -> u64 {
    let mut steps = (0..12).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    steps.find(|step| seconds as f64 / *step as f64 <= ticks).unwrap_or(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_panel_has_a_time_axis_and_names_stay_text() {
        let band = Band { name: "<b>kill".into(), from: 20_000_000, to: 25_000_000 };
        let mut chart = Chart::new(180_000_000, vec![band], vec![(30_000_000, "lost")]);
        chart.panel("one", &[("blue", "a & b")], 50.0);
        chart.panel("two", &[], 50.0);
        let html = chart.finish("\"");
        assert_eq!([">0 s<", ">20 s<", ">180 s<", ">10 s<"].map(|tick| html.matches(tick).count()), [2, 2, 2, 0]);
        assert!(html.contains(">&lt;b&gt;kill</text>") && html.contains(">lost</text>") && html.contains("a &amp; b"));
        assert!(!html.contains("<b>") && html.contains("aria-label=\"&quot;\""));
    }

    #[test]
    fn the_figure_grows_for_long_names() {
        let html = |name: &str| Chart::new(9, vec![Band { name: name.into(), from: 1, to: 2 }], Vec::new()).finish("");
        assert!(html("kill-leader m0").contains("viewBox=\"0 0 1000 120\""));
        assert!(html("cut-follower+terminate-leader m0,m1").contains("viewBox=\"0 -55 1055 175\""));
    }
}
