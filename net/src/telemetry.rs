//! The reports that processes send to the consoles, and a console's own calls. [`mooseng_core::telemetry`] measures.

mod console;
mod report;
mod reporter;
mod slow_call;

pub use console::{announce_console, certify_console, create_sign_in, list_consoles, redeem_sign_in};
pub use report::ReportBuilder;
pub use reporter::{ProcessFacts, ReportSource, keep_reporting};
pub use slow_call::human_latency;
