//! The web console. It receives the reports of all processes, keeps their history, and serves pages and a REST API.
//! No server or mount waits for it.

mod cluster;
mod console;
mod error;
mod forecast;
mod otlp;
mod processes;
mod recorder;
mod records;
mod routes;
mod service;
mod sign_in;
mod store;
mod tree;
mod usage;
mod views;

pub use console::{Console, ConsoleConfig};
pub use error::ConsoleError;
pub use forecast::{Capacity, CapacityPlan, Kept, PoolForecast, Spared};
pub use otlp::Collector;
pub use records::{Event, EventFilter, Trace, TraceFilter};
pub use routes::openapi::description;
pub use service::{Question, Top, TopRow};
pub use store::Store;
pub use usage::Load;
