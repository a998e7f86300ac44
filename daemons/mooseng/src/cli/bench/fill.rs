//! The hidden `mooseng bench fill`, which creates empty files through a session, as fast as the servers allow.
//! The suite runs that of the measured build, which speaks that build's protocol.

use crate::cli::client;
use crate::cli::client::run_client;
use crate::cli::failure::{CliError, Result};
use crate::cli::output::print_line;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use futures::future::try_join_all;
use mooseng_admin::error::AdminError;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op};
use std::ops::Range;
use std::time::Instant;

pub(super) const NAME: &str = "fill";
/// The creates in flight. Each stream has a directory of its own, except with `--flat`.
const STREAMS: u32 = 100;

pub(super) fn command() -> Command {
    let prefix = Arg::new("prefix").required(true);
    let files = Arg::new("files").required(true).value_parser(value_parser!(u32));
    let flat = Arg::new("flat").long("flat").action(ArgAction::SetTrue).help("Fill only one directory");
    crate::cli::client::flags(Command::new(NAME).hide(true).args([prefix, files, flat]))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let prefix: &String = matches.get_one("prefix").expect("clap requires it");
    let each = matches.get_one::<u32>("files").expect("clap requires it").div_ceil(STREAMS);
    let is_flat = matches.get_flag("flat");
    run_client(client::read_settings(matches)?, async |admin| {
        let session = Session::open(&admin.env, SessionConfig::new(admin.settings.servers)).await?;
        let directories = if is_flat {
            vec![make_directory(&session, prefix.clone()).await?; STREAMS as usize]
        } else {
            try_join_all((0..STREAMS).map(|stream| make_directory(&session, format!("{prefix}-{stream}"))))
                .await?
        };
        let start = Instant::now();
        let numbers =
            (0..u64::from(STREAMS)).map(|stream| stream * u64::from(each)..(stream + 1) * u64::from(each));
        try_join_all(
            directories.into_iter().zip(numbers).map(|(parent, numbers)| fill(&session, parent, numbers)),
        )
        .await?;
        let rate = f64::from(each) * f64::from(STREAMS) / start.elapsed().as_secs_f64();
        session.close().await?;
        print_line(serde_json::json!({ "creates_per_second": rate }))
    })
}

async fn make_directory(session: &Session, text: String) -> Result<InodeId> {
    let op = |name| Op::Mkdir { parent: InodeId::ROOT, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    create(session, text, op).await
}

async fn fill(session: &Session, parent: InodeId, numbers: Range<u64>) -> Result<()> {
    let op = |name| Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    for number in numbers {
        create(session, format!("file-{number:06}"), op).await?;
    }
    Ok(())
}

async fn create(session: &Session, path: String, op: impl Fn(Name) -> Op) -> Result<InodeId> {
    let name =
        Name::new(path.clone()).map_err(|_| CliError::Usage("prefix: specify a file name".to_owned()))?;
    match session.mutate(&op(name)).await?.outcome {
        Ok(Answer::Attr(attr)) => Ok(attr.inode),
        Ok(_) => Err(CliError::Other(format!("{path}: the reply has no attributes"))),
        Err(refusal) => Err(AdminError::Refused { path, refusal }.into()),
    }
}
