//! The path of file data: a client's reads and writes of slices against modelled chunk servers, and a chunk server
//! against modelled clients, sources and leaders.

mod driver;
mod heartbeats;
mod leader;
mod peers;
mod reads;
mod rebuilds;
mod server;
mod slices;
mod source;
mod uploads;
mod writes;

use super::Component;
use crate::oracle::Promise;
use driver::machine;

pub(super) const ALL: &[Component] = &[
    Component {
        name: "slice-reads",
        promise: Promise(4),
        machine,
        play: reads::play,
        bugs: &[
            "read-retry-keeps-partial-replies",
            "received-leaves-indexed-from-rectangle",
            "channel-outlives-server-address",
            "damaged-range-rules-out-its-part",
            "outage-uses-up-corrupt-retries",
            "refresh-requests-pile-up",
        ],
    },
    Component { name: "slice-writes", promise: Promise(3), machine, play: writes::play, bugs: &[] },
    Component {
        name: "chunk-uploads",
        promise: Promise(3),
        machine,
        play: uploads::play,
        bugs: &["active-upload-expires", "cancelled-upload-leaves-its-file"],
    },
    Component {
        name: "chunk-rebuilds",
        promise: Promise(9),
        machine,
        play: rebuilds::play,
        bugs: &[
            "damaged-reply-excludes-source-for-good",
            "idle-time-buys-repair-rate",
            "repair-urgency-ignored",
            "evicted-rebuild-loses-its-protection",
        ],
    },
    Component {
        name: "chunk-heartbeats",
        promise: Promise(9),
        machine,
        play: heartbeats::play,
        bugs: &["revoked-count-survives-a-restore", "scrub-ends-at-a-transient-error"],
    },
];
