//! Plots of the last hour. The lines are SVG that stretches to any width, and the labels are HTML, so they keep their size.

use maud::{Markup, html};
use raftmq_api::text::format_rate;
use raftmq_api::time::format_duration;

const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 100.0;
/// The time axis is the shortest of these that has all samples.
const SPANS_MS: [i64; 4] = [300_000, 600_000, 1_800_000, 3_600_000];

pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// Pairs of a time and a value, oldest first.
    pub(crate) points: Vec<(i64, f64)>,
}

/// Returns the smallest of 2, 4, 6, 8 and 10 times a power of ten that is at least `value`, so that its half is round too.
fn axis_end(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0, 10.0]
        .into_iter()
        .map(|factor| factor * power)
        .find(|end| *end >= value.max(2.0))
        .unwrap_or(value)
}

pub(crate) fn plot(title: &str, series: &[Series]) -> Markup {
    let points = || series.iter().flat_map(|series| &series.points);
    let (first_ms, end_ms) =
        points().fold((i64::MAX, 0), |(first, end), (time_ms, _)| (first.min(*time_ms), end.max(*time_ms)));
    let span_ms = SPANS_MS.into_iter().find(|span_ms| end_ms - span_ms <= first_ms).unwrap_or(SPANS_MS[3]);
    let top = axis_end(points().map(|(_, value)| *value).fold(0.0, f64::max));
    let line = |series: &Series| {
        let visible = series.points.iter().filter(|(time_ms, _)| end_ms - time_ms <= span_ms);
        let point = |(time_ms, value): &(i64, f64)| {
            format!(
                "{:.1},{:.1}",
                WIDTH * (1.0 - (end_ms - time_ms) as f64 / span_ms as f64),
                HEIGHT * (1.0 - value / top)
            )
        };
        // A line needs two points, so a single sample is drawn twice, as a dot.
        let twice = series.points.iter().filter(|_| series.points.len() == 1);
        visible.chain(twice).map(point).collect::<Vec<_>>().join(" ")
    };
    let describe = |series: &Series| {
        let (highest, last) =
            series.points.iter().fold((0.0, 0.0), |(highest, _), (_, value)| (value.max(highest), *value));
        format!("{}: now {}, at most {}.", series.name, format_rate(last), format_rate(highest))
    };
    let span = format_duration(span_ms.unsigned_abs());
    let description = format!(
        "{title} over the last {span}. {}",
        series.iter().map(describe).collect::<Vec<_>>().join(" ")
    );
    html! {
        figure.plot {
            figcaption {
                span { (title) }
                @if series.len() > 1 { @for (at, series) in series.iter().enumerate() { span class={ "legend series" (at) } { (series.name) } } }
            }
            div.y aria-hidden="true" { @for value in [top, top / 2.0, 0.0] { span { (raftmq_api::text::format_number(value as u64)) } } }
            svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(description) {
                path.grid d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) "M0 " (HEIGHT) "H" (WIDTH) } {}
                @for (at, series) in series.iter().enumerate().rev() { polyline class={ "series" (at) } points=(line(series)) {} }
            }
            div.x aria-hidden="true" { span { (span) " ago" } span { "now" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_span_the_axes_and_an_empty_plot_renders() {
        assert_eq!([0.0, 2.1, 10.0, 11.0, 850.0].map(axis_end), [2.0, 4.0, 10.0, 20.0, 1000.0]);
        let drawn = plot(
            "Lag",
            &[Series { name: "Lag", points: vec![(400_000, 0.0), (700_000, 20.0), (1_000_000, 10.0)] }],
        )
        .into_string();
        assert!(drawn.contains(r#"points="0.0,100.0 500.0,0.0 1000.0,50.0""#), "{drawn}");
        assert!(drawn.contains("Lag over the last 10m. Lag: now 10, at most 20."), "{drawn}");
        assert!(
            plot("Lag", &[Series { name: "Lag", points: Vec::new() }]).into_string().contains(r#"points="""#)
        );
    }
}
