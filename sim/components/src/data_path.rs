//! The path of file data: a client's reads and writes of slices against modelled chunk servers, and a chunk server
//! against modelled clients, sources and leaders.

mod driver;
mod heartbeats;
mod leader;
mod peers;
mod reads;
mod rebuilds;
mod scrubs;
mod server;
mod slices;
mod source;
mod uploads;
mod writes;

use crate::Component;
use driver::machine;
use mooseng_sim_oracle::Promise;

pub(super) const ALL: &[Component] = &[
    Component { name: "slice-reads", promise: Promise(4), machine, play: reads::play },
    Component { name: "slice-writes", promise: Promise(3), machine, play: writes::play },
    Component { name: "chunk-uploads", promise: Promise(3), machine, play: uploads::play },
    Component { name: "chunk-rebuilds", promise: Promise(9), machine, play: rebuilds::play },
    Component { name: "chunk-heartbeats", promise: Promise(9), machine, play: heartbeats::play },
    Component { name: "chunk-scrubs", promise: Promise(9), machine, play: scrubs::play },
];
