//! Contract tests that every [`Env`] implementation must pass. They use only the `Env` interface, including
//! its clock.
//!
//! A case panics if the contract is violated. An `alone` case is one future on one node. A `pair` case is two
//! futures, on two nodes or on the same one. Both get the address at which the first listens, and both must
//! finish. Instantiate the cases with [`contract_cases!`](crate::contract_cases):
//!
//! ```text
//! macro_rules! alone { ($name:ident, $case:path) => { #[test] fn $name() { run(|env| $case(env)) } } }
//! macro_rules! pair { ($name:ident, $listen:path, $dial:path) => { ... } }
//! mooseng_core::contract_cases!(alone, pair);
//! ```
//!
//! Each case starts with an empty data directory. The harness must stop cases that hang.

pub mod clock;
pub mod close;
pub mod disk;
pub mod extent;
pub mod flow;
pub mod frames;
pub mod identity;
pub mod names;
pub mod ports;
pub mod task;

use super::{Address, Body, Env, File, Frame, Listener, NetError, OpenMode, Received, sleep};
use crate::env::{FrameReceiver, FrameSender};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// Calls `$alone! { name, case }` or `$pair! { name, listening side, dialling side }` for each case.
#[macro_export]
macro_rules! contract_cases {
    ($alone:ident, $pair:ident) => {
        $crate::contract_cases! { @alone $alone,
            clock: time_is_monotonic, a_sleep_ends_at_its_deadline_or_later,
                a_deadline_that_has_passed_does_not_wait, sleeps_do_not_wait_for_each_other,
                a_dropped_sleep_is_cancelled, the_max_deadline_never_expires;
            disk: reads_return_written_data, a_read_is_short_only_where_the_file_ends,
                a_gap_reads_as_zeros, set_len_truncates_and_extends, handles_share_one_file,
                buffers_are_owned, concurrent_writes_do_not_interfere, a_large_write_is_complete,
                sync_succeeds, write_durably_behaves_like_write_at, write_filler_behaves_like_write_at,
                out_of_range_offsets_fail_cleanly, allocate_only_extends, punch_zeroes_only_its_range,
                free_space_is_at_most_total;
            names: open_modes_check_existence, missing_names_are_not_found, directories_nest,
                a_list_is_sorted, a_rename_replaces, a_rename_moves_between_directories,
                a_removed_file_stays_open, the_wrong_file_type_is_an_error,
                invalid_paths_are_errors;
            extent: an_extent_lies_within_its_file, an_extent_reports_its_length;
            identity: a_certificate_holds_its_claims, only_the_master_key_opens_a_secret,
                a_block_opens_only_unchanged_and_in_its_place, only_its_class_key_opens_a_slice,
                an_inconsistent_credential_is_not_adopted;
            task: a_spawned_task_runs, spawned_tasks_run_concurrently, compute_returns_the_result,
                rng_streams_differ, a_note_changes_nothing;
        }
        $crate::contract_cases! { @pair $pair,
            frames: frames_arrive_whole_and_in_order, the_largest_frame_arrives,
                a_frame_too_large_is_refused_and_nothing_is_sent, frame_buffers_are_not_modified,
                both_directions_flow_at_once, many_connections_work_concurrently;
            flow: send_blocks_until_the_peer_reads, a_dropped_recv_loses_no_frame,
                a_dropped_accept_loses_no_connection;
            close: a_dropped_sender_ends_one_direction, send_fails_on_a_closed_connection,
                dropping_a_send_closes_the_connection;
            identity: each_side_knows_its_peer, only_gateways_cross_regions;
            ports: port_zero_binds_a_free_port, an_address_in_use_is_refused,
                connect_fails_without_a_listener, dropping_a_listener_keeps_its_connections;
            extent: an_extent_arrives_as_it_was_written, an_extent_survives_file_removal,
                extents_and_bytes_share_a_connection, the_largest_extent_arrives;
        }
    };
    (@alone $alone:ident, $($module:ident: $($case:ident),+;)+) => {
        $($($alone! { $case, $crate::env::contract::$module::$case })+)+
    };
    (@pair $pair:ident, $($module:ident: $($case:ident),+;)+) => {
        $($($pair! {
            $case,
            $crate::env::contract::$module::$case::listen,
            $crate::env::contract::$module::$case::dial
        })+)+
    };
}

const MILLISECOND: Duration = Duration::from_millis(1);
/// Long enough for in-flight work to finish or block.
const QUIESCE_TIME: Duration = Duration::from_millis(100);
/// Max connection attempts; the peer may not be listening yet.
const TRIES_MAX: u32 = 1_000;

async fn listen_at(env: &Env, address: &Address) -> Box<dyn Listener> {
    env.net().listen(address).await.expect("listen")
}

async fn accept_one(env: &Env, address: &Address) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
    accept_from(&mut listen_at(env, address).await).await
}

async fn accept_from(listener: &mut Box<dyn Listener>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
    listener.accept().await.expect("accept").conn.split()
}

async fn dial_one(env: &Env, address: &Address) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
    for _ in 0..TRIES_MAX {
        match env.net().connect(address).await {
            Ok(conn) => return conn.split(),
            Err(NetError::Unreachable { .. }) => sleep(env, 10 * MILLISECOND).await,
            Err(other) => panic!("unexpected connect error: {other}"),
        }
    }
    panic!("no listener appeared at {address}")
}

/// Creates a file with these contents.
async fn create_file(env: &Env, path: &str, bytes: Bytes) -> Arc<dyn File> {
    let file = env.disk().open(path, OpenMode::New).await.expect("create");
    file.write_at(0, bytes).await.expect("write");
    file
}

/// Test data that depends on offset and key, so that misplaced bytes are detected.
fn pattern(key: u64, len: usize) -> Bytes {
    let word = |index: u64| crate::random::mix(key << 32 | index).to_le_bytes();
    let mut bytes: Vec<u8> = (0..len.div_ceil(8) as u64).flat_map(word).collect();
    bytes.truncate(len);
    Bytes::from(bytes)
}

fn frame(head: impl Into<Bytes>, body: Bytes) -> Frame {
    let body = if body.is_empty() { Body::Empty } else { Body::Bytes(body) };
    Frame { head: head.into(), body }
}

/// Sends a frame without a body.
async fn send_head(sender: &mut Box<dyn FrameSender>, head: impl Into<Bytes>) {
    assert_eq!(sender.send(frame(head, Bytes::new())).await, Ok(()));
}

async fn receive(receiver: &mut Box<dyn FrameReceiver>) -> Received {
    receiver.recv().await.expect("recv").expect("a frame")
}

/// Head and body sizes that are likely to expose framing bugs.
const SIZES: [(usize, usize); 10] = [
    (0, 0),
    (1, 0),
    (0, 1),
    (7, 9),
    (24, 24),
    (4_096, 1),
    (100, 65_536),
    (1, 1_000_003),
    (65_537, 65_535),
    (3, 3),
];

/// The expected contents of frame `index`.
fn expected(index: usize) -> Received {
    let (head, body) = SIZES[index % SIZES.len()];
    let key = index as u64 + 1;
    Received { head: pattern(key, head), body: pattern(key << 16, body) }
}

fn sent(index: usize) -> Frame {
    let Received { head, body } = expected(index);
    frame(head, body)
}

/// Compares without printing megabytes.
fn assert_same(found: &Bytes, wanted: &Bytes, what: &str) {
    assert_eq!(found.len(), wanted.len(), "{what}: the length");
    let differs = found.iter().zip(wanted.iter()).position(|(found, wanted)| found != wanted);
    assert_eq!(differs, None, "{what}: the first byte that differs");
}

fn assert_received(found: Result<Option<Received>, NetError>, wanted: &Received, what: &str) {
    let found = found.unwrap_or_else(|error| panic!("{what}: {error}"));
    let found = found.unwrap_or_else(|| panic!("{what}: the connection closed early"));
    assert_same(&found.head, &wanted.head, &format!("{what}: head"));
    assert_same(&found.body, &wanted.body, &format!("{what}: body"));
}
