//! `skep top`: what the tasks use, once or live.

use std::io::{Write as _, stdin, stdout};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGWINCH};

use skep_base::sys::order::Order as _;
use skep_base::sys::ready::{self, Interest};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::size::binary_size;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::terminal::{self, RawMode};
use skep_deploy::command::ui::{Text, fitting};
use skep_transport::client::{Figures, UsageReport, UsageSampler};

#[derive(Clone, Debug, Args)]
pub struct TopArgs {
    /// Print one table and end, as in a pipe or with --json
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    view: View,
    /// Show only the tasks of these services
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

#[derive(Clone, Copy, Debug, Args)]
struct View {
    /// What a row is
    #[arg(long, value_name = "ROW", default_value = "task", ignore_case = true)]
    by: By,
    /// The order of the rows
    #[arg(long, value_name = "COLUMN", default_value = "cpu", ignore_case = true)]
    sort: Sort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum By {
    Task,
    Service,
    Node,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sort {
    Cpu,
    Memory,
    Restarts,
    Name,
}

pub fn run(context: &mut CommandContext, args: &TopArgs) -> Ended {
    let mut sampler = UsageSampler::default();
    let mut sample = |context: &mut CommandContext| {
        let timeouts = (context.timeout, if context.is_limited { context.timeout } else { NODE_PATIENCE });
        sampler.sample(&mut context.client, &args.services, context.stale, timeouts).map_err(Failure::from)
    };
    let began = monotonic();
    let first = sample(context);
    let first = first.map_err(|failure| failure.while_attempting(|| "cannot read what the tasks use".to_owned()))?;
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if context.ui.shows_progress(args.once) && terminal::is_interactive() && !is_dumb {
        return live(args.view, first, || sample(context));
    }
    let report = if first.tasks.is_empty() {
        first
    } else {
        std::thread::sleep((began + FIRST_INTERVAL).since(monotonic()));
        sample(context)?
    };
    for text in silences(&report) {
        context.ui.warn(&text);
    }
    context.ui.report(&rows(&report, args.view).into_iter().map(|(row, _)| row).collect(), text(&report, args.view))?;
    DONE
}

/// Redraws the screen until a key or a signal ends it. A manager that does not answer is waited for.
fn live(mut view: View, first: UsageReport, mut sample: impl FnMut() -> Result<UsageReport, Failure>) -> Ended {
    let is_stopped = Arc::new(AtomicBool::new(false));
    let watch = || {
        let (woken, waker) = UnixStream::pair()?;
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, is_stopped.clone())?;
        }
        for signal in [SIGINT, SIGTERM, SIGHUP, SIGWINCH] {
            signal_hook::low_level::pipe::register(signal, waker.try_clone()?)?;
        }
        woken.set_nonblocking(true).map(|()| woken)
    };
    let woken =
        watch().map_err(|error: std::io::Error| Failure::internal(format!("cannot handle signals: {error}")))?;
    let _raw_mode = RawMode::enter();
    draw(ENTER_SCREEN);
    let mut report = Ok(first);
    let mut due = monotonic() + FIRST_INTERVAL;
    while !is_stopped.load(Relaxed) {
        draw(&screen(&report, view));
        match wait(&woken, due) {
            Some(b'q' | CTRL_C | CTRL_D) => break,
            Some(key) => view.press(key),
            None if monotonic() >= due => {
                report = sample();
                due = monotonic() + INTERVAL;
            }
            None => {}
        }
    }
    draw(LEAVE_SCREEN);
    DONE
}

/// The key that was pressed before `due`, if one was. A terminal that is gone counts as Ctrl-D.
fn wait(woken: &UnixStream, due: Instant) -> Option<u8> {
    let input = stdin();
    let mut key = [CTRL_D];
    let timeout = due.since(monotonic());
    let [has_key, _] = ready::wait([input.as_fd(), woken.as_fd()], Interest::Read, Some(timeout)).ok()?;
    let _ = rustix::io::read(woken, &mut [0; 64]);
    has_key.then(|| rustix::io::read(&input, &mut key).map_or(CTRL_D, |_| key[0]))
}

impl View {
    const fn press(&mut self, key: u8) {
        match key {
            b'c' => self.sort = Sort::Cpu,
            b'm' => self.sort = Sort::Memory,
            b'r' => self.sort = Sort::Restarts,
            b'a' => self.sort = Sort::Name,
            b't' => self.by = By::Task,
            b's' => self.by = By::Service,
            b'n' => self.by = By::Node,
            _ => {}
        }
    }
}

fn screen(report: &Result<UsageReport, Failure>, view: View) -> String {
    let size = terminal::size();
    let mut lines = vec![KEYS.to_owned()];
    match report {
        Ok(report) => {
            let silent: Vec<_> = silences(report).collect();
            lines.extend(silent.iter().take(SHOWN_SILENCES).cloned());
            lines.extend(
                silent.len().checked_sub(SHOWN_SILENCES).filter(|it| *it > 0).map(|it| format!("and {it} more")),
            );
            lines.push(String::new());
            lines.extend(text(report, view).lines().map(str::to_owned));
        }
        Err(failure) => lines.push(format!("no figures: {}", failure.message)),
    }
    let room = usize::from(size.rows).max(2);
    if lines.len() > room {
        let hidden = lines.split_off(room - 1).len();
        lines.push(format!("and {hidden} more"));
    }
    let lines = Text::of(lines);
    let cut = lines.lines().map(|line| fitting(line, usize::from(size.columns) - 1));
    format!("\x1b[H{}\x1b[J", cut.collect::<Vec<_>>().join("\x1b[K\r\n"))
}

fn draw(text: &str) {
    // A terminal that is gone ends the wait for a key.
    let _ = stdout().write_all(text.as_bytes()).and_then(|()| stdout().flush());
}

fn silences(report: &UsageReport) -> impl Iterator<Item = String> {
    report.silent.iter().map(|(node, why)| format!("no figures from node {node}: {why}"))
}

/// Each row as JSON, with its figures, in the order of the view.
fn rows(report: &UsageReport, view: View) -> Vec<(Value, Figures)> {
    let group = |key: &'static str, sums: std::collections::BTreeMap<_, skep_transport::client::GroupFigures>| {
        sums.into_iter()
            .map(|(name, sum): (String, _)| {
                let mut row = json!(sum);
                row[key] = name.into();
                (row, sum.figures)
            })
            .collect::<Vec<_>>()
    };
    let mut rows = match view.by {
        By::Task => {
            let mut tasks: Vec<_> = report.tasks.iter().collect();
            // By length first, so that slot 10 follows slot 9.
            tasks.order_by_key(|task| (&task.service, task.name.len(), &task.name));
            tasks.into_iter().map(|task| (json!(task), task.figures.clone())).collect()
        }
        By::Service => group("service", report.sums(|task| &task.service)),
        By::Node => group("node", report.sums(|task| &task.node)),
    };
    rows.order_by_key(|(_, figures)| {
        std::cmp::Reverse(match view.sort {
            Sort::Cpu => figures.cpu_percent.map(|percent| (percent * 10.0) as u64),
            Sort::Memory => figures.memory_bytes,
            Sort::Restarts => Some(figures.restarts),
            Sort::Name => None,
        })
    });
    rows
}

fn text(report: &UsageReport, view: View) -> Text {
    let names: &[(&str, &str)] = match view.by {
        By::Task => &[("TASK", "name"), ("NODE", "node")],
        By::Service => &[("SERVICE", "service"), ("TASKS", "tasks")],
        By::Node => &[("NODE", "node"), ("TASKS", "tasks")],
    };
    let figures =
        [("CPU %", "cpu"), ("MEMORY", "memory"), ("LIMIT", "limit"), ("MEM %", "share"), ("RESTARTS", "restarts")];
    let shown = rows(report, view).into_iter().map(|(mut row, figures)| {
        let share = figures
            .memory_bytes
            .zip(figures.memory_limit_bytes)
            .map(|(used, limit)| used as f64 * 100.0 / limit as f64);
        row["cpu"] = figures.cpu_percent.map(|percent| format!("{percent:.1}")).into();
        row["memory"] = figures.memory_bytes.map(binary_size).into();
        row["limit"] = figures.memory_limit_bytes.map(binary_size).into();
        row["share"] = share.map(|percent| format!("{percent:.0}")).into();
        if let Some(unknown @ 1..) = row["unknown"].as_u64() {
            row["tasks"] = format!("{} ({unknown} unknown)", row["tasks"]).into();
        }
        row
    });
    Text::table(&[names, &figures].concat(), &shown.collect::<Vec<_>>())
}

const KEYS: &str = "rows: [t]ask [s]ervice [n]ode   sort: [c]pu [m]emory [r]estarts n[a]me   [q]uit";
/// The alternate screen, without a cursor.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const SHOWN_SILENCES: usize = 3;
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(2);
const NODE_PATIENCE: Duration = Duration::from_secs(2);
