//! Random runs of every scenario, the searches for canaries, and the regression corpus.
#![allow(clippy::disallowed_methods, reason = "variables select the seeds")]

mod canaries;
mod corpus;
mod swarm;
