//! A chunk server restarts each hour, while a scrub pass takes several. It must still find the damage in every part.

use super::driver::{Driver, drive, ms};
use super::server::{TestedServer, needless};
use super::slices::part_id;
use crate::{Checked, Trial, ensure};
use mooseng_core::id::PartId;
use mooseng_core::random::Rng;
use mooseng_net::proto::chunk::InventoryRequest;
use mooseng_sim_machine::FileEdit;
use std::collections::BTreeSet;
use std::time::Duration;

/// An hour passes in a second.
const SPEED: u32 = 3_600;
const HOUR: Duration = ms(1_000);
const PARTS: u64 = 40;
/// A pass costs at most 520,000 bytes, and a restart repeats at most half of an hour's work.
const BYTES_PER_HOUR: u64 = 160_000;
const PASS_HOURS_MAX: usize = 8;

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut driver = Driver::new(trial);
    let mut config = TestedServer::draw_config(&mut driver);
    config.store.segment_bytes = 16 << 10;
    config.store.needed_percent_max = 0;
    config.scrub_bytes_per_second = BYTES_PER_HOUR;
    config.scrub_pause /= SPEED;
    config.scrub_save_interval /= SPEED;
    let server = TestedServer::install(trial, &driver, config);
    drive(trial, run(driver, server))
}

async fn run(mut driver: Driver, mut server: TestedServer) -> Checked {
    server.start(&driver).await;
    for slice in 1..=PARTS {
        let words = driver.pick(&[400, 700, 1_100]);
        let bytes = Vec::from_iter((0..words).flat_map(|_| driver.rng.word().to_le_bytes()));
        server.store(part_id(slice, 0), bytes.into()).await?;
    }
    // The damage comes at any position, so the parts behind it need the next pass.
    for _ in 0..driver.below(4) {
        run_an_hour(&mut driver, &mut server).await?;
    }
    damage_all(&driver, &server);
    let mut unnoticed = BTreeSet::from_iter(server.parts.keys().copied());
    for _ in 0..=PASS_HOURS_MAX {
        unnoticed = &unnoticed & &run_an_hour(&mut driver, &mut server).await?;
        driver.log.step(|| format!("the damage of {} parts is unnoticed", unnoticed.len()));
    }
    ensure!(unnoticed.is_empty(), "{unnoticed:?} are never scrubbed");
    server.stop(&mut driver).await;
    server.start(&driver).await;
    ensure!(server.status().await?.scrub_ended_seconds > 0, "a restart forgets when the last pass ended");
    Ok(())
}

/// Begins with a restart. Returns the parts that the server then takes for intact.
async fn run_an_hour(driver: &mut Driver, server: &mut TestedServer) -> Checked<BTreeSet<PartId>> {
    server.stop(driver).await;
    server.start(driver).await;
    driver.sleep(HOUR).await;
    let listed =
        server.client.inventory(&InventoryRequest::default(), server.deadline()).await.map_err(needless)?;
    Ok(listed
        .parts
        .iter()
        .filter(|entry| !entry.damaged)
        .map(|entry| part_id(entry.slice, entry.index))
        .collect())
}

/// Flips the first byte of every copy of every part.
fn damage_all(driver: &Driver, server: &TestedServer) {
    let starts = BTreeSet::from_iter(server.parts.values().map(|part| &part.bytes[..8]));
    for directory in ["store", "store/parts"] {
        for (path, file) in driver.control.files(server.node, directory) {
            // The lengths of headers, checksums and these parts are multiples of 4.
            for (offset, found) in file.bytes.windows(8).enumerate().step_by(4) {
                if starts.contains(found) {
                    let edit = FileEdit::Write { offset, bytes: vec![!found[0]] };
                    driver.control.edit_file(server.node, &path, &edit);
                }
            }
        }
    }
}
