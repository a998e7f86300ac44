//! Counts the lines of a large file. Each task reads one range of it.

use mooseng_fs::{File, FileSystem};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use tokio::task::JoinSet;

const TASKS: u64 = 8;
const BUFFER_BYTES: usize = 1 << 20;

fn main() -> io::Result<()> {
    let [_, credential, path] = &Vec::from_iter(std::env::args_os())[..] else {
        return Err(io::Error::other("usage: count_lines CREDENTIAL PATH"));
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let files = mooseng_fs::connect(credential).await?;
        let lines = count_lines(&files, Path::new(path)).await;
        let closed = files.close().await;
        println!("{}", lines?);
        closed
    })
}

pub(crate) async fn count_lines(files: &FileSystem, path: &Path) -> io::Result<usize> {
    let file = Arc::new(files.open(path).await?);
    let share = file.metadata().await?.size.div_ceil(TASKS);
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        tasks.spawn(count_in(file.clone(), task * share..(task + 1) * share));
    }
    tasks.join_all().await.into_iter().sum()
}

async fn count_in(file: Arc<File>, range: Range<u64>) -> io::Result<usize> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut lines = 0;
    for offset in range.clone().step_by(BUFFER_BYTES) {
        let wanted = BUFFER_BYTES.min((range.end - offset) as usize);
        let length = file.read_at(&mut buffer[..wanted], offset).await?;
        lines += buffer[..length].iter().filter(|byte| **byte == b'\n').count();
    }
    Ok(lines)
}
