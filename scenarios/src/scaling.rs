//! `cargo sim scaling`: creates per simulated second with 1 to 8 groups, as a table and as a picture.

use clap::{Args, value_parser};
use mooseng_sim_cluster::scaling::{Costs, Shape, Throughput, measure};
use serde::Serialize;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

const GROUPS: [u32; 4] = [1, 2, 4, 8];
/// So many cores that only the tasks of the groups limit three servers.
const CORES_AMPLE: u32 = 16;
/// The share of linear growth that MooseNG aims for.
const TARGET: f64 = 0.85;
const COLOURS: [&str; 4] = ["#cc79a7", "#0072b2", "#d55e00", "#009e73"];

#[derive(Args)]
pub struct ScalingArgs {
    /// Processor time for each log entry on each replica, in microseconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1_000))]
    entry_us: u32,
    /// Processor time for each message sent or received, and each write or sync, in microseconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(0..=1_000))]
    operation_us: u32,
    /// The cores of a small server.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=256))]
    cores: u32,
    /// The simulated milliseconds that each point measures.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..=10_000))]
    ms: u64,
    /// Write the curves to this file.
    #[arg(long)]
    pub svg: Option<PathBuf>,
    #[arg(long)]
    pub json: bool,
}

#[derive(Serialize)]
pub struct Scaling {
    costs: Costs,
    curves: Vec<Curve>,
}

#[derive(Serialize)]
struct Curve {
    name: String,
    points: Vec<Throughput>,
}

impl Curve {
    fn speedup(&self, point: &Throughput) -> f64 {
        point.creates_per_second / self.points[0].creates_per_second
    }
}

impl Scaling {
    pub fn measure(
        &ScalingArgs { entry_us, operation_us, cores, ms, .. }: &ScalingArgs,
    ) -> Result<Self, String> {
        let costs = Costs { entry_us, operation_us };
        let curve = |name, cores, servers: fn(u32) -> u32| {
            let shapes = GROUPS.into_iter().map(|groups| Shape { groups, servers: servers(groups), cores });
            let points = shapes.map(|shape| measure(shape, costs, Duration::from_millis(ms)));
            points.collect::<Result<_, _>>().map(|points| Curve { name, points })
        };
        let growing = |cores| {
            curve(format!("a server of {cores} cores for each group, at least 3"), cores, |groups| {
                groups.max(3)
            })
        };
        let curves = vec![
            curve(format!("3 servers of {CORES_AMPLE} cores"), CORES_AMPLE, |_| 3)?,
            curve(format!("3 servers of {cores} cores"), cores, |_| 3)?,
            growing(cores)?,
            growing(2 * cores)?,
        ];
        Ok(Self { costs, curves })
    }

    pub fn svg(&self) -> String {
        let place = |groups: u32, speedup: f64| (60.0 + f64::from(groups - 1) * 72.0, 360.0 - speedup * 40.0);
        let text = |(x, y): (f64, f64), colour: &str, text: &str| {
            format!(r#"<text x="{x:.0}" y="{y:.0}" fill="{colour}">{text}</text>"#)
        };
        let line = |points: &[(f64, f64)], colour: &str, style: &str| {
            let points: Vec<_> = points.iter().map(|(x, y)| format!("{x:.0},{y:.0}")).collect();
            format!(r#"<polyline points="{}" fill="none" stroke="{colour}" {style}/>"#, points.join(" "))
        };
        let mut parts = vec![
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="640" height="410" font-family="sans-serif" font-size="13">"#.to_owned(),
            r#"<rect width="640" height="410" fill="white"/>"#.to_owned(),
            text((60.0, 22.0), "black", "Creates per simulated second, relative to one group"),
            text((290.0, 400.0), "black", "groups"),
            text((70.0, 58.0), "gray", &format!("dashed: the target, {TARGET} of linear")),
        ];
        for speedup in [0.0, 2.0, 4.0, 6.0, 8.0] {
            parts.push(line(&[place(1, speedup), place(8, speedup)], "#ddd", ""));
            parts.push(text((40.0, place(1, speedup).1 + 4.0), "black", &speedup.to_string()));
        }
        parts.extend(
            GROUPS.map(|groups| text((place(groups, 0.0).0 - 4.0, 380.0), "black", &groups.to_string())),
        );
        parts.push(line(&[place(1, TARGET), place(8, 8.0 * TARGET)], "gray", r#"stroke-dasharray="5""#));
        for ((curve, colour), row) in self.curves.iter().zip(COLOURS).zip(1..) {
            let points: Vec<_> =
                curve.points.iter().map(|point| place(point.shape.groups, curve.speedup(point))).collect();
            parts.push(line(&points, colour, r#"stroke-width="2""#));
            parts.extend(
                points
                    .iter()
                    .map(|(x, y)| format!(r#"<circle cx="{x:.0}" cy="{y:.0}" r="3" fill="{colour}"/>"#)),
            );
            parts.push(text((70.0, 58.0 + 18.0 * f64::from(row)), colour, &curve.name));
        }
        parts.join("\n") + "\n</svg>\n"
    }
}

impl fmt::Display for Scaling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "groups  servers  creates/s  of linear  µs/create  busiest server")?;
        for curve in &self.curves {
            write!(f, "\n{}", curve.name)?;
            for point @ Throughput {
                shape: Shape { groups, servers, .. },
                creates_per_second: rate,
                us_per_create: us,
                ..
            } in &curve.points
            {
                let (linear, busy) =
                    (curve.speedup(point) / f64::from(*groups), point.utilisation_max * 100.0);
                write!(f, "\n{groups:6}  {servers:7}  {rate:9.0}  {linear:9.2}  {us:9.1}  {busy:12.0} %")?;
            }
        }
        Ok(())
    }
}
