//! What the operations of one chunk store cost on a spinning disk. Nothing else runs, so one sample is exact.

use super::{Cost, RUN_MAX};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_sim_machine::{Control, MachineConfig, NodeConfig, Sim};
use mooseng_storage::{Store, StoreConfig, StoreError};
use std::time::Duration;

const PART_BYTES: u32 = 1 << 20;
/// Background work ends within this time.
const AFTERMATH: Duration = Duration::from_secs(1);

struct StoreMeter {
    env: Env,
    control: Control,
    costs: Vec<(String, Cost)>,
}

pub(super) fn measure(seed: u64) -> Result<Vec<(String, Cost)>, String> {
    let mut sim = Sim::new(seed, MachineConfig::calm());
    let node = sim.add_node("store", NodeConfig::default());
    sim.set_spinning(node);
    sim.boot_idle(node);
    let meter = StoreMeter { env: sim.env(node), control: sim.control().clone(), costs: Vec::new() };
    sim.run(node, RUN_MAX, meter.run()).ok_or("the store hangs")?.map_err(|error| error.to_string())
}

impl StoreMeter {
    async fn run(mut self) -> Result<Vec<(String, Cost)>, StoreError> {
        // Six parts fill a segment.
        let config =
            StoreConfig { segment_bytes: 7 << 20, small_bytes_max: PART_BYTES, ..StoreConfig::spinning() };
        Store::format(&self.env, "store", &config).await?;
        let (store, _) = Store::open(&self.env, "store", config).await?;
        sleep(&self.env, AFTERMATH).await;
        put(&store, 0).await?;
        self.count("store 1024 KiB", put(&store, 1)).await?;
        self.count(
            "store 4 times 1024 KiB at once",
            try_join_all([2, 3, 4, 5].map(|index| put(&store, index))),
        )
        .await?;
        self.count("read 1024 KiB", store.read(part(1), 0, PART_BYTES)).await?;
        self.count("read 4 KiB", store.read(part(3), 8_192, 4_096)).await?;
        put(&store, 6).await?;
        sleep(&self.env, AFTERMATH).await;
        store.delete(&[(part(0), 0)]).await?;
        sleep(&self.env, AFTERMATH).await;
        self.count("delete 1024 KiB", store.delete(&[(part(1), 0)])).await?;
        Ok(self.costs)
    }

    async fn count<T>(&mut self, name: &str, operation: impl Future<Output = T>) -> T {
        let before = Cost::so_far(&self.control, 0);
        let result = operation.await;
        sleep(&self.env, AFTERMATH).await;
        let after = Cost::so_far(&self.control, 0);
        self.costs.push((
            format!("one spinning disk: {name}"),
            Cost::by_field(|field| field(&after) - field(&before)),
        ));
        result
    }
}

fn part(index: u8) -> PartId {
    PartId { slice: Slot::new(1).and_then(|slot| SliceId::new(0, slot, 1)).expect("a valid ID"), index }
}

async fn put(store: &Store, index: u8) -> Result<(), StoreError> {
    let data = Bytes::from(vec![0; PART_BYTES as usize]);
    store.put(part(index), ContentId::TRUSTED, leaves(part(index), 0, &data), data).await.map(drop)
}
