//! What the command line and the console share: they ask all servers ([`survey`]), judge the replies ([`verdict`]),
//! and describe them in the same words.

pub mod buckets;
pub mod ca;
pub mod classes;
pub mod conflicts;
mod disk_replies;
pub mod disks;
pub mod groups;
pub mod history;
pub mod holders;
pub mod json;
pub mod keys;
pub mod local;
pub mod metaloggers;
pub mod owners;
mod part_counts;
pub mod paths;
pub mod pools;
pub mod rebalance;
pub mod regions;
pub mod stop;
pub mod survey;
pub mod tolerance;
pub mod trash;
pub mod verdict;
pub mod words;
