//! The metalogger: copies the logs of all groups into an archive, takes restore points, and derives events.

mod announce;
pub mod archive;
mod archiver;
pub mod audit;
mod clock;
mod config;
mod context;
pub mod events;
pub mod feed;
mod fetch;
pub mod points;
pub mod replay;
pub mod restore;
mod run;
pub mod verify;
pub mod watch;

pub use config::Config;
pub use context::{Context, Status};
pub use run::{StartError, run};
