//! Renders a run as a self-contained HTML page: a lane per node, messages as arrows, faults as bands, the
//! failed operation next to the expected result, and the trace of the visible time range.
//!
//! Does no I/O. The page embeds all its data and loads no external resources.

mod scene;

#[cfg(test)]
mod tests;

use crate::trace::{self, Line};
use mooseng_core::time::Instant;
use mooseng_sim_oracle::Violation;
use mooseng_sim_oracle::history::History;
use mooseng_sim_plan::{NodeName, Plan};
use scene::Scene;

const STYLE: &str = include_str!("timeline/page.css");
const SCRIPT: &str = include_str!("timeline/page.js");

/// The contents of a timeline page.
#[derive(Clone, Debug)]
pub(crate) struct Timeline {
    /// The command that replays this run.
    pub replay: String,
    pub plan: Plan,
    pub history: History,
    pub failure: Option<Violation>,
    /// Lanes from top to bottom.
    pub members: Vec<NodeName>,
    /// Sorted by simulated time.
    pub lines: Vec<Line>,
    pub end: Instant,
}

/// Escapes text for use in HTML elements and attributes.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            letter if letter.is_control() && letter != '\n' => escaped.push('\u{fffd}'),
            letter => escaped.push(letter),
        }
    }
    escaped
}

impl Timeline {
    pub(crate) fn html(&self) -> String {
        let scene = Scene::of(self);
        // Escape `<` so that the data cannot close the script element.
        let data = serde_json::to_string(&scene).expect("plain data is JSON").replace('<', "\\u003c");
        let title = escape(&format!("{}, seed {:#x}", self.plan.story, self.plan.seed));
        format!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>{title}</title>\
             <style>{STYLE}</style></head>\n<body>\n<header><h1>{title}</h1>{}\
             <p class=\"replay\"><code>{}</code></p></header>\n{}\n{}\n\
             <section><h2>In view</h2><p id=\"count\"></p><pre id=\"lines\"></pre></section>\n{}\n\
             <details><summary>The plan</summary><pre>{}</pre></details>\n\
             <script type=\"application/json\" id=\"scene\">{data}</script>\n<script>{SCRIPT}</script>\n\
             </body></html>\n",
            self.verdict(),
            escape(&self.replay),
            self.comparison(),
            CANVAS,
            self.operations(),
            escape(&self.plan.to_text()),
        )
    }

    fn verdict(&self) -> String {
        match &self.failure {
            None => "<p class=\"verdict good\">No violations.</p>".to_owned(),
            Some(failure) => format!(
                "<p class=\"verdict bad\"><b>{} {}</b> at {}: {}</p>",
                failure.promise,
                failure.oracle,
                failure.at,
                escape(&failure.what)
            ),
        }
    }

    /// Renders the failed operation next to the expected result.
    fn comparison(&self) -> String {
        let number = self.failure.as_ref().and_then(|failure| failure.operation);
        let expected = self.failure.as_ref().and_then(|failure| failure.expected.as_deref());
        let operation = number.and_then(|number| self.history.operations().get(number));
        if operation.is_none() && expected.is_none() {
            return String::new();
        }
        let input = operation.map_or("The observation that failed the check".to_owned(), |operation| {
            let called = format!("called at {}", operation.called);
            let ended = operation.ended().map_or(String::new(), |at| format!(", ended at {at}"));
            let input = trace::describe_input(&operation.input);
            format!("[{}] client-{}: {input} ({called}{ended})", operation.number, operation.client + 1)
        });
        let got = operation.map_or_else(
            || self.failure.as_ref().map_or(String::new(), |failure| failure.what.clone()),
            trace::describe_ending,
        );
        format!(
            "<section class=\"judgement\"><p>{}</p><div><div class=\"got\"><h3>Actual</h3><p>{}</p></div>\
             <div class=\"expected\"><h3>Expected</h3><p>{}</p></div></div></section>",
            escape(&input),
            escape(&got),
            escape(expected.unwrap_or("only that the guarantee holds")),
        )
    }

    fn operations(&self) -> String {
        let failed = self.failure.as_ref().and_then(|failure| failure.operation);
        let mut rows = String::new();
        for operation in self.history.operations() {
            let class = if failed == Some(operation.number) { " class=\"failed\"" } else { "" };
            rows.push_str(&format!(
                "<tr{class}><td>{}</td><td>client-{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td></tr>\n",
                operation.number,
                operation.client + 1,
                operation.called,
                operation.ended().map_or(String::new(), |at| at.to_string()),
                escape(&trace::describe_input(&operation.input)),
                escape(&trace::describe_ending(operation)),
            ));
        }
        format!(
            "<details><summary>All {} operations</summary><table><thead><tr><th>number</th><th>client</th>\
             <th>called</th><th>ended</th><th>request</th><th>reply</th></tr></thead>\n<tbody>{rows}</tbody></table>\
             </details>",
            self.history.operations().len()
        )
    }
}

const CANVAS: &str = "<section class=\"stage\"><div class=\"tools\">\
    <button id=\"whole\">whole run</button><button id=\"failure\">the failure</button>\
    <button id=\"closer\">zoom in</button><button id=\"wider\">zoom out</button>\
    <label><input type=\"checkbox\" id=\"messages\" checked> messages</label>\
    <span id=\"hint\">drag to move, wheel to zoom, hover for details</span></div>\
    <canvas id=\"canvas\"></canvas><div id=\"tip\"></div>\
    <p class=\"legend\"><i class=\"changed\"></i>changed<i class=\"read\"></i>read\
    <i class=\"file\"></i>file operation\
    <i class=\"refused\"></i>refused<i class=\"unknown\"></i>no reply<i class=\"failed\"></i>violation\
    <i class=\"leader\"></i>leader<i class=\"down\"></i>down<i class=\"paused\"></i>paused\
    <i class=\"fault\"></i>fault</p></section>";
