//! `mooseng cluster top`: the busiest clients and servers, live.

use super::console::Consoles;
use super::failure::{CliError, Result};
use super::output::{escaped, human_size, or_dash, print_json, print_line, table};
use super::process::run_until_signal;
use clap::Args;
use futures::future::select;
use mooseng_admin::context::Admin;
use mooseng_console::{Load, Question, Top, TopRow};
use ratatui::Frame;
use ratatui::crossterm::event::{self, Event, KeyCode};
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::Layout;
use ratatui::style::{Color, Stylize};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Block, RenderDirection, Sparkline};

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

const REFRESH_PAUSE: Duration = Duration::from_secs(1);
const KEY_PAUSE: Duration = Duration::from_millis(50);
const HISTORY_MAX: usize = 200;

/// Watch the busiest clients and servers; q ends it
#[derive(Args)]
pub(super) struct TopOptions {
    /// Print the tables once, as into a pipe
    #[arg(long)]
    once: bool,
    /// Print JSON, once
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(admin: &Admin, options: TopOptions) -> Result<()> {
    let mut consoles = Consoles::find(admin).await?;
    let top: Top = consoles.ask(Question::Top).await?;
    if options.json {
        return print_json(&top);
    }
    if options.once || !io::stdout().is_terminal() {
        let tables = tables(&top).map(|lines| lines.join("\n")).join("\n\n");
        return print_line(format_args!("{}\n{}\n\n{tables}", verdict(&top), totals(&top.load).join(", ")));
    }
    let live = async { select(pin!(watch(consoles, top)), pin!(wait_for_quit())).await.factor_first().0 };
    let result = run_until_signal(live).await;
    let _ = ratatui::try_restore();
    result
}

/// In raw mode, Ctrl-C arrives as a key.
async fn wait_for_quit() -> io::Result<()> {
    loop {
        while event::poll(Duration::ZERO)? {
            if let Event::Key(key) = event::read()?
                && matches!(key.code, KeyCode::Char('q' | 'c') | KeyCode::Esc)
            {
                return Ok(());
            }
        }
        sleep(KEY_PAUSE).await;
    }
}

async fn watch(mut consoles: Consoles, mut top: Top) -> io::Result<()> {
    let mut terminal = ratatui::try_init()?;
    let mut history = VecDeque::new();
    loop {
        history.truncate(HISTORY_MAX);
        history.push_front(top.load);
        terminal.draw(|frame| draw(frame, &top, &history))?;
        sleep(REFRESH_PAUSE).await;
        let unknown = |error: CliError| Top {
            health: "UNKNOWN".into(),
            reason: Some(error.to_string()),
            ..Top::default()
        };
        top = consoles.ask(Question::Top).await.unwrap_or_else(unknown);
    }
}

fn draw(frame: &mut Frame<'_>, top: &Top, history: &VecDeque<Load>) {
    let client_lines = (top.clients.len() as u16 + 2).min(frame.area().height / 3);
    let [title, charts, clients, servers] =
        Layout::vertical([Length(1), Length(6), Length(client_lines), Fill(1)]).areas(frame.area());
    let color = match top.health.as_str() {
        "HEALTHY" => Color::Cyan,
        "WARNING" => Color::Yellow,
        _ => Color::Red,
    };
    frame.render_widget(Line::from(verdict(top)).fg(color).bold(), title);
    let charts = Layout::horizontal([Fill(1); 3]).split(charts);
    for (index, title) in totals(&top.load).into_iter().enumerate() {
        let values = history.iter().map(|load| {
            [load.operations_per_second, load.read_bytes_per_second, load.written_bytes_per_second][index]
                as u64
        });
        let chart = Sparkline::default().data(values).direction(RenderDirection::RightToLeft);
        let color = [Color::Cyan, Color::Blue, Color::Magenta][index];
        frame.render_widget(chart.block(Block::bordered().title(title)).fg(color), charts[index]);
    }
    for (lines, area) in tables(top).into_iter().zip([clients, servers]) {
        let mut text = Text::from_iter(lines);
        text.lines[0] = text.lines[0].clone().reversed();
        frame.render_widget(text, area);
    }
}

fn verdict(top: &Top) -> String {
    escaped(&top.reason.as_ref().map_or(top.health.clone(), |reason| format!("{}: {reason}", top.health)))
}

fn totals(load: &Load) -> [String; 3] {
    [
        format!("{:.0} ops/s", load.operations_per_second),
        format!("read {}/s", human_size(load.read_bytes_per_second as u64)),
        format!("write {}/s", human_size(load.written_bytes_per_second as u64)),
    ]
}

fn row(TopRow { name, detail, load }: &TopRow) -> [String; 8] {
    [
        name.clone(),
        or_dash(load.map(|load| format!("{:.0}", load.operations_per_second))),
        or_dash(load.map(|load| human_size(load.read_bytes_per_second as u64))),
        or_dash(load.map(|load| human_size(load.written_bytes_per_second as u64))),
        or_dash(load.and_then(|load| load.p99_seconds).map(|seconds| format!("{:.1} ms", seconds * 1e3))),
        or_dash(load.map(|load| format!("{:.0} %", load.cores * 100.0))),
        or_dash(load.map(|load| human_size(load.memory_bytes as u64))),
        detail.clone(),
    ]
}

fn tables(top: &Top) -> [Vec<String>; 2] {
    [("SESSION", "MOUNT", &top.clients), ("SERVER", "STATE", &top.servers)].map(|(name, detail, rows)| {
        table([name, "OPS/S", "READ/S", "WRITE/S", "P99", "CPU", "MEMORY", detail], rows.iter().map(row))
    })
}
