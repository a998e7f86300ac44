//! Access times between mounts and the metadata servers, with the usual delay of five seconds.

use crate::locks::{READ_AND_WRITE, Seat, World};
use crate::whole::{METADATA_SERVERS, metadata};
use mooseng_client::mount::Reserve;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, Caller, Name, NewTime, Query};
use mooseng_sim::machine::SimEnv;

/// Long enough for a report.
const REPORTED_MS: u64 = 7_000;

/// The file `0` as a mount shows it.
async fn shown(seat: &Seat) -> Attr {
    seat.mount.lookup(&Caller::ROOT, InodeId::ROOT, Name::new("0").unwrap()).await.unwrap()
}

/// The metadata service without a mount, and so without its cache.
struct Service(Session<SimEnv>);

impl Service {
    async fn new(seat: &Seat) -> Self {
        let config = SessionConfig::new((1..=METADATA_SERVERS).map(metadata).collect());
        Self(Session::open(&seat.env, config).await.unwrap())
    }

    /// An inode as it is stored, and the length of the log.
    async fn look(&self, inode: InodeId) -> (Attr, u64) {
        let answered = self.0.query(&Query::GetAttr { inode }).await.unwrap();
        match answered.outcome {
            Ok(Answer::Attr(attr)) => (attr, answered.index),
            other => panic!("attributes: {other:?}"),
        }
    }
}

#[test]
fn a_read_changes_the_access_time_here_at_once_and_elsewhere_soon() {
    let mut world = World::new(11, 1);
    let (before, here, there) = world.run(0, |seats| async move {
        let seat = &seats[0];
        seat.pause(1_000).await;
        let before = shown(seat).await;
        seat.mount.read(seat.files[0], 0, 9).await.unwrap();
        let here = shown(seat).await;
        seat.pause(REPORTED_MS).await;
        (before, here, Service::new(seat).await.look(before.inode).await.0)
    });
    assert!(here.atime > before.atime);
    assert_eq!(here, Attr { atime: here.atime, ..before }, "nothing else changes");
    assert_eq!(there, here);
}

#[test]
fn a_copy_by_reference_reads_its_source() {
    let mut world = World::new(15, 1);
    let (before, after) = world.run(0, |seats| async move {
        let (seat, [source, target]) = (&seats[0], seats[0].files);
        seat.mount.reserve(&Caller::ROOT, source, 0, 1 << 20, Reserve::Grow).await.unwrap();
        seat.pause(1_000).await;
        let before = shown(seat).await;
        let copied = seat.mount.copy_range(&Caller::ROOT, (source, 0), (target, 0), 1 << 20).await;
        assert_eq!(copied, Ok(1 << 20));
        (before, shown(seat).await)
    });
    assert!(after.atime > before.atime);
}

#[test]
fn the_end_of_a_mount_reports_the_last_reads() {
    let mut world = World::new(14, 1);
    let (here, there) = world.run(0, |seats| async move {
        let seat = &seats[0];
        seat.pause(1_000).await;
        seat.mount.read(seat.files[0], 0, 9).await.unwrap();
        let here = shown(seat).await;
        seat.mount.close().await.unwrap();
        (here, Service::new(seat).await.look(here.inode).await.0)
    });
    assert_eq!(there, here);
}

/// As a backup does it: reads, and sets the access time back. The last of these times are set while the read is being
/// reported.
#[test]
fn an_access_time_that_is_set_back_stays() {
    let mut world = World::new(12, 1);
    for pause_ms in [0, 2_500, 4_999, 5_000, 5_001, 5_002, 5_004, 5_010] {
        let (before, after) = world.run(0, move |seats| async move {
            let seat = &seats[0];
            seat.pause(1_000).await;
            let before = shown(seat).await;
            seat.mount.read(seat.files[0], 0, 9).await.unwrap();
            seat.pause(pause_ms).await;
            let change = AttrChange { atime: Some(NewTime::At(before.atime)), ..AttrChange::default() };
            let set = seat.mount.setattr(&Caller::ROOT, before.inode, None, change).await.unwrap();
            assert_eq!(set.atime, before.atime);
            seat.pause(2 * REPORTED_MS).await;
            (before, Service::new(seat).await.look(before.inode).await.0)
        });
        assert_eq!(after.atime, before.atime, "set after {pause_ms} ms");
    }
}

#[test]
fn many_reads_are_few_changes() {
    const FILES: u64 = 600;
    let mut world = World::new(13, 1);
    let (before, after, unread) = world.run(0, |seats| async move {
        let (seat, mut made) = (&seats[0], Vec::new());
        let service = Service::new(seat).await;
        for number in 0..FILES {
            let place = (InodeId::ROOT, Name::new(format!("file {number}")).unwrap());
            made.push(seat.mount.create(&Caller::ROOT, place, 0o644, READ_AND_WRITE, true).await.unwrap());
        }
        seat.pause(1_000).await;
        let before = service.look(InodeId::ROOT).await.1;
        for (_, handle) in &made {
            seat.mount.read(*handle, 0, 9).await.unwrap();
        }
        seat.pause(REPORTED_MS).await;
        let after = service.look(InodeId::ROOT).await.1;
        let mut unread = 0;
        for (attr, _) in &made {
            unread += u64::from(service.look(attr.inode).await.0.atime == attr.atime);
        }
        (before, after, unread)
    });
    assert_eq!(unread, 0);
    assert!(after - before < 20, "{} entries of the log", after - before);
}
