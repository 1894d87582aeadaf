//! Prints the results, as tables and histograms or as one JSON document.

use std::time::Duration;

use serde_json::{Value, json};

use super::{BenchPlan, Histogram, Measured, Work};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::{Text, Ui};

/// The width of a histogram's longest bar, in characters.
const BAR: u64 = 40;

/// Prints the results. `costs` holds each sampled manager's cost per operation.
pub fn report(plan: &BenchPlan, measured: &Measured, costs: Vec<Value>, ui: &Ui) -> Result<(), Failure> {
    let all = figures(&measured.operations(plan.work), measured.elapsed);
    let mut value = all;
    value["errors"] = measured.errors.into();
    value["clients"] = plan.clients.into();
    value["size"] = plan.size.into();
    value["rate"] = plan.rate.into();
    value["overwrite"] = plan.overwrite.len().into();
    value["elapsed_ms"] = json!(u64::try_from(measured.elapsed.as_millis()).unwrap_or(u64::MAX));
    if plan.work == Work::Mixed {
        value["write"] = figures(&measured.writes, measured.elapsed);
        value["read"] = figures(&measured.reads, measured.elapsed);
    }
    if plan.work == Work::Watch {
        value["unfiltered"] = plan.unfiltered.into();
        value["writers"] = plan.writers.into();
        value["one_in"] = plan.groups.into();
        value["write"] = figures(&measured.writes, measured.elapsed);
    }
    value["managers"] = json!(costs);

    let mut rows = Vec::new();
    let mut text = Text::new();
    let mut add = |name: &str, histogram: &Histogram| {
        let mut row = figures(histogram, measured.elapsed);
        row["what"] = name.into();
        rows.push(row);
        text.section(drawn(name, histogram));
    };
    match plan.work {
        Work::Write | Work::Remove => add("write", &measured.writes),
        Work::Read => add("read", &measured.reads),
        Work::Mixed => {
            add("write", &measured.writes);
            add("read", &measured.reads);
        }
        Work::Watch => {
            add("write", &measured.writes);
            add("delivery", &measured.deliveries);
        }
    }
    let columns = [
        ("", "what"),
        ("OPS", "ops"),
        ("OPS/S", "ops_per_s"),
        ("P50 US", "p50_us"),
        ("P90 US", "p90_us"),
        ("P99 US", "p99_us"),
        ("P99.9 US", "p999_us"),
        ("MAX US", "max_us"),
    ];
    text.section(Text::table(&columns, &rows));
    if !costs.is_empty() {
        let columns = [
            ("MANAGER", "node_id"),
            ("CPU US/OP", "cpu_us"),
            ("SYNCS/OP", "syncs"),
            ("SLEEPS/OP", "sleeps"),
            ("PREEMPTIONS/OP", "preemptions"),
            ("FRAMES/OP", "frames_sent"),
            ("SOCKET CALLS/OP", "socket_calls"),
            ("LOG BYTES/OP", "log_bytes"),
        ];
        text.append(&Text::table(&columns, &costs));
    }
    let rate = plan.rate.map_or(String::new(), |rate| format!(", {rate} a second requested"));
    text.line(format!(
        "{} clients{rate}, {} bytes, {} errors, {:.2} s",
        plan.clients,
        plan.size,
        measured.errors,
        measured.elapsed.as_secs_f64()
    ));
    ui.report(&value, text)
}

fn figures(histogram: &Histogram, elapsed: Duration) -> Value {
    let seconds = elapsed.as_secs_f64();
    let rate = if seconds > 0.0 { histogram.total() as f64 / seconds } else { 0.0 };
    let bars = histogram.bars().into_iter().map(|(below, count)| json!({ "below_us": below, "count": count }));
    json!({
        "histogram": bars.collect::<Value>(),
        "ops": histogram.total(),
        "ops_per_s": rate.round() as u64,
        "p50_us": histogram.quantile(0.5),
        "p90_us": histogram.quantile(0.9),
        "p99_us": histogram.quantile(0.99),
        "p999_us": histogram.quantile(0.999),
        "max_us": histogram.max(),
    })
}

/// Draws a histogram. Bar widths are rounded up, so that one slow operation among millions is still visible.
fn drawn(name: &str, histogram: &Histogram) -> Text {
    let bars = histogram.bars();
    let most = bars.iter().map(|(_, ops)| *ops).max().unwrap_or(1);
    let row = |(below, ops): (u64, u64)| json!({ "below": format!("< {below}"), "ops": ops, "bar": "#".repeat((ops * BAR).div_ceil(most) as usize) });
    let rows: Vec<_> = bars.into_iter().map(row).collect();
    Text::table(&[(&format!("{} US", name.to_uppercase()), "below"), ("OPS", "ops"), ("", "bar")], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_shows_its_one_outlier() {
        let mut histogram = Histogram::default();
        for value in [400; 1000].into_iter().chain([1000]) {
            histogram.record(value);
        }
        let expected = "\
WRITE US  OPS
< 512     1000  ########################################
< 768     0     -
< 1024    1     #
";
        assert_eq!(drawn("write", &histogram), expected);
    }
}
